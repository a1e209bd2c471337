"""Stores a large value once, although LOG, HISTORY and LIVE all have it. Only the engine on disk knows: readers get whole rows.

    VALUES               number (u64)    -> a row of LOG, or a value that is not nearly all of such a row
    LOG, HISTORY, LIVE   key             -> a reference: MAGIC, number, offset, length, length of the head | head | tail
    USES                 table (u8), key -> number, for each reference
                         empty key       -> the last number

The row of a reference is its head, a slice of the stored value, and its tail. All five tables change in one batch, which deletes a
value with its last reference. Whole rows stay valid at any size: those of format 1, and of received snapshots.

Numbers only grow. So RocksDB rarely rewrites the files of VALUES, and a salvage cannot match an outdated reference with another value.
RocksDB's own blob files would still hold three copies.
"""

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Final

from raftkv.errors import StorageError
from raftkv.server.encoding.kv import value_bounds
from raftkv.server.storage.engine import Batch, Row, Rows, Table

MAGIC: Final = b"\xff" * 13
"""Begins neither a KeyValue nor a row of LOG, whose 13th byte is its kind."""
REFERRING_TABLES: Final = (Table.LOG, Table.HISTORY, Table.LIVE)
"""HISTORY precedes LIVE, because a batch has its rows in the order of the log."""
MAX_KEY_BYTES: Final = 1024
"""A row with a longer key stays whole, because the keys of all references are in memory."""

_UNAPPLIED_BYTES: Final = 64 * 1024 * 1024
"""Limit of the rows of LOG that wait in memory for their KeyValues. Above it, values are stored twice."""
_MAX_EXCESS: Final = 16
"""A KeyValue refers to a row of LOG only if that exceeds the value by at most one part in so many: each read and each use is of all of it."""
_PROBE_BYTES: Final = 32
_LAST_NUMBER: Final = b""
_REFERENCE: Final = Struct(">13s8sIII")


