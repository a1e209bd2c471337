"""Reads RocksDB's tables with iterators: the current state, or that of a view.

Behaviour of rocksdict 0.3.29 that this code depends on:
  - its `items()` end silently at a corrupt block, where an iterator's `status()` raises: so scans use the iterator;
  - an iterator refers to its `ReadOptions`, but does not keep them alive: so the scan does;
  - a seek also refers to the handle of the column family, which a snapshot's commit releases: so a lazy read keeps an owner of it;
  - `ReadOptions.set_iterate_lower_bound` sets the upper bound: so a reverse scan compares its keys;
  - a `Snapshot` returns `snapshot[key]` as of its creation, but its iterators see the current state: so a view creates its
    iterators at once, because an iterator does see the state as of its creation.
"""

from collections.abc import Iterator
from functools import partial

from rocksdict import Rdict, RdictIter, ReadOptions, Snapshot

from raftkv.errors import StorageError
from raftkv.server.storage.engine import Row, Table, storage_error
from raftkv.server.storage.shared_values import MAGIC, REFERRING_TABLES, whole_row

MAX_SKIPPED = 32
"""Tombstones and overwritten rows that an iterator with SKIP_FEW steps over before it gives up. For more, a seek is cheaper."""

SKIP_FEW = ReadOptions()
SKIP_FEW.set_max_skippable_internal_keys(MAX_SKIPPED)


