"""Checks that a data directory is complete, before RocksDB opens it.

RocksDB notices a missing table file. But it replays whichever log files it finds, and then deletes them. Tables can be flushed one by
one, so without a log file some tables are newer than others: a member may have all keys and no users. A refusal changes no file,
so the member starts when the missing one is back.
"""

import fcntl
from pathlib import Path
from tempfile import TemporaryDirectory

import structlog
from rocksdict import AccessType, Options, Rdict

from raftkv.errors import DataDirLockedError, StorageError
from raftkv.server.storage.engine import LOST_DATA_ADVICE, storage_error
from raftkv.server.storage.files import CURRENT, SYNCED, manifest_file, number_of, own_files, rename_foreign_logs
from raftkv.server.storage.wal import Manifest, cut_unfinished_end

log = structlog.get_logger(__name__)

FIRST_NEEDED_LOG = "rocksdb.min-log-number-to-keep"
"""A property of the database. RocksDB deletes a log file only after its manifest has synced a higher number than the file's."""


def prepare(path: Path) -> None:
    """Removes the writes that a power loss has left unfinished. Raises StorageError if synced ones are missing."""
    removed = cut_log(path)
    if removed:
        log.warning("unfinished writes removed from the write-ahead log", bytes=removed)


def cut_log(path: Path) -> int:
    """As `prepare`, but returns the number of removed bytes, and logs nothing."""
    try:
        rename_foreign_logs(path)
        return _cut_unfinished_end(path)
    except DataDirLockedError:
        raise
    except (OSError, StorageError) as error:
        raise open_error(path, error) from error


def open_error(path: Path, error: Exception) -> StorageError:
    """The error of a database that does not open, with the remedy if it has lost data."""
    if "Corruption" in str(error) or "No such file" in str(error):
        return StorageError(f"cannot open {path}: {str(error).rstrip('.')}. {LOST_DATA_ADVICE}")
    return storage_error(f"open {path}", error)


def _cut_unfinished_end(path: Path) -> int:
    """Holds RocksDB's own lock meanwhile, because a log that is being written also has an incomplete end."""
    with (path / "LOCK").open("ab") as lock:
        try:
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise DataDirLockedError(str(path)) from error
        if (path / CURRENT).exists():
            return cut_unfinished_end(path, _read_manifest(path))
        has_synced = (path / SYNCED).exists() and any(path.glob("MANIFEST-*"))
        if has_synced or any(file.suffix in {".sst", ".log"} for file in own_files(path)):  # RocksDB would begin anew
            raise StorageError(f"Corruption: {path / CURRENT} is missing")
        (path / SYNCED).unlink(missing_ok=True)
        return 0


def _read_manifest(path: Path) -> Manifest:
    """Opens the database for reading, without its write-ahead log."""
    with TemporaryDirectory(dir=path) as empty:
        options = Options(raw_mode=True)
        options.set_wal_dir(empty)
        try:
            database = Rdict(str(path), options, {}, AccessType.read_only())
        except Exception as error:
            raise StorageError(f"{error} (read from {CURRENT} and the manifest that it names)") from error
        return Manifest(
            number=number_of(manifest_file(path)),
            first_log=database.property_int_value(FIRST_NEEDED_LOG) or 0,
            last_sequence=database.latest_sequence_number(),
        )
