"""Normalizes the order of rows with equal sort keys in a sorted range.

etcd sorts with Go's sort.Sort, which is not stable and differs between Go releases, and applies the limit afterwards. So rows with the same
sort key may have any order, and if the limit cuts such a group, any of its rows may be returned. This module sorts each group by key. Of a
group that was cut, it keeps only the sort keys and the number of rows.
"""

from itertools import groupby
from operator import attrgetter

from google.protobuf.message import Message

from raftkv.pb import rpc
from raftkv.pb.kv import KeyValue

_SORTED_BY: dict[int, str] = {
    rpc.RangeRequest.VERSION: "version",
    rpc.RangeRequest.CREATE: "create_revision",
    rpc.RangeRequest.MOD: "mod_revision",
    rpc.RangeRequest.VALUE: "value",
}


def normalize_ties(request: Message, response: Message) -> None:
    """Normalizes each range in `response`, which must be the response to `request`."""
    if isinstance(request, rpc.RangeRequest) and isinstance(response, rpc.RangeResponse):
        _normalize_range(request, response)
    elif isinstance(request, rpc.TxnRequest) and isinstance(response, rpc.TxnResponse):
        operations = request.success if response.succeeded else request.failure
        for operation, operation_response in zip(operations, response.responses, strict=False):
            _normalize_operation(operation, operation_response)


def _normalize_operation(operation: rpc.RequestOp, operation_response: rpc.ResponseOp) -> None:
    if operation.HasField("request_range"):
        _normalize_range(operation.request_range, operation_response.response_range)
    elif operation.HasField("request_txn"):
        normalize_ties(operation.request_txn, operation_response.response_txn)


def _normalize_range(request: rpc.RangeRequest, response: rpc.RangeResponse) -> None:
    name = _SORTED_BY.get(request.sort_target)
    if name is None:
        return
    if name == "value" and request.keys_only:
        groups = [list(response.kvs)]  # the response lacks the values that determine the order
    else:
        groups = [list(group) for _, group in groupby(response.kvs, attrgetter(name))]
    normalized = [sorted(group, key=attrgetter("key")) for group in groups]
    if response.more and normalized:
        normalized[-1] = [KeyValue(**{name: getattr(row, name)}) for row in normalized[-1]]
    response.ClearField("kvs")
    response.kvs.extend(row for group in normalized for row in group)
