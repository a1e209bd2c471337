"""The directory of `snapshot backup`: the names of its files, and which of them are deleted.

raftkv-TIME.snapshot          a backup; the oldest ones are deleted
raftkv-TIME.snapshot.keep     exempts that backup from deletion
raftkv-TIME.snapshot.stale    the newest download that no quorum has confirmed
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from raftkv.atomic_file import replace_file
from raftkv.errors import SnapshotFileError
from raftkv_cli.files import delete_abandoned_parts

STALE = ".stale"
_KEEP = ".keep"
_NAMES = "raftkv-[0-9]*Z.snapshot"


def backup_name(directory: Path) -> Path:
    """An unused name with the time in UTC, so that the names sort by age. May wait for the next second."""
    while (file := directory / f"raftkv-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.snapshot").exists():
        time.sleep(0.1)
    return file


def list_backups(directory: Path, suffix: str = "") -> list[Path]:
    """Those that may be deleted, the newest first."""
    return sorted((file for file in directory.glob(_NAMES + suffix) if not _keep_mark(file).exists()), reverse=True)


def delete_leftovers(directory: Path) -> None:
    """Deletes the temporary files of killed backups."""
    delete_abandoned_parts(directory, _NAMES)


def keep_if_ahead(earlier: Sequence[Path], revision: int) -> str:
    """Exempts the newest intact backup if the cluster has fallen behind it. Returns a line that reports that, or ""."""
    from raftkv.server.replica.backup.restore import snapshot_file_status

    for file in earlier:
        with suppress(SnapshotFileError, OSError):
            before = snapshot_file_status(file, lambda *_: None).revision
            break
    else:
        return ""
    if before <= revision:
        return ""
    mark = _keep_mark(file)
    line = f"The revision has fallen from {before} to {revision}, so {file.name} may have data that the cluster has lost. It stays until you delete {mark.name}"
    replace_file(mark, f"{line}\n".encode())
    return line


def _keep_mark(file: Path) -> Path:
    return file.with_name(file.name + _KEEP)
