"""Detects that files of an open database were deleted: writes to an open file succeed without its name."""

from contextlib import suppress
from pathlib import Path

import structlog
from rocksdict import Rdict

from raftkv.errors import StorageError
from raftkv.server.storage import files, recovery
from raftkv.server.storage.engine import LOST_DATA_ADVICE
from raftkv.server.storage.wal_end import WalEnd

log = structlog.get_logger(__name__)

_RESTART_ADVICE = "Exclude the data directory from cleaners of logs, and start the member again: it saves its data as it stops"
_MOVED_ADVICE = (
    "First look for it, because a folder above it may have been renamed: move it back or correct --data-dir, and start the member "
    "again. The rest applies only if it is lost."
)


class FileCheck:
    """The periodic check of one data directory."""

    def __init__(self, path: Path, database: Rdict, wal_end: WalEnd) -> None:
        self._path = path
        self._database = database
        self._wal_end = wal_end
        self._cannot_check = False

    def run(self) -> None:
        """Raises StorageError if a file with data is missing. Otherwise records the end of the write-ahead log."""
        try:
            needed = self._needed_files()
            missing = {file for file in needed.difference(self._path.iterdir()) if not file.exists()}
            missing |= needed & {self._wal_end.replaced_file()}
            # After a truncation RocksDB writes on at its old offset, so the file begins with zeros. `echo >` leaves one byte.
            missing |= {file for file in needed if file.suffix == ".log" and not any(files.head_of(file)[1:])}
            if missing:
                missing &= self._needed_files()  # RocksDB itself may have deleted some meanwhile
        except FileNotFoundError, NotADirectoryError:
            missing = {self._path / files.CURRENT if self._path.is_dir() else self._path}
        except OSError as error:  # such as too many open files
            if not self._cannot_check:
                log.warning("cannot check the data directory, retrying", reason=str(error))
            self._cannot_check = True
            return
        if self._cannot_check:
            log.info("the data directory can be checked again")
        self._cannot_check = False
        if missing == {self._path}:
            raise StorageError(f"{self._path} was deleted or moved while in use. {_MOVED_ADVICE} {LOST_DATA_ADVICE}")
        if missing:
            raise StorageError(
                f"{min(missing)} was deleted, emptied, moved or replaced while in use. "
                + (_RESTART_ADVICE if all(file.suffix == ".log" for file in missing) else LOST_DATA_ADVICE)
            )
        with suppress(OSError):  # an outdated record is valid, too
            files.rename_foreign_logs(self._path)
            self._wal_end.record()

    def _needed_files(self) -> set[Path]:
        tables = [self._path / file["name"].lstrip("/") for file in self._database.live_files()]
        logs = self._wal_end.needed_files(self._database.property_int_value(recovery.FIRST_NEEDED_LOG) or 0)
        return {files.manifest_file(self._path), *tables, *logs}
