"""Executes a Txn request: compares, choice of the branches, checks, operations.

    compares of all nested levels, on the state before -> path
    checks of the path's puts, then of its ranges      -> an error, and no change
    operations of the path in order                    -> responses

As in etcd (server/etcdserver/txn/txn.go).
"""

from collections.abc import Sequence
from dataclasses import dataclass

from raftkv.errors import CompactedError, FutureRevisionError, KeyNotFoundError, LeaseNotFoundError
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse
from raftkv.server.encoding.tags import tag
from raftkv.server.state.mvcc.layout import bounds
from raftkv.server.state.mvcc.read_view import live_batches
from raftkv.server.state.mvcc.response_data import Mark, ResponseData
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SlicedWork
from raftkv.server.state.mvcc.write_txn import LeaseExists, WriteTxn
from raftkv.server.storage.engine import Reader, Table

_EMPTY = KeyValue()
_RESPONSES = tag(TxnResponse, "responses")


@dataclass(frozen=True, slots=True)
class _Path:
    """The branch that a transaction takes."""

    succeeded: bool
    operations: list[object]
    """Their requests, and a _Path for a nested transaction. Protobuf would create the objects again for each pass."""


def run_txn(
    transaction: WriteTxn, request: TxnRequest, response: TxnResponse, data: ResponseData, lease_exists: LeaseExists
) -> SlicedWork[None]:
    """Stages the changes of the request. After a RequestError the transaction must not be committed."""
    path = yield from _choose_path(transaction, request)
    _check_puts(transaction, path, lease_exists)
    _check_ranges(transaction, path)
    yield from _execute(transaction, path, response, data)
    response.header.revision = transaction.revision


def simple_branch(request: TxnRequest, state: Reader) -> tuple[bool, Sequence[RequestOp]] | None:
    """For a transaction that may need no staging: whether the compares hold, and the operations to run. None: use `run_txn`.

    Clients of locks, elections and Kubernetes compare one key, then put or delete one. Bulk loads put many keys without a compare.
    """
    if request.compare and (len(request.success) > 1 or len(request.failure) > 1):
        return None
    succeeded, length = True, 0
    for compare in request.compare:
        if compare.range_end or length >= SLICE_BYTES:
            return None
        if succeeded:
            encoded = state.get(Table.LIVE, compare.key)
            succeeded = _holds_for_key(compare, encoded)
            length += len(encoded or b"")
    return succeeded, request.success if succeeded else request.failure


def _choose_path(transaction: WriteTxn, request: TxnRequest) -> SlicedWork[_Path]:
    succeeded = True
    for compare in request.compare:
        succeeded = yield from _holds(transaction, compare)
        if transaction.slice_exhausted:
            yield from transaction.pause()
        if not succeeded:
            break
    operations: list[object] = []
    for operation in request.success if succeeded else request.failure:
        kind = operation.WhichOneof("request")
        if kind == "request_txn":
            nested = yield from _choose_path(transaction, operation.request_txn)
            operations.append(nested)
        else:
            operations.append(None if kind is None else getattr(operation, kind))
    return _Path(succeeded, operations)


def _holds(transaction: WriteTxn, compare: Compare) -> SlicedWork[bool]:
    """Whether all keys of the compare satisfy it. A missing key compares as an empty KeyValue, except that a compare of its
    value is always false.
    """
    if not compare.range_end:
        found = transaction.get(compare.key)
        transaction.charge(1, len(found or b""))
        return _holds_for_key(compare, found)
    first, end = bounds(compare.key, compare.range_end)
    transaction.charge(1)
    if not transaction.count(first, end):
        return _holds_missing(compare)
    for _, values in live_batches(transaction, first, end, wanted=1):  # the first key often decides
        if not all(_holds_for(compare, KeyValue.FromString(encoded)) for encoded in values):
            return False
        if transaction.slice_exhausted:
            yield from transaction.pause()
    return True


