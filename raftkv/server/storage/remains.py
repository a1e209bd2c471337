"""Reads the rows that are left in a data directory that has lost files. Its tables may contradict each other."""

import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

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
_POSITION_BYTES = 256
"""The search for the end of a damaged block tells rows apart by so many of their first bytes."""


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
        self._directory = directory
        self._scratch = scratch
        try:
            self._database = _open_or_repair(scratch)
            self._names = Rdict.list_cf(str(scratch), Options(raw_mode=True))
            generations = [name.partition(".")[2] for name in self._names if "." in name]
            recorded = (self._database.get(GENERATION_KEY) or b"0").decode()
        except Exception as error:
            raise storage_error(f"salvage {directory}", error) from error
        self._generation = int(recorded) if recorded in generations else min(map(int, generations), default=0)

    def rows(self, table: Table, key_of: Callable[[bytes], bytes] = bytes) -> Iterator[Row]:
        """The readable rows of a table, in order. Logs each unreadable range by the `key_of` the rows around it.

        Older rows of that range, in other files, are left out too: they would pass for the newest.
        """
        name = family_name(table, self._generation)
        if name not in self._names:
            return
        family = self._database.get_column_family(name)
        first: bytes | None = b""
        while first is not None:
            last = b""
            try:
                for row in scan(family, first, None, reverse=False):
                    last = row[0]
                    yield row
            except StorageError as error:
                first = _next_readable(family, last or first)
                log.warning(
                    "rows are unreadable: keys in this range are lost only if both LIVE and HISTORY have this warning for them",
                    table=table.name,
                    after=key_of(last).decode(errors="backslashreplace"),
                    before=key_of(first or b"").decode(errors="backslashreplace"),
                    reason=str(error).replace(str(self._scratch), str(self._directory)),
                )
            else:
                return

    def whole(self, row: bytes) -> bytes | None:
        """The row that a stored one stands for; None if its value is damaged or missing."""
        try:
            return whole_row(row, lambda number: self._database.get_column_family(family_name(Table.VALUES, 0)).get(number))
        except Exception:  # noqa: BLE001 - rocksdict raises nothing more specific
            return None

    def close(self) -> None:
        self._database.close()


def _next_readable(family: Rdict, last: bytes) -> bytes | None:
    """Returns the key of the first row after the damaged blocks that follow `last`; None at the end of the table.

    RocksDB does not report the keys of a block. So this is an exponential search for a position at which a seek succeeds.
    """

    def key_at(position: int) -> bytes | None:
        return next((key for key, _ in scan(family, position.to_bytes(_POSITION_BYTES), None, reverse=False)), None)

    def can_seek(position: int) -> bool:
        try:
            key_at(position)
        except StorageError:
            return False
        return True

    end = 256**_POSITION_BYTES
    failed = int.from_bytes(last[:_POSITION_BYTES].ljust(_POSITION_BYTES, b"\0"))
    step = 1
    while failed + step < end and not can_seek(failed + step):
        failed += step
        step *= 2
    readable = min(failed + step, end)
    while readable - failed > 1:
        middle = (failed + readable) // 2
        if can_seek(middle):
            readable = middle
        else:
            failed = middle
    return key_at(readable) if readable < end else None


def _open_or_repair(path: Path) -> Rdict:
    """A repair needs no manifest, but drops the log's writes to tables without a table file."""
    try:
        return _open(path)
    except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more specific
        log.warning("repairing the database: the keys of a missing or unreadable file may be lost", reason=str(error))
    try:
        _flush_log(path)
    except Exception as error:  # noqa: BLE001 - as above
        log.warning("without a manifest, keys that have not reached a table file may be lost", reason=str(error))
    Rdict.repair(str(path), Options(raw_mode=True))
    return _open(path)


def _flush_log(path: Path) -> None:
    """Adds table files with the writes of the log, by opening the database without the check of its files. That needs the manifest.

    It opens links, because RocksDB deletes the table files that an outdated manifest lacks.
    """
    files = own_files(path)
    with TemporaryDirectory(dir=path) as folder:
        for file in files:
            Path(folder, file.name).symlink_to(file.absolute())
        _open(Path(folder), check_files=False).close()
        for file in Path(folder).glob("*.sst"):
            if not file.is_symlink():
                file.rename(path / file.name)


def _open(path: Path, *, check_files: bool = True) -> Rdict:
    """Opens all table files, so that a damaged one causes a repair. Opened later, it would hide the rows of other files."""
    options = Options(raw_mode=True)
    options.set_wal_recovery_mode(DBRecoveryMode.skip_any_corrupted_record())
    options.set_paranoid_checks(check_files)
    options.set_disable_auto_compactions(True)  # an unchecked one could drop rows
    return Rdict(str(path), options, {name: options for name in Rdict.list_cf(str(path), options) if name != "default"})
