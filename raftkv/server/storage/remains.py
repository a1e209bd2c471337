"""Reads the rows that are left in a data directory that has lost files. Its tables may contradict each other."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import structlog
from rocksdict import DBRecoveryMode, Options, Rdict

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Row, Table, storage_error
from raftkv.server.storage.files import CURRENT, SYNCED, manifest_file, number_of, own_files, rename_foreign_logs
from raftkv.server.storage.rocks_families import GENERATION_KEY, family_name
from raftkv.server.storage.rocks_reads import scan
from raftkv.server.storage.shared_values import whole_row

log = structlog.get_logger(__name__)

_MANIFEST = re.compile("MANIFEST-[0-9]+")


def copy_remains(directory: Path, copy: Path) -> None:
    """Copies the files with data into a new folder, because RocksDB deletes what it cannot use. Raises StorageError.

    CURRENT has no data: it only names the manifest. Of two manifests the older one is complete, because RocksDB deletes it only
    after it has written the next one and named that.
    """
    try:
        copy.mkdir()
        for file in own_files(directory):
            if file.suffix in {".sst", ".log"} or file.name in {CURRENT, SYNCED, "IDENTITY"} or _MANIFEST.fullmatch(file.name):
                shutil.copyfile(file, copy / file.name)
        rename_foreign_logs(copy)
        manifests = sorted(copy.glob("MANIFEST-*"), key=number_of)
        if manifests and not ((copy / CURRENT).exists() and manifest_file(copy) in manifests):
            (copy / CURRENT).write_text(f"{manifests[0].name}\n")
    except OSError as error:
        raise storage_error(f"salvage {directory}", error) from error


class Remains:
    """Opens `scratch`, which `copy_remains` has made of `directory`. Raises StorageError."""

    def __init__(self, directory: Path, scratch: Path) -> None:
        try:
            self._database = _open_or_repair(str(scratch))
            self._names = Rdict.list_cf(str(scratch), Options(raw_mode=True))
            generations = [name.partition(".")[2] for name in self._names if "." in name]
            recorded = (self._database.get(GENERATION_KEY) or b"0").decode()
        except Exception as error:
            raise storage_error(f"salvage {directory}", error) from error
        self._generation = int(recorded) if recorded in generations else min(map(int, generations), default=0)

    def rows(self, table: Table) -> Iterator[Row]:
        """The stored rows of a table in order, up to the first one that is unreadable."""
        name = family_name(table, self._generation)
        try:
            if name in self._names:
                yield from scan(self._database.get_column_family(name), b"", None, reverse=False)
        except StorageError as error:
            log.warning("the rest of a table is unreadable", table=table.name, reason=str(error))

    def whole(self, row: bytes) -> bytes | None:
        """The row that a stored one stands for; None if its value is damaged or missing."""
        try:
            return whole_row(row, lambda number: self._database.get_column_family(family_name(Table.VALUES, 0)).get(number))
        except Exception:  # noqa: BLE001 - rocksdict raises nothing more specific
            return None

    def close(self) -> None:
        self._database.close()


def _open_or_repair(path: str) -> Rdict:
    """A repair needs no manifest, but drops the log's writes to tables without a table file."""
    try:
        return _open(path)
    except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more specific
        log.warning("repairing the database: keys that have not reached a table file may be lost", reason=str(error))
        Rdict.repair(path, Options(raw_mode=True))
        return _open(path)


def _open(path: str) -> Rdict:
    """Opens all table files, so that a damaged one causes a repair. Opened later, it would end the scan of its table."""
    options = Options(raw_mode=True)
    options.set_wal_recovery_mode(DBRecoveryMode.skip_any_corrupted_record())
    return Rdict(path, options, {name: Options(raw_mode=True) for name in Rdict.list_cf(path, options) if name != "default"})
