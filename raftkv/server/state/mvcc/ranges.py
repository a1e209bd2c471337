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
from raftkv.server.encoding.tags import tag
from raftkv.server.state.mvcc.create_revision_index import MAX_LOADED, MIN_KEYS, CreateRevisionIndex
from raftkv.server.state.mvcc.layout import bounds, version_prefix
from raftkv.server.state.mvcc.old_revision import LOOKUP_ROWS, Changes, read_changes, rows_before_changes, rows_from_history
from raftkv.server.state.mvcc.read_view import POINT_READS, ReadView, get_at_revision, live_batches
from raftkv.server.state.mvcc.response_data import ResponseData
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Table
from raftkv.server.threshold import Threshold

SMALL_ROW_BYTES: Threshold = 1024
"""A larger row counts by its size. Only its key waits for a sort, and the row is read again if it is in the result."""

MAX_STAGED: Threshold = 16
"""A transaction with more staged changes sorts the range instead of using the index by create revision."""
MAX_INDEXED_LIMIT: Threshold = 32
"""So does a request for more keys. Clients that wait for a lock request a few."""
NO_REVISION = 2**63 - 1
"""Greater than every revision."""

NO_LIMIT = 2**31
"""A limit of this size or more is no limit: no response has as many rows."""

_KVS = tag(RangeResponse, "kvs")

Filter = Callable[[KeyValue], bool]

type _Sorted = tuple[Any, bytes, bool]
"""The sort key, the KeyValue or only its key, and whether it is the KeyValue."""

_SORT_VALUES: dict[int, Callable[[KeyValue], Any]] = {
    RangeRequest.VERSION: attrgetter("version"),
    RangeRequest.CREATE: attrgetter("create_revision"),
    RangeRequest.MOD: attrgetter("mod_revision"),
    RangeRequest.VALUE: attrgetter("value"),
}

_first = itemgetter(0)


def read_key(read_view: ReadView, request: RangeRequest, response: RangeResponse, data: ResponseData) -> None:
    """Executes a range of a single key, by far the most common one. Sorting and limits have no effect on it."""
    found = _get(read_view, request.key, read_view.resolve(request.revision))
    response.header.revision = read_view.revision
    if found is None:
        return
    response.count = 1
    if not request.count_only:
        passes = _filter(request)
        if passes is None or passes(KeyValue.FromString(found)):
            _add_one(found, response, data, keys_only=request.keys_only)


def _get(read_view: ReadView, key: bytes, at: int) -> bytes | None:
    if at == read_view.revision:
        found = read_view.get(key)
    else:
        found = get_at_revision(read_view.reader(), version_prefix(key), at)
        read_view.charge(LOOKUP_ROWS)
    if found is not None and len(found) > SMALL_ROW_BYTES:
        read_view.charge(0, len(found))
    return found


def _add_one(encoded: bytes, response: RangeResponse, data: ResponseData, *, keys_only: bool) -> None:
    if keys_only:
        encoded = _without_value(encoded)
    if data.admits(encoded):
        response.kvs.add().MergeFromString(encoded)
    else:
        data.add(response, _KVS, [encoded])


def read_few(read_view: ReadView, request: RangeRequest, response: RangeResponse, data: ResponseData) -> bool:
    """Executes a range that returns the first few live keys, as TCPStore's reads do. False: it is another, and nothing was done."""
    limit = request.limit
    if not 0 < limit <= POINT_READS or request.revision > 0 or request.sort_order or request.sort_target:
        return False
    if request.count_only or _filter(request) is not None:
        return False
    first, end = bounds(request.key, request.range_end)
    index, revision = read_view.live_keys(), read_view.revision
    response.header.revision = revision
    response.count = count = index.count(first, end)
    if count > limit:
        response.more = True
    if count:
        for key in index.take(first, end, limit):
            found = _get(read_view, key, revision)
            assert found is not None, f"key {key!r} is in the index, but not in the table"
            _add_one(found, response, data, keys_only=request.keys_only)
    return True


def read_range(read_view: ReadView, request: RangeRequest, response: RangeResponse, data: ResponseData) -> SlicedWork[None]:
    """Executes any range. It ends early when `data` is exceeded. The caller releases the view."""
    selection = _select(read_view, request)
    response.header.revision = read_view.revision
    count = yield from _count(read_view, selection, count_only=request.count_only)
    response.count = count or 0
    if request.count_only or count == 0:
        return
    if count is not None and selection.passes is None:
        data.expect(min(count, selection.limit or count))
        if selection.value_of is None and 0 < selection.limit < count:
            response.more, selection.max_rows = True, selection.limit  # the count has shown it, so no further row is read
    if data.exceeded or _take_first_by_create_revision(read_view, selection, request, response, data):
        return
    collect = _collect_in_key_order if selection.value_of is None else _collect_sorted
    read = yield from collect(read_view, selection, response, data)
    if count is None:
        response.count = read


def _count(read_view: ReadView, selection: _Selection, *, count_only: bool) -> SlicedWork[int | None]:
    """The number of keys in the range. None: the request reads all of them anyway, and counts them on the way."""
    first, end = selection.first, selection.end
    if selection.at == read_view.revision:
        return read_view.count(first, end)
    selection.changes = yield from read_changes(read_view, first, end, selection.at)
    if selection.changes is not None:
        return selection.changes.keys
    if not selection.max_rows and not count_only:
        return None
    count = 0
    for found in rows_from_history(read_view, first, end, selection.at, reverse=False):
        count += len(found)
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
    """Rows after which only the count can change; 0: all rows matter. One more than the limit, if that must set `more`."""
    changes: Changes | None = None
    """For an old revision: the changes of the range since then, if they are few."""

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


