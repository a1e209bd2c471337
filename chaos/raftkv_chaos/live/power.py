"""Simulates the effect of a power failure on a data directory: synced data survives, and perhaps some of what was written later.

The journal of syncs (`preload.c`) has the synced size of each file by its inode, because files are renamed. Files that are not in
it lose everything. Only the ends of files are lost, because RocksDB and logs only append. File names survive, as on a journaling
file system.
"""

import os
from pathlib import Path
from random import Random

SECTOR = 512


def fail(data: Path, journal: Path, rng: Random) -> int:
    """Truncates the files of a killed server and returns the number of lost bytes. The remaining data counts as synced."""
    synced = _synced(journal)
    lost = 0
    for path in sorted(path for path in data.rglob("*") if path.is_file()):
        status = path.stat()
        kept = min(status.st_size, synced.get(status.st_ino, 0))
        unsynced = status.st_size - kept
        if unsynced:
            kept += _written_back(unsynced, rng)
            os.truncate(path, kept)
            lost += status.st_size - kept
    _reset_journal(data, journal)
    return lost


def _written_back(unsynced: int, rng: Random) -> int:
    """Returns the unsynced bytes that have reached the disk anyway. The kernel writes each file back by itself."""
    some_sectors = int(unsynced * rng.random()) // SECTOR * SECTOR
    return rng.choice((0, 0, some_sectors, unsynced, unsynced))


def _synced(journal: Path) -> dict[int, int]:
    if not journal.exists():
        return {}
    synced: dict[int, int] = {}
    for line in journal.read_text().splitlines():
        inode, size = map(int, line.split())
        # Syncs of a file may finish in any order, and files never shrink. But a deleted file's inode may be reused.
        synced[inode] = 0 if size < 0 else max(size, synced.get(inode, 0))
    return synced


def _reset_journal(data: Path, journal: Path) -> None:
    status = [path.stat() for path in data.rglob("*") if path.is_file()]
    journal.write_text("".join(f"{each.st_ino} {each.st_size}\n" for each in status))
