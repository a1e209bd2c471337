"""Builds the messages of requests from the arguments of a call: keys, ranges, options and transactions.

    range(key)                    that key
    range(key, range_end)         [key, range_end)
    range(key, prefix=True)       every key that starts with `key`; all keys if it is empty
    range(key, from_key=True)     every key from `key` on

    await client.txn(
        compare=[Value("leader") == "node1", Version("job") > 0],
        success=[Put("job", "run"), Get("config/", prefix=True)],
        failure=[Get("leader")],
    )

A comparison is `==`, `!=`, `<` or `>`, because the API has no other. A comparison of a range or prefix is true if it is true for
every key in it.
"""

from collections.abc import Callable, Iterable
from functools import wraps
from typing import ClassVar, Literal

from raftkv.errors import ArgumentError
from raftkv.pb import rpc
from raftkv.recipes import arguments
from raftkv.recipes.arguments import LeaseId, lease_id, whole
from raftkv.recipes.requests import ALL_KEYS, prefix_end

Data = str | bytes
"""Keys and values. A str is encoded as UTF-8."""

Order = Literal["ascend", "descend", "asc", "desc"]
SortBy = Literal["key", "version", "create", "mod", "value"]

_ORDERS = {
    None: rpc.RangeRequest.NONE,
    "ascend": rpc.RangeRequest.ASCEND,
    "descend": rpc.RangeRequest.DESCEND,
    "asc": rpc.RangeRequest.ASCEND,
    "desc": rpc.RangeRequest.DESCEND,
}
_TARGETS = {
    None: rpc.RangeRequest.KEY,
    "key": rpc.RangeRequest.KEY,
    "version": rpc.RangeRequest.VERSION,
    "create": rpc.RangeRequest.CREATE,
    "mod": rpc.RangeRequest.MOD,
    "value": rpc.RangeRequest.VALUE,
}


def as_bytes(data: Data) -> bytes:
    """The bytes of a key or value. Raises ArgumentError for other types, such as numbers."""
    return arguments.data(data, "a key or value")


def key_range(key: Data, range_end: Data | None = None, *, prefix: bool = False, from_key: bool = False) -> tuple[bytes, bytes]:
    """The first key and the end of a range, as in the API: an empty end means a single key. Raises ArgumentError."""
    if (range_end is not None) + prefix + from_key > 1:
        raise ArgumentError("give only one of range_end, prefix and from_key")
    first = as_bytes(key)
    if prefix:
        return first or ALL_KEYS, prefix_end(first)
    if from_key:
        return first or ALL_KEYS, ALL_KEYS
    return first, b"" if range_end is None else as_bytes(range_end)


def describe_range(first: bytes, end: bytes) -> str:
    """A range as messages and reprs show it: 'job/7', 'job/'..., 'a'..'b'."""
    if not end:
        return _shown(first)
    if end == (ALL_KEYS if first == ALL_KEYS else prefix_end(first)):
        return f"{_shown(first.removeprefix(ALL_KEYS))}..."
    return f"{_shown(first)}..{'' if end == ALL_KEYS else _shown(end)}"


def _shown(key: bytes) -> str:
    try:
        return repr(key.decode())
    except UnicodeDecodeError:
        return repr(key)


def range_request(
    key: Data,
    range_end: Data | None = None,
    *,
    prefix: bool = False,
    from_key: bool = False,
    limit: int = 0,
    revision: int = 0,
    order: Order | None = None,
    sort_by: SortBy | None = None,
    serializable: bool = False,
    keys_only: bool = False,
    count_only: bool = False,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
) -> rpc.RangeRequest:
    """Builds a read. `sort_by` without `order` means ascending, because etcd would apply `limit` before it sorts."""
    if order not in _ORDERS or sort_by not in _TARGETS:
        raise ArgumentError(f"order must be one of {[*_ORDERS]}, and sort_by one of {[*_TARGETS]}")
    if sort_by is not None and order is None:
        order = "ascend"
    first, end = key_range(key, range_end, prefix=prefix, from_key=from_key)
    return rpc.RangeRequest(
        key=first,
        range_end=end,
        limit=whole("limit", limit),
        revision=whole("revision", revision),
        sort_order=_ORDERS[order],
        sort_target=_TARGETS[sort_by],
        serializable=serializable,
        keys_only=keys_only,
        count_only=count_only,
        min_mod_revision=whole("min_mod_revision", min_mod_revision),
        max_mod_revision=whole("max_mod_revision", max_mod_revision),
        min_create_revision=whole("min_create_revision", min_create_revision),
        max_create_revision=whole("max_create_revision", max_create_revision),
    )


