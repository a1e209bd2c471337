"""The storage engine on RocksDB (through rocksdict): one database with a column family for each table (`rocks_families`).

Behaviour of rocksdict 0.3.29 that this code depends on (for reads, see `rocks_reads`):
  - errors are plain `Exception`s; `raw_mode` must be set on every option and batch;
  - the database stays open, and locked, until every column family, handle, snapshot and iterator is released;
  - `write` holds the interpreter lock until the disk has responded; `flush_wal`, `flush`, `compact_range` and `close` release
    it. So no write is synced by itself, but by a `flush_wal(True)` after it. That syncs every log file with unsynced writes
    (RocksDB's DBImpl::SyncWAL), including one that was closed since the write;
  - `write` also holds that lock while RocksDB stalls it because flushes or compactions are behind. So writes have `no_slowdown`,
    fail instead, and wait here. A batch is consumed by a write that fails, too;
  - opening the database, and creating or dropping a column family, hold that lock, too; the latter two for three syncs each.
    That happens at a start and while a snapshot is received.
"""

import shutil
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog
from rocksdict import ColumnFamily, WriteBatch, WriteOptions

from raftkv.errors import DataDirLockedError, StorageError
from raftkv.server.storage import files, journal, recovery
from raftkv.server.storage.data_dir import create_data_dir
from raftkv.server.storage.engine import Batch, Row, Rows, Table, storage_error
from raftkv.server.storage.file_check import FileCheck
from raftkv.server.storage.rocks_families import (
    GENERATION_KEY,
    Families,
    check_family,
    compact_table,
    create_missing,
    drop_other_generations,
    family_name,
    flush_first_file,
    open_database,
)
from raftkv.server.storage.rocks_options import VALUES_OPTIONS, RocksOptions, Tuning
from raftkv.server.storage.rocks_reads import SKIP_FEW, FrozenValues, RocksView, ViewWithValues, first_row, get_many, scan
from raftkv.server.storage.rocks_staging import RocksStaging
from raftkv.server.storage.shared_values import MAGIC, REFERRING_TABLES, SharedValues, whole_row
from raftkv.server.storage.wal import MARK_KEY, mark_value
from raftkv.server.storage.wal_end import WalEnd
from raftkv.server.storage.write_stalls import WriteStalls, is_stall

log = structlog.get_logger(__name__)

_FORMAT_1 = b"1"
_FORMAT_2 = b"2 of raftkv 0.10"
"""From the first shared value on. Earlier versions print it in their refusal."""
_WITH_JOURNAL = b" with an unfinished write, which only a later version can finish"
_FORMAT_KEY = b"format"
_READ_TABLES: list[Table] = [table for table in Table if table not in {Table.VALUES, Table.USES}]
CLOSE_S = 10.0
"""How long `close` waits for the disk."""
_UNSYNCED_BYTES = 4 * 1024 * 1024
"""The size at which unsynced writes are synced, so that no later sync takes long."""

_open_here: set[Path] = set()
"""Data directories that engines of this process have open. A POSIX lock cannot detect these: it never conflicts within a
process, and is lost when the process closes any descriptor of the file (fcntl(2)).
"""