def _holds_for_key(compare: Compare, encoded: bytes | None) -> bool:
    return _holds_missing(compare) if encoded is None else _holds_for(compare, KeyValue.FromString(encoded))


def _holds_missing(compare: Compare) -> bool:
    return compare.target != Compare.VALUE and _holds_for(compare, _EMPTY)


def _holds_for(compare: Compare, kv: KeyValue) -> bool:
    """As etcd's compareKV: an unknown target compares as equal, an unknown result is true."""
    order = _order(compare, kv)
    match compare.result:
        case Compare.EQUAL:
            return order == 0
        case Compare.NOT_EQUAL:
            return order != 0
        case Compare.GREATER:
            return order > 0
        case Compare.LESS:
            return order < 0
        case _:
            return True


def _order(compare: Compare, kv: KeyValue) -> int:
    """Positive if the key's value is greater. A target_union that does not match the target reads as zero or empty."""
    match compare.target:
        case Compare.VALUE:
            return (kv.value > compare.value) - (kv.value < compare.value)
        case Compare.VERSION:
            return kv.version - compare.version
        case Compare.CREATE:
            return kv.create_revision - compare.create_revision
        case Compare.MOD:
            return kv.mod_revision - compare.mod_revision
        case Compare.LEASE:
            return kv.lease - compare.lease
        case _:
            return 0


def _check_puts(transaction: WriteTxn, path: _Path, lease_exists: LeaseExists) -> None:
    for operation in path.operations:
        if isinstance(operation, PutRequest):
            _check_put(transaction, operation, lease_exists)
        elif isinstance(operation, _Path):
            _check_puts(transaction, operation, lease_exists)


def _check_put(transaction: WriteTxn, put: PutRequest, lease_exists: LeaseExists) -> None:
    if (put.ignore_value or put.ignore_lease) and put.key not in transaction.index:
        raise KeyNotFoundError
    if put.lease and not lease_exists(put.lease):
        raise LeaseNotFoundError


def _check_ranges(transaction: WriteTxn, path: _Path) -> None:
    for operation in path.operations:
        if isinstance(operation, RangeRequest):
            _check_range(transaction, operation)
        elif isinstance(operation, _Path):
            _check_ranges(transaction, operation)


def _check_range(transaction: WriteTxn, request: RangeRequest) -> None:
    """Stricter than a Range request: a negative revision is compacted, except -1 before the first compaction (as in etcd)."""
    if request.revision > transaction.base_revision:
        raise FutureRevisionError
    if request.revision and request.revision < transaction.compact_revision:
        raise CompactedError


def _execute(transaction: WriteTxn, path: _Path, response: TxnResponse, data: ResponseData) -> SlicedWork[None]:
    response.succeeded = path.succeeded
    for operation in path.operations:
        result = response.responses.add()
        mark = None if data.pieces is None else data.open()
        if isinstance(operation, PutRequest):
            transaction.put(operation, result.response_put, data)
        elif isinstance(operation, RangeRequest):
            yield from transaction.range(operation, result.response_range, data)
        elif isinstance(operation, DeleteRangeRequest):
            yield from transaction.delete_range(operation, result.response_delete_range, data)
        elif isinstance(operation, _Path):
            result.response_txn.header.SetInParent()
            yield from _execute(transaction, operation, result.response_txn, data)
        if mark is not None:
            _close(data, mark, result)
        transaction.charge(1)
        if transaction.slice_exhausted:
            yield from transaction.pause()


def _close(data: ResponseData, mark: Mark, result: ResponseOp) -> None:
    """Encodes the fields of an operation's response that are not among the pieces yet."""
    kind = result.WhichOneof("response")
    assert kind is not None, "an operation has no response"
    rest = getattr(result, kind)
    if kind == "response_txn":
        rest = TxnResponse(header=rest.header, succeeded=rest.succeeded)
    data.close(mark, rest, tag(ResponseOp, kind), _RESPONSES)
