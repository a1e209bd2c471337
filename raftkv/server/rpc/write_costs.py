"""Limits for the stored data that one write makes every member handle, however small the request is.

They are checked against this member's state before the proposal, never when an entry is applied: members of all versions apply the same
log. So a member that lags may accept a write that another would refuse.
"""

from collections.abc import Iterator

from raftkv.errors import WriteTooCostlyError
from raftkv.pb.rpc import RangeRequest, TxnRequest
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.metadata import request_id
from raftkv.server.rpc.method import Call
from raftkv.server.state.mvcc import MvccStore
from raftkv.server.state.mvcc.layout import bounds

MAX_REWRITTEN_BYTES = 64 * 1024 * 1024
"""The stored values that a request keeps (`ignore_value`) or appends to. Every member holds the rows of an entry in memory."""

MAX_SEARCHED_KEYS = 5_000_000
"""The keys that a transaction compares, filters, sorts or reads at an old revision; twice the store's keys if that is more. No later
write is applied meanwhile, and so many take as long as a request may wait.
"""


def is_retry(replica: Replica, call: Call) -> bool:
    """Whether the request has been applied. It then gets its first response, even if it has made the values too large for a second time."""
    known = request_id(call.metadata)
    return known is not None and replica.machine.requests.find(known.client, known.sequence) is not None


def check_rewritten(size: int) -> None:
    """Raises WriteTooCostlyError if a request may not write so many stored bytes again."""
    if size > MAX_REWRITTEN_BYTES:
        raise WriteTooCostlyError


def check_txn_cost(request: TxnRequest, store: MvccStore) -> None:
    """Raises WriteTooCostlyError. All branches count together, so that this check itself reads no more than the limit."""
    kept: set[bytes] = set()
    rewritten = searched = 0
    for key, range_end in _costs(request):
        if range_end:
            first, end = bounds(key, range_end)
            searched += store.count(first, end)
            if searched > MAX_SEARCHED_KEYS and searched > 2 * store.key_count:
                raise WriteTooCostlyError
        elif key not in kept:
            kept.add(key)
            rewritten += store.value_bytes(key)
            check_rewritten(rewritten)


def _costs(request: TxnRequest) -> Iterator[tuple[bytes, bytes]]:
    """Key and end of each range that is searched, and each key that keeps its value, without an end."""
    for compare in request.compare:
        if compare.range_end:
            yield compare.key, compare.range_end
    for branch in (request.success, request.failure):
        for operation in branch:
            kind = operation.WhichOneof("request")
            if kind == "request_put":
                if operation.request_put.ignore_value:
                    yield operation.request_put.key, b""
            elif kind == "request_range":
                read = operation.request_range
                if read.range_end and _searches(read):
                    yield read.key, read.range_end
            elif kind == "request_txn":
                yield from _costs(operation.request_txn)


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
