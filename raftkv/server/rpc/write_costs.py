"""Limits for the stored data that one write makes every member handle, however small the request is.

They are checked against this member's state before the proposal, never when an entry is applied: members of all versions apply the same
log. So a member that lags may accept a write that another would refuse.

The index counts the live keys of a search at once, but has neither sizes nor earlier versions. If those could exceed the limit, this member
first runs each different search once, as a read that delays no write.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator

from raftkv.errors import WriteTooCostlyError
from raftkv.pb.rpc import Compare, PutRequest, RangeRequest, TxnRequest
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.metadata import request_id
from raftkv.server.rpc.method import Call
from raftkv.server.state.mvcc import MvccStore
from raftkv.server.state.mvcc.checks import MAX_VALUE_BYTES
from raftkv.server.state.mvcc.layout import VERSION_OVERHEAD, bounds
from raftkv.server.state.mvcc.sliced_work import SlicedWork

MAX_REWRITTEN_BYTES = 64 * 1024 * 1024
"""The stored values that a request keeps (`ignore_value`) or appends to. Every member holds the rows of an entry in memory."""

MAX_SEARCHED_KEYS = 5_000_000
"""The keys that a transaction compares, filters, sorts or reads at an old revision; twice the store's keys if that is more. No later
write is applied meanwhile, and so many take as long as a request may wait.
"""
BYTES_PER_KEY = 2048
"""Reading so many bytes counts as one more key."""
FREE_SEARCHES = 2
"""A write may search a store of any size so many times."""

Search = Compare | RangeRequest


def is_retry(replica: Replica, call: Call) -> bool:
    """Whether the request has been applied. It then gets its first response, even if it has made the values too large for a second time."""
    known = request_id(call.metadata)
    return known is not None and replica.machine.requests.find(known.client, known.sequence) is not None


def check_rewritten(size: int) -> None:
    """Raises WriteTooCostlyError if a request may not write so many stored bytes again."""
    if size > MAX_REWRITTEN_BYTES:
        raise WriteTooCostlyError


def check_txn_cost(request: TxnRequest, store: MvccStore) -> list[Search]:
    """Raises WriteTooCostlyError. All branches count together, so that this check itself reads no more than the limit.

    Returns the searches that `measure_searches` must still check, usually none.
    """
    puts: list[PutRequest] = []
    searches: list[Search] = []
    for part in _parts(request):
        if isinstance(part, PutRequest):
            puts.append(part)
        else:
            searches.append(part)
    rewritten = 0
    for key in dict.fromkeys(put.key for put in puts if put.ignore_value):
        rewritten += store.value_bytes(key)
        check_rewritten(rewritten)
    if len(searches) <= FREE_SEARCHES:
        return []
    _check_live_keys(searches, sorted({put.key for put in puts}), store)
    return searches if sum(_max_uncounted(search, store) for search in searches) > MAX_SEARCHED_KEYS else []


def measure_searches(searches: list[Search], store: MvccStore) -> SlicedWork[None]:
    """Raises WriteTooCostlyError if the searches read too much."""
    repeats: Counter[bytes] = Counter()
    for search in searches:
        read = RangeRequest(key=search.key, range_end=search.range_end) if isinstance(search, Compare) else search
        repeats[read.SerializeToString()] += 1
        yield
    left = max(MAX_SEARCHED_KEYS, FREE_SEARCHES * (store.key_count + store.size_in_use // BYTES_PER_KEY))
    for encoded, count in repeats.items():
        read = RangeRequest.FromString(encoded)
        if read.revision > 0:  # only the log decides whether it can be read
            read.revision = min(max(read.revision, store.compact_revision), store.revision)
        rows, size = yield from store.range_cost(read)
        left -= count * (rows + size // BYTES_PER_KEY)
        if left < 0:
            raise WriteTooCostlyError
        yield


def _check_live_keys(searches: list[Search], put_keys: list[bytes], store: MvccStore) -> None:
    """`put_keys`: sorted. Reads see them, compares do not."""
    left = max(MAX_SEARCHED_KEYS, FREE_SEARCHES * store.key_count)
    for search in searches:
        if search.range_end and (isinstance(search, Compare) or _searches(search)):
            first, end = bounds(search.key, search.range_end)
            left -= store.count(first, end)
            if isinstance(search, RangeRequest):
                low = bisect_left(put_keys, first)
                left -= (len(put_keys) if end is None else bisect_left(put_keys, end, low)) - low
            if left < 0:
                raise WriteTooCostlyError


def _max_uncounted(search: Search, store: MvccStore) -> int:
    """The most that sizes and earlier versions can add to a search, in keys."""
    if not search.range_end:
        return min(store.size_in_use, MAX_VALUE_BYTES) // BYTES_PER_KEY
    is_old = isinstance(search, RangeRequest) and search.revision > 0
    return store.size_in_use // (VERSION_OVERHEAD if is_old else BYTES_PER_KEY)


def _parts(request: TxnRequest) -> Iterator[PutRequest | Search]:
    """The puts and compares of all branches, and the ranges that may read more than they return."""
    yield from request.compare
    for branch in (request.success, request.failure):
        for operation in branch:
            kind = operation.WhichOneof("request")
            if kind == "request_put":
                yield operation.request_put
            elif kind == "request_range":
                read = operation.request_range
                if read.keys_only or (read.count_only and not read.range_end) or _searches(read):
                    yield read
            elif kind == "request_txn":
                yield from _parts(operation.request_txn)


def _searches(read: RangeRequest) -> bool:
    """Whether a range may read keys that it does not return. The limit of the response bounds the others."""
    return bool(
        read.sort_target
        or read.revision > 0
        or read.min_mod_revision
        or read.max_mod_revision
        or read.min_create_revision
        or read.max_create_revision
    )
