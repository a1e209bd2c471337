"""A consistent view of the store for one request, and how rows are read from it in slices.

    current state --pin (before the first pause)--> pinned: frozen tables and a copy of the index

Most requests end within their first slice and read the current state, which cannot change while they run. Only a request that
is about to pause freezes the tables, so it reads the same state after the pause.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Protocol

from raftkv.errors import CompactedError, FutureRevisionError
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.layout import REVISION_BYTES, escape
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Reader, Rows, Table, View
from raftkv.server.threshold import Threshold

Row = tuple[bytes, bytes]

FIRST_BATCH: Threshold = 16
"""Rows of the first batch, whose size is not known yet: 24 MiB in the worst case."""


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
        """The tables. Pausing may replace the reader, so do not keep it."""
        return self._reader

    def count(self, first: bytes, end: bytes | None) -> int:
        """The number of keys of [first, end) that are live at `revision`."""
        return self.index.count(first, end)

    def get(self, key: bytes) -> bytes | None:
        """The KeyValue of a key at `revision`."""
        return self._reader.get(Table.LIVE, key)

    @property
    def staged(self) -> Rows:
        """Rows of LIVE that differ from those of `index`: the changes of a transaction."""
        return {}

    def base_rows(self, first: bytes, end: bytes | None) -> Iterator[Row]:
        """The live rows at `base_revision`, one for each key in `index`."""
        return self._reader.scan(Table.LIVE, first, end)

    def index_if_current(self) -> LiveKeyIndex | None:
        """The index, unless staged changes have made it differ from the keys that are live at `revision`."""
        return self.index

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
        batch = list(islice(rows, size))
        if not batch:
            return
        length = sum(len(value) for _, value in batch)
        read_view.charge(len(batch), length)
        yield batch
        if len(batch) < size:
            return
        last = batch[-1][0]
        first, end = (first, last) if reverse else (last + b"\0", end)
        size = max(1, min(SLICE_ROWS, SLICE_BYTES * size // (length + 1), size * 8))


def get_at_revision(reader: Reader, versions: bytes, revision: int) -> bytes | None:
    """The KeyValue of a key at a revision; None if it did not exist. `versions`: the prefix of the key's HISTORY rows."""
    newest_first = reader.scan(Table.HISTORY, versions, versions + (revision + 1).to_bytes(8, "big"), reverse=True)
    row = next(newest_first, None)
    return None if row is None else row[1] or None


def range_at_revision(
    read_view: ReadView, first: bytes, end: bytes | None, revision: int, *, reverse: bool
) -> Iterator[list[bytes]]:
    """The KeyValues of a range at an old revision, in key order, in lists. A list may be empty."""
    low, high = escape(first), None if end is None else escape(end)
    rows = read_batches(read_view, Table.HISTORY, low, high, reverse=reverse)
    bound = (revision + 1).to_bytes(8, "big")
    return _descending(rows, bound) if reverse else _ascending(rows, bound)


def _ascending(rows: Iterator[list[Row]], bound: bytes) -> Iterator[list[bytes]]:
    """Yields the last version below `bound` of each key, from versions in ascending order."""
    current, chosen = b"", b""
    for batch in rows:
        found = []
        for row, value in batch:
            versions = row[:-REVISION_BYTES]
            if versions != current:
                if chosen:
                    found.append(chosen)
                current, chosen = versions, b""
            if row[-REVISION_BYTES:] < bound:
                chosen = value
        yield found
    if chosen:
        yield [chosen]


def _descending(rows: Iterator[list[Row]], bound: bytes) -> Iterator[list[bytes]]:
    """Yields the first version below `bound` of each key, from versions in descending order."""
    base_revision = b""
    for batch in rows:
        found = []
        for row, value in batch:
            if row[-REVISION_BYTES:] >= bound:
                continue
            versions = row[:-REVISION_BYTES]
            if versions != base_revision:
                base_revision = versions
                if value:
                    found.append(value)
        yield found
