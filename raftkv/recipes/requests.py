"""Builds the requests of the recipes."""

from collections.abc import Iterable

from raftkv.pb import kv, rpc

ALL_KEYS = b"\x00"
"""As the end of a range: no end. As the first key together with that end: all keys."""


def prefix_end(prefix: bytes) -> bytes:
    r"""The end of the range of all keys that start with `prefix`: ab -> ac, a\xff -> b, \xff -> ALL_KEYS."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else ALL_KEYS


def one(key: bytes, revision: int = 0) -> rpc.RangeRequest:
    """Reads one key."""
    return rpc.RangeRequest(key=key, revision=revision)


def under(prefix: bytes, *, limit: int = 0, keys_only: bool = False) -> rpc.RangeRequest:
    """Reads all keys under a prefix, in the order of the keys."""
    return rpc.RangeRequest(key=prefix, range_end=prefix_end(prefix), limit=limit, keys_only=keys_only)


def created_at(key: bytes, revision: int) -> rpc.Compare:
    """True if the key was created at `revision`; with 0: if it does not exist."""
    return rpc.Compare(key=key, result=rpc.Compare.EQUAL, target=rpc.Compare.CREATE, create_revision=revision)


def changed_at(key: bytes, revision: int) -> rpc.Compare:
    """True if the key was last changed at `revision`; with 0: if it does not exist."""
    return rpc.Compare(key=key, result=rpc.Compare.EQUAL, target=rpc.Compare.MOD, mod_revision=revision)


def has_value(key: bytes, value: bytes) -> rpc.Compare:
    """True if the key exists and has this value."""
    return rpc.Compare(key=key, result=rpc.Compare.EQUAL, target=rpc.Compare.VALUE, value=value)


def none_under(prefix: bytes) -> rpc.Compare:
    """True if there is no key under the prefix."""
    return rpc.Compare(
        key=prefix,
        range_end=prefix_end(prefix),
        result=rpc.Compare.EQUAL,
        target=rpc.Compare.CREATE,
        create_revision=0,
    )


def get(request: rpc.RangeRequest) -> rpc.RequestOp:
    """Turns a read into an operation of a transaction."""
    return rpc.RequestOp(request_range=request)


def put(key: bytes, value: bytes, lease: int = 0) -> rpc.RequestOp:
    """Sets a key."""
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, lease=lease))


def delete(key: bytes) -> rpc.RequestOp:
    """Deletes a key."""
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))


def txn(
    compare: Iterable[rpc.Compare], success: Iterable[rpc.RequestOp] = (), failure: Iterable[rpc.RequestOp] = ()
) -> rpc.TxnRequest:
    """Executes `success` if every comparison is true, else `failure`."""
    return rpc.TxnRequest(compare=compare, success=success, failure=failure)


def nested(request: rpc.TxnRequest) -> rpc.RequestOp:
    """Turns a transaction into an operation of another one."""
    return rpc.RequestOp(request_txn=request)


def found(response: rpc.TxnResponse, position: int) -> kv.KeyValue | None:
    """The first key that the read at `position` has returned."""
    kvs = response.responses[position].response_range.kvs
    return kvs[0] if kvs else None
