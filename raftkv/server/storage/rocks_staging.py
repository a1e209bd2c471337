"""Writes a received snapshot into the next generation of RocksDB's column families (`rocks_families`)."""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Protocol

from rocksdict import ColumnFamily, Rdict, WriteBatch

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Batch, Table, storage_error
from raftkv.server.storage.rocks_families import family_name
from raftkv.server.storage.rocks_options import Tuning

_STAGING_ROWS_PER_WRITE = 1000


class _Writer(Protocol):
    """The part of RocksEngine that writes."""

    def new_batch(self) -> WriteBatch: ...

    def write_encoded(self, encode: Callable[[], WriteBatch], *, sync: bool) -> None: ...

    def switch_generation(self, batch: Batch, generation: int) -> None: ...


class RocksStaging:
    """The next generation of the state tables. Its writes are not synced before the commit."""

    def __init__(self, engine: _Writer, database: Rdict, tuning: Tuning, generation: int) -> None:
        self._engine = engine
        self._database = database
        self._generation = generation
        self._open = True
        self._handles: dict[Table, ColumnFamily] = {}
        try:
            for table in Table:
                if table.replicated:
                    name = family_name(table, generation)
                    database.create_column_family(name, tuning.family(table))
                    self._handles[table] = database.get_column_family_handle(name)
        except Exception as error:
            raise storage_error("stage", error) from error

    def add(self, table: Table, rows: Iterable[tuple[bytes, bytes]]) -> None:
        self._check_open()
        remaining = iter(rows)
        while some := list(islice(remaining, _STAGING_ROWS_PER_WRITE)):
            self._engine.write_encoded(partial(self._encode, self._handles[table], some), sync=False)

    def _encode(self, handle: ColumnFamily, rows: list[tuple[bytes, bytes]]) -> WriteBatch:
        batch = self._engine.new_batch()
        for key, value in rows:
            batch.put(key, value, handle)
        return batch

    def commit(self, batch: Batch) -> None:
        self._check_open()
        self.forget()
        self._engine.switch_generation(batch, self._generation)

    def abandon(self) -> None:
        if not self._open:
            return
        self.forget()
        try:
            for table in Table:
                if table.replicated:
                    self._database.drop_column_family(family_name(table, self._generation))
        except Exception as error:
            raise storage_error("abandon a snapshot", error) from error

    def forget(self) -> None:
        """Takes no more rows, and releases the database. The next start drops the column families."""
        self._open = False
        self._handles.clear()

    def _check_open(self) -> None:
        if not self._open:
            raise StorageError("this snapshot is no longer being received")