def put_request(
    key: Data,
    value: Data = b"",
    *,
    lease: LeaseId = 0,
    prev_kv: bool = False,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> rpc.PutRequest:
    """Builds a put."""
    return rpc.PutRequest(
        key=as_bytes(key),
        value=as_bytes(value),
        lease=lease_id(lease),
        prev_kv=prev_kv,
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )


def delete_request(
    key: Data,
    range_end: Data | None = None,
    *,
    prefix: bool = False,
    from_key: bool = False,
    prev_kv: bool = False,
) -> rpc.DeleteRangeRequest:
    """Builds a delete."""
    first, end = key_range(key, range_end, prefix=prefix, from_key=from_key)
    return rpc.DeleteRangeRequest(key=first, range_end=end, prev_kv=prev_kv)


def watch_request(
    key: Data,
    range_end: Data | None = None,
    *,
    prefix: bool = False,
    from_key: bool = False,
    start_revision: int = 0,
    prev_kv: bool = False,
    puts: bool = True,
    deletes: bool = True,
    progress_notify: bool = False,
) -> rpc.WatchCreateRequest:
    """Builds a watch. Raises ArgumentError, also for a negative revision, which etcd would report as compacted."""
    first, end = key_range(key, range_end, prefix=prefix, from_key=from_key)
    filters = []
    if not puts:
        filters.append(rpc.WatchCreateRequest.NOPUT)
    if not deletes:
        filters.append(rpc.WatchCreateRequest.NODELETE)
    return rpc.WatchCreateRequest(
        key=first,
        range_end=end,
        start_revision=whole("start_revision", start_revision),
        prev_kv=prev_kv,
        filters=filters,
        progress_notify=progress_notify,
    )


# --- transactions


class _Comparison:
    """An attribute of a key. Each comparison operator returns the message of the API."""

    __hash__ = None  # type: ignore[assignment]  # an object whose == does not return a bool must not be a dict key
    _target: ClassVar[rpc.Compare.CompareTarget]
    _field: ClassVar[str]

    def __init__(self, key: Data, range_end: Data | None = None, *, prefix: bool = False, from_key: bool = False) -> None:
        self._key, self._range_end = key_range(key, range_end, prefix=prefix, from_key=from_key)

    def __eq__(self, value: object) -> rpc.Compare:  # type: ignore[override]  # the purpose of the class
        return self._compare(rpc.Compare.EQUAL, value)

    def __ne__(self, value: object) -> rpc.Compare:  # type: ignore[override]  # the purpose of the class
        return self._compare(rpc.Compare.NOT_EQUAL, value)

    def __lt__(self, value: object) -> rpc.Compare:
        return self._compare(rpc.Compare.LESS, value)

    def __gt__(self, value: object) -> rpc.Compare:
        return self._compare(rpc.Compare.GREATER, value)

    def _compare(self, result: rpc.Compare.CompareResult, value: object) -> rpc.Compare:
        compare = rpc.Compare(key=self._key, range_end=self._range_end, target=self._target, result=result)
        setattr(compare, self._field, self._checked(value))
        return compare

    def _checked(self, value: object) -> int | bytes:
        if not isinstance(value, int):
            raise ArgumentError(f"{type(self).__name__} compares to an int, not {type(value).__name__}")
        return value


class Value(_Comparison):
    """The value of a key. If the key does not exist, every comparison is false, even `!=`."""

    _target = rpc.Compare.VALUE
    _field = "value"

    def _checked(self, value: object) -> bytes:
        if not isinstance(value, str | bytes):
            raise ArgumentError(f"Value compares to str or bytes, not {type(value).__name__}")
        return as_bytes(value)


class Version(_Comparison):
    """The number of puts since the key was created; 0: the key does not exist."""

    _target = rpc.Compare.VERSION
    _field = "version"


class CreateRevision(_Comparison):
    """The revision that created the key; 0: the key does not exist."""

    _target = rpc.Compare.CREATE
    _field = "create_revision"


class ModRevision(_Comparison):
    """The revision of the last put; 0: the key does not exist."""

    _target = rpc.Compare.MOD
    _field = "mod_revision"


class Lease(_Comparison):
    """The id of the key's lease; 0: the key has none, or does not exist. Compares to a lease object as well."""

    _target = rpc.Compare.LEASE
    _field = "lease"

    def _checked(self, value: object) -> int:
        return lease_id(value)  # type: ignore[arg-type]  # it rejects other types


def txn_request(
    compare: Iterable[rpc.Compare] = (), success: Iterable[rpc.RequestOp] = (), failure: Iterable[rpc.RequestOp] = ()
) -> rpc.TxnRequest:
    """Builds a transaction: `success` if every comparison is true, else `failure`."""
    return rpc.TxnRequest(compare=compare, success=success, failure=failure)


def is_read(request: rpc.TxnRequest) -> bool:
    """Whether neither branch of a transaction changes anything."""
    return all(_is_read_operation(operation) for branch in (request.success, request.failure) for operation in branch)


def _is_read_operation(operation: rpc.RequestOp) -> bool:
    kind = operation.WhichOneof("request")
    return kind == "request_range" or (kind == "request_txn" and is_read(operation.request_txn))


def _operation[**P](field: str, build: Callable[P, object]) -> Callable[P, rpc.RequestOp]:
    """Turns the builder of a request into the builder of a transaction's operation."""

    @wraps(build)
    def operation(*args: P.args, **options: P.kwargs) -> rpc.RequestOp:
        return rpc.RequestOp(**{field: build(*args, **options)})  # type: ignore[arg-type]  # the field's name is a variable

    return operation


Put = _operation("request_put", put_request)
Get = _operation("request_range", range_request)
Delete = _operation("request_delete_range", delete_request)
Txn = _operation("request_txn", txn_request)
