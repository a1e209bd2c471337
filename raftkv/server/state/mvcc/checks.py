"""Validates requests before they are proposed. The rules need no state; they and their order are etcd's
(server/etcdserver/api/v3rpc/key.go).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence

from raftkv.errors import (
    DuplicateKeyError,
    EmptyKeyError,
    InvalidSortOptionError,
    KeyNotFoundError,
    LeaseProvidedError,
    RequestTooLargeError,
    TooManyOperationsError,
    UnimplementedError,
    ValueProvidedError,
)
from raftkv.pb.rpc import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

MAX_TXN_OPS = 128
"""etcd's default of --max-txn-ops."""

MAX_TXN_DEPTH = 32
"""The maximum nesting of transactions. Protobuf's parser accepts 100 nested messages. Each transaction takes two levels, and
the log entry adds another: what is proposed must be readable there.
"""

MAX_VALUE_BYTES = 32 * 1024 * 1024
"""The largest value of a key, however it is written: half of the largest frame between members, so a row always fits into a
snapshot.

It is checked before a request is proposed, never when it is applied: members of earlier versions do not know this limit and
must get the same state. Larger values that an earlier version has stored stay as they are.
"""

_SORT_ORDERS = range(RangeRequest.NONE, RangeRequest.DESCEND + 1)
_SORT_TARGETS = range(RangeRequest.KEY, RangeRequest.VALUE + 1)


def check_range(request: RangeRequest) -> None:
    """Raises EmptyKeyError or InvalidSortOptionError."""
    if not request.key:
        raise EmptyKeyError
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise InvalidSortOptionError


def check_range_stream(request: RangeRequest) -> None:
    """As `check_range`. Also rejects options for which the whole range must be read before the first key can be sent."""
    check_range(request)
    if request.sort_order == RangeRequest.DESCEND or (request.sort_order and request.sort_target != RangeRequest.KEY):
        raise UnimplementedError("RangeStream does not support custom sort orders")
    if request.min_mod_revision or request.max_mod_revision or request.min_create_revision or request.max_create_revision:
        raise UnimplementedError("RangeStream does not support revision filters")


def check_put(request: PutRequest) -> None:
    """Rejects an empty key, a value that is too large, and a value or lease together with the option to ignore it."""
    if not request.key:
        raise EmptyKeyError
    if len(request.value) > MAX_VALUE_BYTES:
        raise RequestTooLargeError
    if request.ignore_value and request.value:
        raise ValueProvidedError
    if request.ignore_lease and request.lease:
        raise LeaseProvidedError


def check_delete_range(request: DeleteRangeRequest) -> None:
    """Raises EmptyKeyError."""
    if not request.key:
        raise EmptyKeyError


def check_compaction(_request: CompactionRequest) -> None:
    """Accepts every request: only the state knows which revisions can be compacted."""


def check_txn(request: TxnRequest, max_operations: int = MAX_TXN_OPS) -> None:
    """Rejects a transaction with too many operations, with an invalid operation, or with two changes of the same key.

    etcd limits the operations of each level only. Here all levels together have a limit, too: the square of `max_operations`,
    but at least both branches of one level. Finding duplicate keys among the 200,000 operations that fit into a request would
    take seconds.
    """
    only_success = not request.compare and not request.failure and len(request.success) <= max_operations
    if only_success and request.ByteSize() <= MAX_VALUE_BYTES and plain_puts(request.success) is not None:
        return
    if _check_operations(request, max_operations, MAX_TXN_DEPTH) > max_operations * max(2, max_operations):
        raise TooManyOperationsError
    for branch in (request.success, request.failure):
        if len(branch) > 1 or (branch and branch[0].HasField("request_txn")):  # a single operation has no conflicts
            _changed_keys(branch)


def is_read_only(request: TxnRequest) -> bool:
    """Whether a transaction has only ranges, on all its levels, so that it needs no log entry."""
    for branch in (request.success, request.failure):
        for operation in branch:
            if operation.HasField("request_range"):
                continue
            if not operation.HasField("request_txn") or not is_read_only(operation.request_txn):
                return False
    return True


def is_serializable(request: TxnRequest) -> bool:
    """Whether a read-only transaction may be answered from local state: all its ranges are serializable.

    A transaction that only compares is linearizable here. etcd answers it from local state. One with a nested transaction is
    linearizable in both.
    """
    operations = [*request.success, *request.failure]
    return bool(operations) and all(operation.request_range.serializable for operation in operations)


