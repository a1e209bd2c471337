"""Adds up the sizes of a range's versions by directory, one page at a time.

HISTORY has the versions of a key together, the oldest first. So a version is live if the next row belongs to another key, and it is no
tombstone. A row is counted only when the next one is known, and the cursor is the first row that is not counted. So a key counts once,
even if it changes between two pages.
"""

from typing import Final

from raftkv.pb.space import MeasureSpaceRequest, MeasureSpaceResponse
from raftkv.server.state.mvcc.layout import REVISION_BYTES, VERSION_OVERHEAD, bounds, decode_key, escape
from raftkv.server.state.mvcc.read_view import ReadView, read_batches
from raftkv.server.state.mvcc.sliced_work import SlicedWork
from raftkv.server.storage.engine import Table

PAGE_SLICES: Final = 64
"""A page then takes about a tenth of a second, far less than a client's timeout."""
PAGE_BYTES: Final = 1 << 19
"""A page ends after the slice with which its entries reach this size."""
ENTRY_BYTES: Final = 32
"""About the size of an entry beside its name."""


class _Totals:
    """Adds versions in key order to the entries of a response."""

    def __init__(self, response: MeasureSpaceResponse, prefix_bytes: int) -> None:
        self.size = 0
        """Of the entries so far."""
        self._response = response
        self._prefix_bytes = prefix_bytes
        self._name = b""
        self._keys = self._live_bytes = self._old_versions = self._old_bytes = 0

    def add(self, row: bytes, value_bytes: int, *, is_newest: bool) -> None:
        key = decode_key(row)
        name = key[: key.find(b"/", self._prefix_bytes) + 1] or key
        if name != self._name:
            self.flush()
            self._name = name
            self.size += len(name) + ENTRY_BYTES
        size = len(key) + value_bytes + VERSION_OVERHEAD
        if is_newest and value_bytes:
            self._keys += 1
            self._live_bytes += size
        else:
            self._old_versions += 1
            self._old_bytes += size

    def flush(self) -> None:
        if self._name:
            self._response.entries.add(
                name=self._name,
                keys=self._keys,
                live_bytes=self._live_bytes,
                old_versions=self._old_versions,
                old_bytes=self._old_bytes,
            )
        self._keys = self._live_bytes = self._old_versions = self._old_bytes = 0


def measure_space(read_view: ReadView, request: MeasureSpaceRequest) -> SlicedWork[MeasureSpaceResponse]:
    """Returns one page, whose header has only the revision. The caller releases the view."""
    first, end = bounds(request.key, request.range_end)
    response = MeasureSpaceResponse(count=read_view.count(first, end))
    response.header.revision = read_view.revision
    low, high = max(escape(first), request.cursor), None if end is None else escape(end)  # no cursor leads out of the range
    if high is not None and high <= low:
        return response
    totals = _Totals(response, len(request.key))
    last, last_bytes, slices = b"", 0, 0
    for batch in read_batches(read_view, Table.HISTORY, low, high):
        for row, value in batch:
            if last:
                totals.add(last, last_bytes, is_newest=row[:-REVISION_BYTES] != last[:-REVISION_BYTES])
            last, last_bytes = row, len(value)
        if read_view.slice_exhausted:
            slices += 1
            if slices >= PAGE_SLICES or totals.size >= PAGE_BYTES:
                response.cursor, last = last, b""
                break
            yield from read_view.pause()
    if last:
        totals.add(last, last_bytes, is_newest=True)
    totals.flush()
    return response