class RocksView:
    """A RocksDB snapshot (for single rows) and an iterator (for scans) of each table, all of the same state."""

    def __init__(
        self, snapshots: dict[Table, Snapshot], iterators: dict[Table, RdictIter], skipping: dict[Table, RdictIter]
    ) -> None:
        """`skipping`: further iterators with SKIP_FEW, for `get_many`."""
        self._snapshots = snapshots
        self._skipping = skipping
        self._cursors = {table: _Cursor(iterator, snapshots[table]) for table, iterator in iterators.items()}

    def get(self, table: Table, key: bytes) -> bytes | None:
        self._check_held()
        return _get(self._snapshots[table], key)

    def scan(
        self, table: Table, first: bytes = b"", end: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        self._check_held()
        cursor = self._cursors[table]
        return cursor.backward(first, end) if reverse else cursor.forward(first, end)

    def first_row(self, table: Table, first: bytes, end: bytes | None, *, reverse: bool = False) -> Row | None:
        self._check_held()
        return self._cursors[table].first_row(first, end, reverse=reverse)

    def get_many(self, table: Table, keys: list[bytes], *, reverse: bool = False) -> Iterator[bytes]:
        """Only for LIVE and HISTORY."""
        self._check_held()
        return get_many(self._skipping[table], self._snapshots[table], keys, reverse=reverse)

    def release(self) -> None:
        self._snapshots.clear()
        self._skipping.clear()
        self._cursors.clear()

    def _check_held(self) -> None:
        if not self._snapshots:
            raise StorageError("this view was released")


class ViewWithValues(RocksView):
    """A view of a database in which rows may be references."""

    def get(self, table: Table, key: bytes) -> bytes | None:
        row = super().get(table, key)
        return self._values().whole(row) if row and table in REFERRING_TABLES else row

    def scan(self, table: Table, first: bytes = b"", end: bytes | None = None, *, reverse: bool = False) -> Iterator[Row]:
        rows = super().scan(table, first, end, reverse=reverse)
        return self._values().rows(rows) if table in REFERRING_TABLES else rows

    def first_row(self, table: Table, first: bytes, end: bytes | None, *, reverse: bool = False) -> Row | None:
        row = super().first_row(table, first, end, reverse=reverse)
        return (row[0], self._values().whole(row[1])) if row and table in REFERRING_TABLES else row

    def get_many(self, table: Table, keys: list[bytes], *, reverse: bool = False) -> Iterator[bytes]:
        rows = super().get_many(table, keys, reverse=reverse)
        return self._values().values(rows)

    def _values(self) -> FrozenValues:
        return FrozenValues(self._snapshots[Table.VALUES])


class FrozenValues:
    """VALUES in one state. Replaces the references among the stored rows of that state by whole rows."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._read = partial(_get, snapshot)

    def whole(self, row: bytes) -> bytes:
        """For a single row."""
        return whole_row(row, self._read)

    def rows(self, rows: Iterator[Row]) -> Iterator[Row]:
        """For a scan."""
        for row in rows:
            yield (row[0], self.whole(row[1])) if row[1].startswith(MAGIC) else row

    def values(self, rows: Iterator[bytes]) -> Iterator[bytes]:
        """For `get_many`."""
        for row in rows:
            yield self.whole(row) if row.startswith(MAGIC) else row


def _get(snapshot: Snapshot, key: bytes) -> bytes | None:
    try:
        value: bytes = snapshot[key]
    except Exception as error:
        if str(error) == "key not found":
            return None
        raise storage_error("read", error) from error
    return value


class _Cursor:
    """The only iterator of a view for a table. Scans may interleave: each detects that another one has moved the iterator, and
    moves it back.

    The iterator has no bounds, so the lookup of an absent row passes all tombstones before it. If two such lookups end at the same row,
    the cursor finds the next row, too, and needs no seek for further lookups between the two.
    """

    def __init__(self, rows: RdictIter, owner: Snapshot) -> None:
        self._rows = rows
        self._owner = owner
        self._user: object = None
        self._gap_first: bytes | None = None
        self._gap_end: bytes | None = None
        """The range [_gap_first, _gap_end) has no rows."""

    def first_row(self, first: bytes, end: bytes | None, *, reverse: bool) -> Row | None:
        if self._gap_first is not None and self._gap_first <= first and _ends_by(end, self._gap_end):
            return None
        rows, self._user = self._rows, None
        try:
            key = _seek_before(rows, end) if reverse else _seek(rows, first)
            if key is not None and first <= key and (end is None or key < end):
                return key, rows.value()
            rows.status()
            if reverse:
                self._remember_gap(b"" if key is None else key + b"\0", end)
        except Exception as error:
            raise storage_error("scan", error) from error
        return None

    def _remember_gap(self, first: bytes, end: bytes | None) -> None:
        if first == self._gap_first and end is not None:
            end = _seek(self._rows, end)
            self._rows.status()
        self._gap_first, self._gap_end = first, end

    def forward(self, first: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        user = object()
        rows, key_here, value_here, advance = self._rows, self._rows.key, self._rows.value, self._rows.next
        try:
            rows.seek(first)
            self._user = user
            while (key := key_here()) is not None:
                if end is not None and key >= end:
                    return
                yield key, value_here()
                if self._user is not user:
                    self._user = user
                    if _seek(rows, key) is None:
                        break
                advance()
            rows.status()
        except Exception as error:
            raise storage_error("scan", error) from error

    def backward(self, first: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        user = object()
        rows = self._rows
        try:
            _seek_before(rows, end)
            self._user = user
            while rows.valid():
                key = rows.key()
                if key < first:
                    return
                yield key, rows.value()
                if self._user is not user:
                    rows.seek_for_prev(key)
                    self._user = user
                    if not rows.valid():
                        break
                rows.prev()
            rows.status()
        except Exception as error:
            raise storage_error("scan", error) from error


def scan(source: Rdict, first: bytes, end: bytes | None, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Creates the iterator now, because that determines what it sees. The upper bound keeps RocksDB from reading deleted rows
    after the range.
    """
    if end is not None and end <= first:
        return iter(())
    try:
        bounds = ReadOptions()
        if end is not None:
            bounds.set_iterate_upper_bound(end)
        rows = source.iter(bounds)
        if reverse:
            rows.seek_to_last()
            return _backward(rows, bounds, first)
        rows.seek(first)
        return _forward(rows, bounds)
    except Exception as error:
        raise storage_error("scan", error) from error


def _forward(rows: RdictIter, bounds: ReadOptions) -> Iterator[tuple[bytes, bytes]]:  # noqa: ARG001 - kept alive, see the head
    valid, key, value, advance = rows.valid, rows.key, rows.value, rows.next
    try:
        while valid():
            yield key(), value()
            advance()
        rows.status()
    except Exception as error:
        raise storage_error("scan", error) from error


def _backward(rows: RdictIter, bounds: ReadOptions, first: bytes) -> Iterator[tuple[bytes, bytes]]:  # noqa: ARG001 - as above
    try:
        while rows.valid():
            key = rows.key()
            if key < first:
                return
            yield key, rows.value()
            rows.prev()
        rows.status()
    except Exception as error:
        raise storage_error("scan", error) from error


def first_row(source: Rdict, first: bytes, end: bytes | None, *, reverse: bool) -> Row | None:
    """A reverse scan has no lower bound, so in an empty range it would step over all tombstones before the range. If there are many,
    a forward scan shows whether the range has a row.
    """
    if reverse:
        try:
            rows = source.iter(SKIP_FEW)
            key = _seek_before(rows, end)
            if key is not None:
                return (key, rows.value()) if key >= first else None
        except Exception as error:
            raise storage_error("scan", error) from error
        if next(scan(source, first, end, reverse=False), None) is None:
            return None
    return next(scan(source, first, end, reverse=reverse), None)


def _ends_by(end: bytes | None, limit: bytes | None) -> bool:
    return limit is None or (end is not None and end <= limit)


def _seek(rows: RdictIter, first: bytes) -> bytes | None:
    """Moves to the first row from `first` on, and returns its key. None: there is no such row, or `status` raises."""
    rows.seek(first)
    key: bytes | None = rows.key()
    return key


def _seek_before(rows: RdictIter, end: bytes | None) -> bytes | None:
    """The same for the last row before `end`."""
    if end is None:
        rows.seek_to_last()
    else:
        rows.seek_for_prev(end)
    key: bytes | None = rows.key()
    if key is not None and key == end:
        rows.prev()
        key = rows.key()
    return key


def get_many(rows: RdictIter, _owner: Rdict | Snapshot, keys: list[bytes], *, reverse: bool) -> Iterator[bytes]:
    """Steps from key to key. After MAX_SKIPPED tombstones the iterator gives up and has no key, and a seek passes the rest."""
    key_here, value, step = rows.key, rows.value, rows.prev if reverse else rows.next
    positioned = False
    try:
        for key in keys:
            if positioned:
                step()
            if not positioned or key_here() != key:
                _seek_row(rows, key)
                positioned = True
            yield value()
    except Exception as error:
        raise storage_error("read", error) from error


def _seek_row(rows: RdictIter, key: bytes) -> None:
    if _seek(rows, key) != key:
        rows.status()
        raise LookupError(f"the row {key!r} is missing")