class SharedValues:
    """Rewrites the batches of one engine, on the thread that writes. If one of them is not written, no later one may be."""

    def __init__(self, uses: Iterable[Row], large_bytes: int) -> None:
        """`uses`: the rows of USES."""
        self.allowed = False
        """Whether new references are written."""
        self._large_bytes = large_bytes
        self._uses: dict[Table, dict[bytes, bytes]] = {table: {} for table in REFERRING_TABLES}
        self._counts: dict[bytes, int] = {}
        self._last = 0
        for name, number in uses:
            if name == _LAST_NUMBER:
                self._last = int.from_bytes(number, "big")
            else:
                self._count(Table(name[0]), name[1:], number)
        self._unapplied: dict[bytes, bytes] = {}
        """Rows of LOG by their numbers, the oldest first, to which no KeyValue refers yet."""
        self._unapplied_bytes = 0
        self._value_changes: Rows = {}
        self._use_changes: Rows = {}

    def ever_used(self) -> bool:
        """Whether any reader can meet a reference. True before the first one is written, and from then on."""
        return self._last > 0

    def separate(self, batch: Batch, *, replaces_state: bool = False) -> Batch:
        """Returns the batch to write in place of this one, which stays unchanged because readers use its rows."""
        if self._counts:
            self._release_replaced(batch, replaces_state=replaces_state)
        rows = self._with_references(batch.rows) if self.allowed else batch.rows
        if not self._use_changes:
            return batch
        # RocksDB's repair skips the rest of a batch at the first table that has no file yet.
        rows = {Table.VALUES: self._value_changes} | rows | {Table.USES: self._use_changes}
        self._value_changes, self._use_changes = {}, {}
        return Batch(rows, batch.truncations)

    def _release_replaced(self, batch: Batch, *, replaces_state: bool) -> None:
        for table, first, end in batch.truncations:
            self._release(table, [key for key in self._uses.get(table, {}) if first <= key < end])
        for table, uses in self._uses.items():
            if replaces_state and table.replicated:
                self._release(table, list(uses))
            elif uses and table in batch.rows:
                self._release(table, [key for key in batch.rows[table] if key in uses])

    def _release(self, table: Table, keys: list[bytes]) -> None:
        for key in keys:
            number = self._uses[table].pop(key)
            self._use_changes[bytes((table,)) + key] = None
            self._counts[number] -= 1
            if not self._counts[number]:
                del self._counts[number]
                self._value_changes[number] = None
                self._forget_entry(number)

    def _with_references(self, tables: dict[Table, Rows]) -> dict[Table, Rows]:
        made: dict[int, bytes] = {}  # by the identity of the row: LIVE and HISTORY have the same object
        for table in REFERRING_TABLES:
            references: Rows = {}
            for key, row in tables.get(table, {}).items():
                if row is not None and len(row) >= self._large_bytes and len(key) <= MAX_KEY_BYTES:
                    reference = self._add_entry(row) if table is Table.LOG else made.get(id(row)) or self._add_version(row)
                    references[key] = made[id(row)] = reference
                    self._use_changes[bytes((table,)) + key] = number = _number_of(reference)
                    self._count(table, key, number)
            if references:
                tables = tables | {table: tables[table] | references}
        return tables

    def _count(self, table: Table, key: bytes, number: bytes) -> None:
        self._uses[table][key] = number
        self._counts[number] = self._counts.get(number, 0) + 1

    def _add_entry(self, row: bytes) -> bytes:
        number = self._add(row)
        self._unapplied[number] = row
        self._unapplied_bytes += len(row)
        while self._unapplied_bytes > _UNAPPLIED_BYTES:
            self._forget_entry(next(iter(self._unapplied)))
        return _REFERENCE.pack(MAGIC, number, 0, len(row), 0)

    def _add_version(self, row: bytes) -> bytes:
        first, end = value_bounds(row)
        number, offset = self._find_in_log(row, first, end) or (self._add(row[first:end]), 0)
        return _REFERENCE.pack(MAGIC, number, offset, end - first, first) + row[:first] + row[end:]

    def _add(self, value: bytes) -> bytes:
        self._last += 1
        self._use_changes[_LAST_NUMBER] = number = self._last.to_bytes(8, "big")
        self._value_changes[number] = value
        return number

    def _find_in_log(self, row: bytes, first: int, end: int) -> tuple[bytes, int] | None:
        """Returns the number of an entry that has row[first:end], and the offset in it. Earlier entries are applied, so it drops them."""
        size = end - first
        # With the end of the length, because a value may repeat itself.
        probe = row[first - 2 : first + min(size, _PROBE_BYTES)]
        for number, entry in self._unapplied.items():
            excess = len(entry) - size
            if 0 < excess <= size // _MAX_EXCESS:
                offset = entry.find(probe, 0, excess + _PROBE_BYTES) + 2
                if entry.startswith(memoryview(row)[first:end], offset):
                    while number in self._unapplied:
                        self._forget_entry(next(iter(self._unapplied)))
                    return number, offset
        return None

    def _forget_entry(self, number: bytes) -> None:
        self._unapplied_bytes -= len(self._unapplied.pop(number, b""))


def whole_row(row: bytes, read_value: Callable[[bytes], bytes | None]) -> bytes:
    """Returns the row that a stored one stands for. `read_value` reads VALUES in the same state. Raises StorageError."""
    if not row.startswith(MAGIC):
        return row
    _, number, offset, length, head = _REFERENCE.unpack_from(row)
    stored = read_value(number)
    if stored is None:
        raise StorageError(f"cannot read: Corruption: value {number.hex()} is missing")
    rest = row[_REFERENCE.size :]
    return b"".join((rest[:head], memoryview(stored)[offset : offset + length], rest[head:])) if rest else stored


def row_head(row: bytes) -> bytes:
    """Returns the beginning of a KeyValue, at least up to its value, from its stored row."""
    return row[_REFERENCE.size :][: _REFERENCE.unpack_from(row)[-1]] if row.startswith(MAGIC) else row


def _number_of(reference: bytes) -> bytes:
    return reference[len(MAGIC) : len(MAGIC) + 8]
