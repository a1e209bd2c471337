"""The directory of `snapshot backup`: the names of its files, and which of them are deleted."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path

from raftkv.errors import SnapshotFileError
from raftkv_cli.files import delete_abandoned_parts

_NAMES = "raftkv-[0-9]*Z.snapshot"


def backup_name(directory: Path, time: datetime) -> Path:
    """`time` is in UTC, so the names sort by age."""
    return directory / f"raftkv-{time:%Y%m%dT%H%M%SZ}.snapshot"


def unused_backup_name(directory: Path, time: datetime) -> Path:
    """For a backup that must not replace another one of the same second."""
    while backup_name(directory, time).exists():
        time += timedelta(seconds=1)
    return backup_name(directory, time)


def list_backups(directory: Path) -> list[Path]:
    """The newest first."""
    return sorted(directory.glob(_NAMES), reverse=True)


def delete_leftovers(directory: Path) -> None:
    """Deletes the temporary files of killed backups."""
    delete_abandoned_parts(directory, _NAMES)


def without_highest_revision(expired: Sequence[Path], kept: Sequence[Path]) -> list[Path]:
    """The expired backups, without the intact one that has a higher revision than all kept ones. Reads whole files."""
    revisions = {file: _revision(file) for file in expired}
    best = max(expired, key=revisions.__getitem__, default=None)
    if best is None or any(_revision(file) >= revisions[best] for file in kept):
        return list(expired)
    return [file for file in expired if file != best]


def _revision(file: Path) -> int:
    """0: the file cannot be restored."""
    from raftkv.server.replica.backup.restore import snapshot_file_status

    try:
        return snapshot_file_status(file, lambda *_: None).revision
    except (SnapshotFileError, OSError):
        return 0