def _collect_in_key_order(
    read_view: ReadView, selection: _Selection, response: RangeResponse, data: ResponseData
) -> SlicedWork[int]:
    """Fills `kvs` and `more`. Returns the number of rows read."""
    passes, limit = selection.passes, selection.limit
    read = selected = 0
    for batch in _rows(read_view, selection, reverse=selection.reverse):
        read += len(batch)
        rows = batch if passes is None else [encoded for encoded in batch if passes(KeyValue.FromString(encoded))]
        if limit and selected + len(rows) > limit:
            response.more = True
            rows = rows[: limit - selected]
        selected += len(rows)
        data.add(response, _KVS, [_without_value(encoded) for encoded in rows] if selection.keys_only else rows)
        if data.exceeded or (response.more and selected == limit):
            break
        if read_view.slice_exhausted:
            yield from read_view.pause()
    return read


def _collect_sorted(read_view: ReadView, selection: _Selection, response: RangeResponse, data: ResponseData) -> SlicedWork[int]:
    """As `_collect_in_key_order`, for other sort targets: sorts the rows of each slice, then merges the slices."""
    limit, max_rows = selection.limit, selection.max_rows
    runs: list[list[_Sorted]] = []
    read = matching = size = 0
    for batch in _rows(read_view, selection, reverse=False):
        part = batch[: max_rows - read] if max_rows else batch
        read += len(part)
        run, length = _sortable(part, selection)
        matching += len(run)
        size += length
        if runs and 0 < limit <= SLICE_ROWS:  # one run holds all rows that can still be in the result
            run = runs.pop() + run
        run.sort(key=_first, reverse=selection.reverse)
        runs.append(run[:limit] if limit else run)
        data.expect(min(matching, limit or matching), 0 if limit or selection.keys_only else size)
        if data.exceeded or (max_rows and read == max_rows):
            break
        if read_view.slice_exhausted:
            yield from read_view.pause()
    response.more = 0 < limit < matching
    in_order = islice(merge(*map(_drain, runs), key=_first, reverse=selection.reverse), limit or None)
    while not data.exceeded and (rows := _next_sorted(read_view, selection, in_order)):
        data.add(response, _KVS, rows)
        if read_view.slice_exhausted:
            yield from read_view.pause()
    return read


def _sortable(rows: list[bytes], selection: _Selection) -> tuple[list[_Sorted], int]:
    """The rows that pass the filter, and their size."""
    passes, value_of = selection.passes, selection.value_of
    assert value_of is not None
    run: list[_Sorted] = []
    length = 0
    for encoded in rows:
        kv = KeyValue.FromString(encoded)
        if passes is None or passes(kv):
            is_small = len(encoded) <= SMALL_ROW_BYTES
            run.append((value_of(kv), encoded if is_small else kv.key, is_small))
            length += len(encoded)
    return run, length


def _next_sorted(read_view: ReadView, selection: _Selection, in_order: Iterator[_Sorted]) -> list[bytes]:
    """The next KeyValues of the response, a slice of work at most."""
    rows: list[bytes] = []
    length = 0
    for _, held, is_whole in in_order:
        encoded = held if is_whole else _get(read_view, held, selection.at)
        assert encoded is not None, "a key has vanished from a view"
        rows.append(_without_value(encoded) if selection.keys_only else encoded)
        length += len(encoded)
        if len(rows) >= SLICE_ROWS or length >= SLICE_BYTES:
            break
    read_view.charge(len(rows), length)
    return rows


def _take_first_by_create_revision(
    read_view: ReadView, selection: _Selection, request: RangeRequest, response: RangeResponse, data: ResponseData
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
        _add_one(encoded, response, data, keys_only=selection.keys_only)
        read_view.charge(1, len(encoded))
        if data.exceeded:
            break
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
        for key in read_view.index.keys(first, end):
            stamped = read_view.index.create_revision(key)
            index.update(key, stamped or create_revision_of(read_view.reader().get(Table.LIVE, key)))
        indexes.add(index)
        read_view.charge(len(index.created))
    return index


def create_revision_of(encoded: bytes | None) -> int:
    """The create revision of a KeyValue; 0 if there is none."""
    return 0 if encoded is None else KeyValue.FromString(encoded).create_revision


def _newest_first(one: tuple[int, bytes]) -> tuple[int, bytes]:
    return -one[0], one[1]


def _drain(run: list[_Sorted]) -> Iterator[_Sorted]:
    """Yields the rows in order and frees each: freeing a million rows at once would block for a tenth of a second."""
    run.reverse()
    while run:
        yield run.pop()


def _rows(read_view: ReadView, selection: _Selection, *, reverse: bool) -> Iterator[list[bytes]]:
    """The KeyValues of the range in key order, in lists."""
    first, end, at, wanted = selection.first, selection.end, selection.at, selection.wanted
    if at == read_view.revision:
        return _values(live_batches(read_view, first, end, reverse=reverse, wanted=wanted))
    if selection.changes is None:
        return rows_from_history(read_view, first, end, at, reverse=reverse)
    return rows_before_changes(read_view, first, end, at, selection.changes, reverse=reverse, wanted=wanted)


def _values(batches: Iterator[tuple[list[bytes], list[bytes]]]) -> Iterator[list[bytes]]:
    for _, values in batches:
        yield values


def _without_value(encoded: bytes) -> bytes:
    kv = KeyValue.FromString(encoded)
    kv.value = b""
    return kv.SerializeToString()