def contains_put(request: TxnRequest) -> bool:
    """Whether either branch of a transaction contains a put, so that the alarm NOSPACE stops it."""
    for branch in (request.success, request.failure):
        for operation in branch:
            if operation.HasField("request_put"):
                return True
            if operation.HasField("request_txn") and contains_put(operation.request_txn):
                return True
    return False


def leases_of(request: TxnRequest) -> Iterator[int]:
    """The leases of the puts in all branches of a transaction."""
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_put"):
            yield operation.request_put.lease
        elif operation.HasField("request_txn"):
            yield from leases_of(operation.request_txn)


def plain_puts(operations: Sequence[RequestOp]) -> list[tuple[bytes, bytes]] | None:
    """The keys and values of the operations, if all are puts of different keys without options."""
    puts: dict[bytes, bytes] = {}
    for operation in operations:
        put = operation.request_put
        key = put.key
        if not key or put.lease or put.prev_kv or put.ignore_value or put.ignore_lease:  # another operation has no key here
            return None
        puts[key] = put.value
    return list(puts.items()) if len(puts) == len(operations) else None


def _check_operations(request: TxnRequest, max_operations: int, max_depth: int) -> int:
    """Checks the operations of one level and of the transactions nested in it, which share the limit. Returns the number of
    all.
    """
    operations = max(len(request.compare), len(request.success), len(request.failure))
    if operations > max_operations or not max_depth:
        raise TooManyOperationsError
    for compare in request.compare:
        if not compare.key:
            raise EmptyKeyError
    left = max_operations - operations
    total = 0
    for branch in (request.success, request.failure):
        for operation in branch:
            total += 1
            kind = operation.WhichOneof("request")
            if kind == "request_put":
                check_put(operation.request_put)
            elif kind == "request_range":
                check_range(operation.request_range)
            elif kind == "request_delete_range":
                check_delete_range(operation.request_delete_range)
            elif kind == "request_txn":
                total += _check_operations(operation.request_txn, left, max_depth - 1)
            else:
                raise KeyNotFoundError
    return total


class _DeletedRanges:
    """The union of deleted ranges. As in etcd, one without an end (a range_end of one zero byte) does not conflict with puts."""

    def __init__(self) -> None:
        self.bounds: list[bytes] = []
        """First keys and ends alternate, in ascending order."""

    def add(self, first: bytes, end: bytes) -> None:
        if first < end:
            low, high = bisect_left(self.bounds, first), bisect_right(self.bounds, end)
            self.bounds[low:high] = ([] if low % 2 else [first]) + ([] if high % 2 else [end])

    def take(self, other: _DeletedRanges) -> None:
        """Adds the ranges of `other`, which must not be used again. The smaller of the two determines the cost."""
        added = other.bounds
        if len(added) > len(self.bounds):
            added, self.bounds = self.bounds, added
        for at in range(0, len(added), 2):
            self.add(added[at], added[at + 1])

    def contains_any(self, keys: set[bytes]) -> bool:
        return bool(self.bounds) and any(bisect_right(self.bounds, key) % 2 for key in keys)


def _changed_keys(operations: Sequence[RequestOp]) -> tuple[set[bytes], _DeletedRanges]:
    """Returns the keys that a branch puts and the ranges that it deletes, with its nested transactions. Raises
    DuplicateKeyError if two changes conflict.

    A put conflicts with another put of the key, with a deletion on its own level or on a level above, and with a deletion in a
    transaction nested before it or below it. The two branches of a nested transaction may put the same key, because only one of
    them runs.
    """
    deletes = _DeletedRanges()
    for operation in operations:
        if operation.HasField("request_delete_range"):
            request = operation.request_delete_range
            deletes.add(request.key, request.range_end or request.key + b"\0")
    puts: set[bytes] = set()
    for operation in operations:
        if operation.HasField("request_txn"):
            then_puts, then_deletes = _changed_keys(operation.request_txn.success)
            else_puts, else_deletes = _changed_keys(operation.request_txn.failure)
            _check_conflicts(then_puts, puts, deletes)
            _check_conflicts(else_puts, puts, deletes)
            puts |= then_puts | else_puts
            deletes.take(then_deletes)
            deletes.take(else_deletes)
    own = [operation.request_put.key for operation in operations if operation.HasField("request_put")]
    own_puts = set(own)
    if len(own_puts) < len(own):
        raise DuplicateKeyError
    _check_conflicts(own_puts, puts, deletes)
    return puts | own_puts, deletes


def _check_conflicts(new: set[bytes], puts: set[bytes], deletes: _DeletedRanges) -> None:
    if not new.isdisjoint(puts) or deletes.contains_any(new):
        raise DuplicateKeyError
