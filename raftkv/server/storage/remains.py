"""Reads the rows that are left in a data directory that has lost files. Its tables may contradict each other."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import structlog
from rocksdict import DBRecoveryMode, Options, Rdict

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Row, Table, storage_error
from raftkv.server.storage.files import own_files, rename_foreign_logs
from raftkv.server.storage.rocks import GENERATION_KEY, family_name
from raftkv.server.storage.rocks_reads import scan

log = structlog.get_logger(__name__)


class Remains:
    """Opens a copy of `directory` in the empty folder `scratch`, because RocksDB deletes what it cannot use. Raises StorageError."""

    def __init__(self, directory: Path, scratch: Path) -> None:
        try:
            for file in own_files(directory):
                if file.suffix in {".sst", ".log"} or file.name.startswith(("MANIFEST", "CURRENT")):
                    shutil.copyfile(file, scratch / file.name)
            rename_foreign_logs(scratch)
            self._database = _open_or_repair(str(scratch))
            self._names = Rdict.list_cf(str(scratch), Options(raw_mode=True))
            generations = [name.partition(".")[2] for name in self._names if "." in name]
            recorded = (self._database.get(GENERATION_KEY) or b"0").decode()
        except Exception as error:
            raise storage_error(f"salvage {directory}", error) from error
        self._generation = int(recorded) if recorded in generations else min(map(int, generations), default=0)

    def rows(self, table: Table) -> Iterator[Row]:
        """The rows of a table in order, up to the first one that is unreadable."""
        name = family_name(table, self._generation)
        try:
            if name in self._names:
                yield from scan(self._database.get_column_family(name), b"", None, reverse=False)
        except StorageError as error:
            log.warning("the rest of a table is unreadable", table=table.name, reason=str(error))

    def close(self) -> None:
        self._database.close()


def _open_or_repair(path: str) -> Rdict:
    """A repair needs no manifest, but drops the log's writes to tables without a table file."""
    try:
        return _open(path)
    except Exception:  # noqa: BLE001 - rocksdict raises nothing more specific
        Rdict.repair(path, Options(raw_mode=True))
        return _open(path)


def _open(path: str) -> Rdict:
    options = Options(raw_mode=True)
    options.set_wal_recovery_mode(DBRecoveryMode.skip_any_corrupted_record())
    return Rdict(path, options, {name: Options(raw_mode=True) for name in Rdict.list_cf(path, options) if name != "default"})
