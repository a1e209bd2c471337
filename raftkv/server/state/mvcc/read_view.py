"""A consistent view of the store for one request, and how rows are read from it in slices.

    current state --pin (before the first pause)--> pinned: frozen tables and a copy of the index

Most requests end within their first slice and read the current state, which cannot change while they run. Only a request that
is about to pause freezes the tables, so it reads the same state after the pause.
"""

from collections.abc import Iterator
from typing import Protocol

from raftkv.errors import CompactedError, FutureRevisionError
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Reader, Row, Rows, Table, View
from raftkv.server.threshold import Threshold

FIRST_BATCH: Threshold = 16
"""Rows of the first batch. Later ones grow, so a request that ends early has read little in vain."""

POINT_READS: Threshold = 4
"""Up to this number, rows are read one by one: an iterator costs as much before its first row."""


class Viewable(Reader, Protocol):
    """Tables that can be frozen: the Overlay."""

    def view(self) -> View: ...


class ReadView:
    """The store at one revision."""

    __slots__ = ("_left", "_reader", "_state", "_view", "base_revision", "compact_revision", "index")

    def __init__(self, state: Viewable, index: LiveKeyIndex, base_revision: int, compact_revision: int) -> None:
        self._state = state
        self._reader: Reader = state
        self._view: View | None = None
        self._left = SLICE_ROWS
        self.index = index
        """The live keys at `base_revision`."""
        self.base_revision = base_revision
        """The revision of the store when this view was made."""
        self.compact_revision = compact_revision

    @property
    def revision(self) -> int:
        """The newest visible revision."""
        return self.base_revision

    def reader(self) -> Reader:
        """The tables at `base_revision`. Pausing may replace the reader, so do not keep it."""
        return self._reader

    def live_keys(self) -> LiveKeyIndex:
        """The keys that are live at `revision`. Pausing may replace the index, so do not keep it."""
        return self.index

    def count(self, first: bytes, end: bytes | None) -> int:
        """The number of keys of [first, end) that are live at `revision`."""
        return self.live_keys().count(first, end)

    def get(self, key: bytes) -> bytes | None:
        """The KeyValue of a key at `revision`."""
        return self._reader.get(Table.LIVE, key)

    @property
    def staged(self) -> Rows:
        """Rows of LIVE that differ from those of `index`: the changes of a transaction."""
        return {}

    def get_many(self, keys: list[bytes], *, reverse: bool) -> Iterator[bytes]:
        """The KeyValues of keys that are live at `revision`, given in key order."""
        return self._reader.get_many(Table.LIVE, keys, reverse=reverse)

    def resolve(self, revision: int) -> int:
        """The revision to read at. 0 and negative values mean the newest."""
        if revision <= 0:
            return self.revision
        if revision > self.revision:
            raise FutureRevisionError
        if revision < self.compact_revision:
            raise CompactedError
        return revision

    @property
    def slice_exhausted(self) -> bool:
        """Whether the request should pause."""
        return self._left <= 0

    def charge(self, rows: int, size: int = 0) -> None:
        """Counts work towards the current slice: rows and their size in bytes."""
        self._left -= rows + size * SLICE_ROWS // SLICE_BYTES

    def pause(self) -> SlicedWork[None]:
        """Ends the slice. The view is the same afterwards."""
        self.pin()
        yield
        self._left = SLICE_ROWS

    def pin(self) -> None:
        """Freezes the view, so that later writes do not change it."""
        if self._view is None:
            self._reader = self._view = self._state.view()
            self.index = self.index.copy()

    def release(self) -> None:
        """Releases the frozen tables. Call it when the request is complete."""
        if self._view is not None:
            self._view.release()
            self._view = None


class MeteredView(ReadView):
    """A view that adds up the work of its reads."""

    __slots__ = ("read_bytes", "read_rows")

    def __init__(self, state: Viewable, index: LiveKeyIndex, base_revision: int, compact_revision: int) -> None:
        super().__init__(state, index, base_revision, compact_revision)
        self.read_rows = 0
        self.read_bytes = 0

    def charge(self, rows: int, size: int = 0) -> None:
        super().charge(rows, size)
        self.read_rows += rows
        self.read_bytes += size


def read_batches(
    read_view: ReadView, table: Table, first: bytes, end: bytes | None, *, reverse: bool = False
) -> Iterator[list[Row]]:
    """The rows of [first, end) in lists of at most one slice of work. The caller may pause between two lists."""
    size = FIRST_BATCH
    reader: Reader | None = None
    rows: Iterator[Row] = iter(())
    while True:
        if reader is not read_view.reader():
            reader = read_view.reader()
            rows = reader.scan(table, first, end, reverse=reverse)
        batch, length = take_rows(rows, size)
        if not batch:
            return
        read_view.charge(len(batch), length)
        yield batch
        if len(batch) < size and length < SLICE_BYTES:
            return
        first, end = after(batch[-1][0], first, end, reverse=reverse)
        size = min(SLICE_ROWS, size * 8)


def take_rows(rows: Iterator[Row], count: int) -> tuple[list[Row], int]:
    """The next `count` rows and their size. Fewer at the end of the rows, and when the size reaches SLICE_BYTES."""
    batch: list[Row] = []
    length, max_length = 0, SLICE_BYTES
    for row in rows:
        batch.append(row)
        length += len(row[0]) + len(row[1])
        count -= 1
        if not count or length >= max_length:
            break
    return batch, length


def live_batches(
    read_view: ReadView, first: bytes, end: bytes | None, *, reverse: bool = False, wanted: int = 0
) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """The live keys of [first, end) and their KeyValues, in lists of at most one slice of work. The caller may pause between two.
    `wanted`: the number of keys that the caller expects to need; 0: unknown.

    The keys come from the index. A scan of LIVE would step over every tombstone in the range, and neither count nor pause for them.
    """
    max_size = SLICE_ROWS
    while True:
        size = min(wanted or max_size, max_size)
        keys = read_view.live_keys().take(first, end, size, reverse=reverse)
        if not keys:
            return
        values: list[bytes] = []
        length, max_length = 0, SLICE_BYTES
        for value in read_view.get_many(keys, reverse=reverse) if len(keys) > POINT_READS else _get_each(read_view, keys):
            values.append(value)
            length += len(value)
            if length >= max_length:
                break
        read_view.charge(len(values), length)
        yield keys[: len(values)], values
        if len(values) == len(keys) < size:
            return
        first, end = after(keys[len(values) - 1], first, end, reverse=reverse)
        wanted = max(0, wanted - len(values))
        max_size = min(SLICE_ROWS, 2 * len(values)) if length >= max_length else SLICE_ROWS


def _get_each(read_view: ReadView, keys: list[bytes]) -> Iterator[bytes]:
    for key in keys:
        encoded = read_view.get(key)
        assert encoded is not None, f"key {key!r} is in the index, but not in the table"
        yield encoded


def after(key: bytes, first: bytes, end: bytes | None, *, reverse: bool) -> tuple[bytes, bytes | None]:
    """The part of [first, end) that remains when a read has reached `key`."""
    return (first, key) if reverse else (key + b"\0", end)


def get_at_revision(reader: Reader, versions: bytes, revision: int) -> bytes | None:
    """The KeyValue of a key at a revision; None if it did not exist. `versions`: the prefix of the key's HISTORY rows."""
    row = reader.first_row(Table.HISTORY, versions, versions + (revision + 1).to_bytes(8, "big"), reverse=True)
    return None if row is None else row[1] or None
