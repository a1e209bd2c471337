r"""Executes a Range request: selects rows, sorts, limits and counts them.

    rows in key order -> filters -> sort -> limit -> keys_only
                    \-> count: all keys of the range, whatever the filters and the limit remove

The rules are etcd's (server/etcdserver/txn/range.go), including one oddity: a sort target other than KEY without a sort order
sorts in ascending order, but only the first limit + 1 rows in key order (unless there are filters).

The cost of a range does not depend on the size of the store. In key order it reads limit + 1 rows, and the count comes from the
index. Only sorting by another target reads the whole range, except for the oldest or newest keys of a range, which locks read
again and again (raftkv.server.state.mvcc.create_revision_index).
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from heapq import merge
from itertools import islice
from operator import attrgetter, itemgetter
from typing import Any

from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import RangeRequest, RangeResponse
from raftkv.server.state.mvcc.create_revision_index import MAX_LOADED, MIN_KEYS, CreateRevisionIndex
from raftkv.server.state.mvcc.layout import CREATE, DELETE, bounds, version_prefix
from raftkv.server.state.mvcc.read_view import ReadView, get_at_revision, range_at_revision, read_batches
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Table
from raftkv.server.threshold import Threshold

POINT_READS: Threshold = 4
"""Up to this number, rows are read one by one: a scan costs as much before its first row."""

MAX_STAGED: Threshold = 16
"""A transaction with more staged changes sorts the range instead of using the index by create revision."""
MAX_INDEXED_LIMIT: Threshold = 32
"""So does a request for more keys. Clients that wait for a lock request a few."""
NO_REVISION = 2**63 - 1
"""Greater than every revision."""

NO_LIMIT = 2**31
"""A limit of this size or more is no limit: no response has as many rows."""

_LIVE = Table.LIVE

Filter = Callable[[KeyValue], bool]

_SORT_VALUES: dict[int, Callable[[KeyValue], Any]] = {
    RangeRequest.VERSION: attrgetter("version"),
    RangeRequest.CREATE: attrgetter("create_revision"),
    RangeRequest.MOD: attrgetter("mod_revision"),
    RangeRequest.VALUE: attrgetter("value"),
}

_first = itemgetter(0)


def read_key(read_view: ReadView, request: RangeRequest, response: RangeResponse) -> None:
    """Executes a range of a single key, by far the most common one. Sorting and limits have no effect on it."""
    at = read_view.resolve(request.revision)
    key, reader = request.key, read_view.reader()
    found = reader.get(_LIVE, key) if at == read_view.revision else get_at_revision(reader, version_prefix(key), at)
    response.header.revision = read_view.revision
    if found is None:
        return
    response.count = 1
    if not request.count_only:
        passes = _filter(request)
        if passes is None or passes(KeyValue.FromString(found)):
            _append_kv(response, found, keys_only=request.keys_only)


def read_range(read_view: ReadView, request: RangeRequest, response: RangeResponse) -> SlicedWork[None]:
    """Executes any range. The caller releases the view."""
    selection = _select(read_view, request)
    response.header.revision = read_view.revision
    # An unlimited read of an old revision visits every row, so it counts them on the way.
    counts_rows = selection.at != read_view.revision and not selection.limit and not request.count_only
    if not counts_rows:
        response.count = yield from count_at(read_view, selection.first, selection.end, selection.at)
    if not request.count_only and not _take_first_by_create_revision(read_view, selection, request, response):
        collect = _collect_in_key_order if selection.value_of is None else _collect_sorted
        passed = yield from collect(read_view, selection, response)
        if counts_rows:
            response.count = passed


def count_at(read_view: ReadView, first: bytes, end: bytes | None, revision: int) -> SlicedWork[int]:
    """The number of keys of [first, end) that existed at a revision."""
    if revision == read_view.revision:
        return read_view.count(first, end)
    now = read_view.index.count(first, end)
    if read_view.base_revision - revision <= 2 * now + SLICE_ROWS:
        return (yield from _count_back(read_view, first, end, revision, now))
    count = 0
    for found in range_at_revision(read_view, first, end, revision, reverse=False):
        count += len(found)
        if read_view.slice_exhausted:
            yield from read_view.pause()
    return count


def _count_back(read_view: ReadView, first: bytes, end: bytes | None, revision: int, now: int) -> SlicedWork[int]:
    """Starts with the current count and undoes every change since the revision."""
    count = now
    oldest, newest = [(number + 1).to_bytes(8, "big") for number in (revision, read_view.base_revision)]
    for batch in read_batches(read_view, Table.REVISIONS, oldest, newest):
        for _, change in batch:
            kind, key = change[:1], change[1:]
            if key >= first and (end is None or key < end):
                count += (kind == DELETE) - (kind == CREATE)
        if read_view.slice_exhausted:
            yield from read_view.pause()
    return count


@dataclass(slots=True)
class _Selection:
    """A decoded range request."""

    first: bytes
    end: bytes | None
    at: int
    """The revision to read at."""
    limit: int
    """0: no limit."""
    passes: Filter | None
    value_of: Callable[[KeyValue], Any] | None
    """The sort key; None sorts by key."""
    reverse: bool
    keys_only: bool
    max_rows: int
    """Rows after which only the count can change; 0: all rows matter. One more than the limit, to set `more`."""

    @property
    def wanted(self) -> int:
        """The maximum number of rows to read; 0: unknown."""
        return self.max_rows if self.passes is None else 0


def _select(read_view: ReadView, request: RangeRequest) -> _Selection:
    first, end = bounds(request.key, request.range_end)
    limit = request.limit if 0 < request.limit < NO_LIMIT else 0
    order = request.sort_order
    passes, value_of = _filter(request), _SORT_VALUES.get(request.sort_target)
    cut_before_sort = order == RangeRequest.NONE and passes is None
    return _Selection(
        first=first,
        end=end,
        at=read_view.resolve(request.revision),
        limit=limit,
        passes=passes,
        value_of=value_of,
        reverse=order == RangeRequest.DESCEND,
        keys_only=request.keys_only,
        max_rows=limit + 1 if limit and (value_of is None or cut_before_sort) else 0,
    )


def _filter(request: RangeRequest) -> Filter | None:
    """A filter for the requested revisions, or None. As in etcd, 0 is no bound, but a negative number is one."""
    max_mod, min_mod = request.max_mod_revision, request.min_mod_revision
    max_create, min_create = request.max_create_revision, request.min_create_revision
    if not (max_mod or min_mod or max_create or min_create):
        return None

    def passes(kv: KeyValue) -> bool:
        mod, create = kv.mod_revision, kv.create_revision
        return not (
            (max_mod and mod > max_mod)
            or (min_mod and mod < min_mod)
            or (max_create and create > max_create)
            or (min_create and create < min_create)
        )

    return passes


def _collect_in_key_order(read_view: ReadView, selection: _Selection, response: RangeResponse) -> SlicedWork[int]:
    """Fills `kvs` and `more`. Returns the number of rows read."""
    passes, limit, max_rows = selection.passes, selection.limit, selection.max_rows
    read = selected = 0
    for batch in _rows(read_view, selection, reverse=selection.reverse):
        if read_view.slice_exhausted:
            yield from read_view.pause()
        for encoded in batch:
            read += 1
            if passes is not None and not passes(KeyValue.FromString(encoded)):
                continue
            if max_rows and selected == limit:
                response.more = True
                return read
            _append_kv(response, encoded, keys_only=selection.keys_only)
            selected += 1
    return read


def _collect_sorted(read_view: ReadView, selection: _Selection, response: RangeResponse) -> SlicedWork[int]:
    """As `_collect_in_key_order`, for other sort targets: sorts the rows of each slice, then merges the slices."""
    passes, value_of, reverse = selection.passes, selection.value_of, selection.reverse
    assert value_of is not None
    limit, max_rows = selection.limit, selection.max_rows
    runs: list[list[tuple[Any, bytes]]] = []
    read = matching = 0
    for batch in _rows(read_view, selection, reverse=False):
        if read_view.slice_exhausted:
            yield from read_view.pause()
        part = batch[: max_rows - read] if max_rows else batch
        read += len(part)
        parsed = [(KeyValue.FromString(encoded), encoded) for encoded in part]
        run = [(value_of(kv), encoded) for kv, encoded in parsed if passes is None or passes(kv)]
        matching += len(run)
        run.sort(key=_first, reverse=reverse)
        runs.append(run[:limit] if limit else run)
        if max_rows and read == max_rows:
            break
    response.more = 0 < limit < matching
    in_order = merge(*map(_drain, runs), key=_first, reverse=reverse)
    for _, encoded in islice(in_order, limit or None):
        _append_kv(response, encoded, keys_only=selection.keys_only)
        read_view.charge(1, len(encoded))
        if read_view.slice_exhausted:
            yield from read_view.pause()
    return read


def _take_first_by_create_revision(
    read_view: ReadView, selection: _Selection, request: RangeRequest, response: RangeResponse
) -> bool:
    """Answers a request for the oldest or newest keys from an index. Returns False if the range must be sorted instead.

    The staged changes of a transaction are not in the index. They are few, so each is compared.
    """
    staged = read_view.staged
    if not _wants_first_by_create_revision(read_view, selection, request) or len(staged) > MAX_STAGED:
        return False
    index = _create_revision_index(read_view, selection.first, selection.end)
    if index is None:
        return False
    low, high = request.min_create_revision, request.max_create_revision or NO_REVISION
    own = [(create_revision_of(encoded), key) for key, encoded in staged.items() if encoded is not None and index.covers(key)]
    candidates = [one for one in own if low <= one[0] <= high]
    hidden = [key for key in staged if key in index.created and low <= index.created[key] <= high]
    matching = index.count(low, high) - len(hidden) + len(candidates)
    excluded = set(staged)
    for _ in range(selection.limit):
        indexed = index.newest(low, high, excluded) if selection.reverse else index.oldest(low, high, excluded)
        if indexed is None:
            break
        candidates.append(indexed)
        excluded.add(indexed[1])
    for _, key in sorted(candidates, key=_newest_first if selection.reverse else None)[: selection.limit]:
        encoded = read_view.get(key)
        assert encoded is not None, f"key {key!r} is in the index, but not in the table"
        _append_kv(response, encoded, keys_only=selection.keys_only)
        read_view.charge(1, len(encoded))
    response.more = matching > selection.limit
    return True


def _wants_first_by_create_revision(read_view: ReadView, selection: _Selection, request: RangeRequest) -> bool:
    """Whether the request selects a few live keys by their create revision alone."""
    return (
        0 < selection.limit <= MAX_INDEXED_LIMIT
        and request.sort_target == RangeRequest.CREATE
        and not selection.max_rows
        and selection.at == read_view.revision
        and not (request.min_mod_revision or request.max_mod_revision)
    )


def _create_revision_index(read_view: ReadView, first: bytes, end: bytes | None) -> CreateRevisionIndex | None:
    """The index of a range by create revision. Builds it if the range is neither small nor large; else returns None."""
    indexes = read_view.index.by_create_revision
    if indexes is None:
        return None
    index = indexes.find(first, end)
    if index is None and MIN_KEYS <= read_view.index.count(first, end) <= MAX_LOADED:
        index = CreateRevisionIndex(first, end)
        for key, encoded in read_view.base_rows(first, end):
            index.update(key, create_revision_of(encoded))
        indexes.add(index)
        read_view.charge(len(index.created))
    return index


def create_revision_of(encoded: bytes | None) -> int:
    """The create revision of a KeyValue; 0 if there is none."""
    return 0 if encoded is None else KeyValue.FromString(encoded).create_revision


def _newest_first(one: tuple[int, bytes]) -> tuple[int, bytes]:
    return -one[0], one[1]


def _drain(run: list[tuple[Any, bytes]]) -> Iterator[tuple[Any, bytes]]:
    """Yields the rows in order and frees each: freeing a million rows at once would block for a tenth of a second."""
    run.reverse()
    while run:
        yield run.pop()


def _rows(read_view: ReadView, selection: _Selection, *, reverse: bool) -> Iterator[list[bytes]]:
    """The KeyValues of the range in key order, in lists."""
    first, end, wanted = selection.first, selection.end, selection.wanted
    if selection.at != read_view.revision:
        return range_at_revision(read_view, first, end, selection.at, reverse=reverse)
    index = read_view.index_if_current()
    if index is not None:
        keys = list(islice(index.keys(first, end, reverse=reverse), wanted or POINT_READS + 1))
        if len(keys) <= POINT_READS:
            return iter([[_present(read_view, key) for key in keys]])
        if wanted:
            # Narrow bounds, because the overlay sorts all pending rows between them.
            first, end = (keys[-1], keys[0] + b"\0") if reverse else (keys[0], keys[-1] + b"\0")
    return _values(read_batches(read_view, _LIVE, first, end, reverse=reverse))


def _values(lists: Iterator[list[tuple[bytes, bytes]]]) -> Iterator[list[bytes]]:
    for rows in lists:
        yield [value for _, value in rows]


def _present(read_view: ReadView, key: bytes) -> bytes:
    encoded = read_view.reader().get(_LIVE, key)
    assert encoded is not None, f"key {key!r} is in the index, but not in the table"
    return encoded


def _append_kv(response: RangeResponse, encoded: bytes, *, keys_only: bool) -> None:
    """Adds a KeyValue to the response. An unrequested value is removed before it reaches the response's memory."""
    if keys_only:
        kv = KeyValue.FromString(encoded)
        kv.value = b""
        response.kvs.append(kv)
    else:
        response.kvs.add().MergeFromString(encoded)
