"""The files of a data directory (RocksDB's file/filename.cc). All others belong to the operator, and are never changed.

    CURRENT            names the manifest
    MANIFEST-000005    names the table files, and the oldest log file that is still needed
    000009.sst         a table file
    000012.log         a file of the write-ahead log
    SYNCED             raftkv's own: the end of that log (`wal_end`)

The rest holds no data, and is written again at the next start.
"""

import os
import re
from contextlib import suppress
from pathlib import Path

import structlog

log = structlog.get_logger(__name__)

CURRENT = "CURRENT"
SYNCED = "SYNCED"
RECORD_HEADER_BYTES = 7

_BINARY = re.compile(rb"[\0-\x08]")
_NUMBER = r"(?:[0-9]{6}|[1-9][0-9]{6,})"
_OWN = re.compile(
    rf"{_NUMBER}\.(log|sst|dbtmp)|(MANIFEST|OPTIONS)-{_NUMBER}(\.dbtmp)?|CURRENT|IDENTITY|LOCK|LOG(\.old\.[0-9]+)?"
    r"|SYNCED(\.new)?|rocksdict-config\.json"
)
_MAX_NUMBER_GAP = 100_000
"""All files get their numbers from one counter. So a log file that is further ahead of the others has a date as its name."""


def own_files(directory: Path) -> list[Path]:
    """The files of the database, in no order."""
    return [file for file in directory.iterdir() if _OWN.fullmatch(file.name)]


def log_files(directory: Path) -> list[Path]:
    """The files of the write-ahead log, the oldest first."""
    return sorted((file for file in own_files(directory) if file.suffix == ".log" and not _is_text_log(file)), key=number_of)


def _is_text_log(file: Path) -> bool:
    """Such as 010127.log. Each record of the write-ahead log has bytes below a tab, so a damaged beginning makes no text of it."""
    head = head_of(file)
    return len(head) >= RECORD_HEADER_BYTES and not _BINARY.search(head) and not _BINARY.search(head_of(file, 1 << 20))


def head_of(file: Path, size: int = 32) -> bytes:
    """The first bytes of a file; none if it is missing."""
    try:
        with file.open("rb", buffering=0) as opened:
            return opened.read(size)
    except FileNotFoundError:
        return b""


def log_file(directory: Path, number: int) -> Path:
    """The file of the write-ahead log with this number, which need not exist."""
    return directory / f"{number:06d}.log"


def manifest_file(directory: Path) -> Path:
    """The manifest that CURRENT names. Raises OSError."""
    return directory / (directory / CURRENT).read_text(errors="replace").strip()


def number_of(file: Path) -> int:
    """The number in the name of a manifest, a table file or a log file."""
    return int(file.stem.removeprefix("MANIFEST-"))


def rename_foreign_logs(directory: Path) -> None:
    """Renames files such as 1.log and 20261229.log, which RocksDB would take for its own and delete."""
    own = set(own_files(directory))
    numbers = [number_of(file) for file in own if file.suffix == ".sst" or re.fullmatch("MANIFEST-[0-9]+", file.name)]
    highest = max(numbers, default=0) + _MAX_NUMBER_GAP
    for file in directory.glob("*.log"):
        if not re.fullmatch("[0-9]+", file.stem):
            continue
        if not _OWN.fullmatch(file.name) or number_of(file) > highest or _is_text_log(file):
            with suppress(FileNotFoundError):
                kept = file.rename(f"{file}.{os.urandom(4).hex()}")
                log.warning("file renamed, because the database would delete it", file=str(file), new_name=kept.name)