class RocksEngine:
    """A storage engine in the directory `path`, which is created if necessary and used by this process alone.

    Raises DataDirLockedError if another process has it open, StorageError if it cannot be opened or is damaged.
    """

    def __init__(self, path: str | Path, options: RocksOptions | None = None) -> None:
        self._path = Path(path)
        options = options or RocksOptions()
        self._tuning = Tuning(options)
        self._failure: Exception | None = None
        self._closed = False
        self._staging: RocksStaging | None = None
        self._views: weakref.WeakSet[RocksView] = weakref.WeakSet()
        # Keeps views and reads of shared values from beginning between a snapshot's commit on disk and the switch to its tables in memory.
        self._switch = threading.Lock()
        self._compacting = threading.Lock()
        self._unsynced_bytes = 0
        create_data_dir(self._path)
        self._place = self._path.resolve()
        if self._place in _open_here:
            raise DataDirLockedError(str(self._path))
        recovery.prepare(self._path)
        self._database = open_database(self._path, self._tuning)
        self._wal_end = WalEnd(self._path)
        self._file_check = FileCheck(self._path, self._database, self._wal_end)
        self._no_slowdown = WriteOptions()
        self._no_slowdown.no_slowdown = True
        self.stalls = WriteStalls(self._database.property_int_value)
        self._mark = mark_value(self._path)
        self._format = _FORMAT_1
        self._families = self._settle()
        self._shared = SharedValues(self._scan(Table.USES, b"", None, reverse=False), options.large_row_bytes)
        self._shared.allowed = self._format == _FORMAT_2
        _open_here.add(self._place)

    def get(self, table: Table, key: bytes) -> bytes | None:
        row = self._get(table, key)
        if row is None or not row.startswith(MAGIC) or table not in REFERRING_TABLES:
            return row
        with suppress(StorageError):  # a write may have deleted the value meanwhile
            return whole_row(row, partial(self._get, Table.VALUES))
        row, values = self._with_values(table, lambda: self._get(table, key))
        return values.whole(row) if values and row else row

    def scan(self, table: Table, first: bytes = b"", end: bytes | None = None, *, reverse: bool = False) -> Iterator[Row]:
        rows, values = self._with_values(table, lambda: self._scan(table, first, end, reverse=reverse))
        return values.rows(rows) if values else rows

    def first_row(self, table: Table, first: bytes, end: bytes | None, *, reverse: bool = False) -> Row | None:
        self._check_open()
        row = first_row(self._families.tables[table], first, end, reverse=reverse)
        if row is None or not row[1].startswith(MAGIC):
            return row
        row, values = self._with_values(table, lambda: first_row(self._families.tables[table], first, end, reverse=reverse))
        return (row[0], values.whole(row[1])) if values and row else row

    def get_many(self, table: Table, keys: list[bytes], *, reverse: bool = False) -> Iterator[bytes]:
        rows, values = self._with_values(table, lambda: self._get_many(table, keys, reverse=reverse))
        return values.values(rows) if values else rows

    def _get(self, table: Table, key: bytes) -> bytes | None:
        try:
            return self._families.getters[table](key)
        except Exception as error:
            raise storage_error("read", error) from error

    def _scan(self, table: Table, first: bytes, end: bytes | None, *, reverse: bool) -> Iterator[Row]:
        return scan(self._families.tables[table], first, end, reverse=reverse)

    def _get_many(self, table: Table, keys: list[bytes], *, reverse: bool) -> Iterator[bytes]:
        family = self._families.tables[table]
        try:
            return get_many(family.iter(SKIP_FEW), family, keys, reverse=reverse)
        except Exception as error:
            raise storage_error("read", error) from error

    def _with_values[T](self, table: Table, read: Callable[[], T]) -> tuple[T, FrozenValues | None]:
        """Returns what `read` has found in a table, and the values of the same state if it may have references."""
        self._check_open()
        if table not in REFERRING_TABLES or not self._shared.ever_used():
            found = read()
            if table not in REFERRING_TABLES or not self._shared.ever_used():  # the first one may have been written meanwhile
                return found, None
        return self._in_one_state(lambda: (read(), FrozenValues(self._families.tables[Table.VALUES].snapshot())))

    def _in_one_state[T](self, read: Callable[[], T]) -> T:
        """Repeats `read` until no write was published meanwhile, which the sequence number shows. Each retry means that the storage
        thread has made progress.
        """
        with self._switch:
            while True:
                before = self._database.latest_sequence_number()
                found = read()
                if self._database.latest_sequence_number() == before:
                    return found

    def allow_shared_values(self) -> None:
        self._shared.allowed = True

    def write(self, batch: Batch, *, sync: bool) -> None:
        self._check_open()
        try:
            stored = self._separate(batch)
            if journal.needs_journal(stored):
                self._write_in_parts(stored, sync=sync)
            else:
                self.write_encoded(lambda: self._encode(stored, self._families.handles), sync=sync)
            if stored is not batch and any(stored.rows[Table.VALUES].values()):
                flush_first_file(self._families.tables[Table.VALUES])
        except Exception as error:
            # Later references would lack their values, and at the next start a journal would overwrite later writes.
            self._failure = self._failure or error
            raise

    def _separate(self, batch: Batch, *, replaces_state: bool = False) -> Batch:
        stored = self._shared.separate(batch, replaces_state=replaces_state)
        if self._format == _FORMAT_1 and self._shared.ever_used():
            self._format = _FORMAT_2
            self._write_step(self._families, Batch(), {_FORMAT_KEY: self._format})
            log.info("the data directory now has format 2, which raftkv 0.9 cannot open")
        return stored

    def _write_in_parts(self, batch: Batch, *, sync: bool) -> None:
        families = self._families
        done: Rows = {_FORMAT_KEY: self._format}
        for number, part in enumerate(journal.parts_of(batch)):
            self._write_step(families, Batch(), {journal.part_key(number): journal.encode_part(part)})
            done[journal.part_key(number)] = None
        self._write_step(families, journal.rest_of(batch), {_FORMAT_KEY: self._format + _WITH_JOURNAL})
        for part in journal.parts_of(batch):
            self._write_step(families, part, {})
        self._write_step(families, Batch(), done, sync=sync)

    def _finish_journal(self, families: Families) -> None:
        is_marked = self._database.get(_FORMAT_KEY) == self._format + _WITH_JOURNAL
        done: Rows = {}
        while (part := self._database.get(key := journal.part_key(len(done)))) is not None:
            if is_marked:
                self._write_step(families, journal.decode_part(part), {})
            done[key] = None
        if done:
            self._write_step(families, Batch(), {**done, _FORMAT_KEY: self._format}, sync=True)

    def _write_step(self, families: Families, batch: Batch, own_rows: Rows, *, sync: bool = False) -> None:
        def encode() -> WriteBatch:
            encoded = self._encode(batch, families.handles)
            for key, value in own_rows.items():
                if value is None:
                    encoded.delete(key)
                else:
                    encoded.put(key, value)
            return encoded

        self.write_encoded(encode, sync=sync)

    def view(self) -> RocksView:
        """Creates a snapshot and an iterator for each table."""
        self._check_open()
        try:
            view = self._in_one_state(self._freeze)
        except Exception as error:
            raise storage_error("freeze", error) from error
        self._views.add(view)
        return view

    def _freeze(self) -> RocksView:
        tables = self._families.tables
        snapshots = {table: tables[table].snapshot() for table in _READ_TABLES}
        iterators = {table: tables[table].iter() for table in _READ_TABLES}
        skipping = {table: tables[table].iter(SKIP_FEW) for table in (Table.LIVE, Table.HISTORY)}
        if not self._shared.ever_used():
            return RocksView(snapshots, iterators, skipping)
        return ViewWithValues(snapshots | {Table.VALUES: tables[Table.VALUES].snapshot()}, iterators, skipping)

    @property
    def open_views(self) -> int:
        """The number of views that are not released."""
        return len(self._views)

    def stage(self) -> RocksStaging:
        self._check_open()
        if self._staging is not None:
            self._staging.abandon()
        self._staging = RocksStaging(self, self._database, self._tuning, self._families.generation + 1)
        return self._staging

    def compact(self) -> None:
        """Compacts table by table. RocksDB does the work without holding the interpreter lock."""
        with self._compacting:
            for table in Table:
                self._check_open()
                try:
                    compact_table(self._families.tables[table], self.free(), whole=table is Table.VALUES)
                except Exception as error:
                    self._check_open()  # `close` cancels a compaction
                    raise storage_error(f"compact {table.name}", error) from error

    def free(self) -> int:
        """The free bytes of the volume."""
        return shutil.disk_usage(self._path).free

    def size(self) -> int:
        """The size of the database's files, including the write-ahead log."""
        total = 0
        for file in files.own_files(self._path):
            with suppress(FileNotFoundError):  # a compaction removed it since the listing
                total += file.stat().st_size
        return total

    def check_files(self) -> None:
        """Raises StorageError if a file with data was deleted. Blocks on the disk, and may run beside everything else."""
        try:
            self._file_check.run()
        except StorageError as error:
            self._failure = error
            raise

    def close(self) -> None:
        """Also releases all views. A suspended scan keeps the directory locked until it is garbage-collected.

        Gives up on a disk that hangs after CLOSE_S. That loses nothing: the next start recovers from the log what is not in
        table files.
        """
        if self._closed:
            return
        self._closed = True
        self.stalls.give_up()
        if self._staging is not None:
            self._staging.forget()
        for view in list(self._views):
            view.release()
        errors: list[Exception] = []
        closing = threading.Thread(target=self._close, args=(errors,), name="raftkv-close", daemon=True)
        try:
            closing.start()
        except RuntimeError:  # the limit of threads is reached
            self._close(errors)
        else:
            closing.join(CLOSE_S)
        if closing.is_alive():
            log.warning("disk does not respond, database not closed", waited_s=CLOSE_S)
            return
        _open_here.discard(self._place)
        # An error of RocksDB is known since the write that failed. Any other error must be reported.
        if errors and self._failure is None:
            raise storage_error("close", errors[0]) from errors[0]

    def _close(self, errors: list[Exception]) -> None:
        """Adds errors to `errors`. Cancels a running compaction; then RocksDB does not flush either."""
        with suppress(OSError):
            files.rename_foreign_logs(self._path)
        self._wal_end.close()
        cancelled = self._compacting.locked()
        if cancelled:
            self._database.cancel_all_background(False)
        with self._compacting:
            for database in (*self._families.release(), self._database):
                try:
                    database.close()
                except Exception as error:  # noqa: BLE001 - rocksdict raises nothing more specific
                    if not cancelled:
                        errors.append(error)

    def _check_open(self) -> None:
        if self._closed:
            raise StorageError("the engine is closed")

    def write_encoded(self, encode: Callable[[], WriteBatch], *, sync: bool) -> None:
        """Writes the batch that `encode` returns, which is called for each attempt. Also for RocksStaging."""
        self.stalls.retry(lambda: self._append(encode()))
        if sync or self._unsynced_bytes >= _UNSYNCED_BYTES:
            self._sync()

    def _append(self, batch: WriteBatch) -> bool:
        """All writes go through here, so that nothing is written after a failure. Returns False if RocksDB stalls writes."""
        if self._failure is not None:
            raise StorageError(f"no writes after a failed one: {self._failure}")
        size = batch.size_in_bytes()
        try:
            self._database.write(batch, self._no_slowdown)
            self._wal_end.appended()
        except Exception as error:
            if is_stall(error):
                return False
            self._failure = error
            raise storage_error("write", error) from error
        self._unsynced_bytes += size
        return True

    def _sync(self) -> None:
        """Returns when all writes are on disk."""
        try:
            self._database.flush_wal(True)
            self._wal_end.synced()
        except Exception as error:
            self._failure = error
            raise storage_error("write", error) from error
        self._unsynced_bytes = 0

    def new_batch(self) -> WriteBatch:
        """A batch to be written next. It starts with a mark if everything before it is on disk."""
        batch = WriteBatch(raw_mode=True)
        if not self._unsynced_bytes:
            batch.put(MARK_KEY, self._mark)
        return batch

    def _encode(self, batch: Batch, handles: dict[Table, ColumnFamily]) -> WriteBatch:
        """Encodes a batch for RocksDB: the truncations first, then the rows."""
        encoded = self.new_batch()
        for table, first, end in batch.truncations:
            encoded.delete_range(first, end, handles[table])
        put, delete = encoded.put, encoded.delete
        for table, rows in batch.rows.items():
            handle = handles[table]
            for key, value in rows.items():
                if value is None:
                    delete(key, handle)
                else:
                    put(key, value, handle)
        return encoded

    def _settle(self) -> Families:
        """Checks the format, drops what a crash has left, and opens the tables."""
        try:
            self._check_format()
            generation = int(self._database.get(GENERATION_KEY) or 0)
            if generation:
                check_family(self._path, family_name(Table.AUTH, generation))
            if self._format == _FORMAT_2:
                check_family(self._path, family_name(Table.USES, generation))
            drop_other_generations(self._database, self._path, generation)
            create_missing(self._database, self._path, self._tuning, generation)
            families = Families(self._database, generation)
            families.tables[Table.VALUES].set_options(VALUES_OPTIONS)
            self._finish_journal(families)
        except StorageError:
            raise
        except Exception as error:
            raise storage_error("open", error) from error
        return families

    def _check_format(self) -> None:
        def encode() -> WriteBatch:
            batch = self.new_batch()
            batch.put(_FORMAT_KEY, _FORMAT_1)
            return batch

        found = self._database.get(_FORMAT_KEY)
        if found is None:
            self.write_encoded(encode, sync=True)
            return
        self._format = found.removesuffix(_WITH_JOURNAL)
        if self._format not in {_FORMAT_1, _FORMAT_2}:
            raise StorageError(f"data directory {self._path} has format {found!r}; this version reads the formats 1 and 2")

    def switch_generation(self, batch: Batch, generation: int) -> None:
        """Makes a staged generation current, and writes `batch`. For RocksStaging."""
        assert not any(table.replicated for table in batch.rows), "the staged rows are the whole of the state tables"
        old = self._families

        def attempt() -> bool:
            encoded = self._encode(stored, old.handles)
            encoded.put(GENERATION_KEY, b"%d" % generation)
            with self._switch:  # not during a stall: the event loop creates views
                if not self._append(encoded):
                    return False
                self._families = Families(self._database, generation)
            return True

        try:
            stored = self._separate(batch, replaces_state=True)
            self.stalls.retry(attempt)
        except Exception as error:
            self._failure = self._failure or error  # as in `write`
            raise
        self._sync()
        self._staging = None
        try:
            for table in Table:
                if table.replicated:
                    self._database.drop_column_family(family_name(table, old.generation))
        except Exception as error:
            self._failure = error
            raise storage_error("drop the replaced state", error) from error
