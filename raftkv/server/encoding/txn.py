"""Decodes plain transactions, and encodes their responses, without protobuf: every node applies every one that writes.

A plain transaction either has one compare of a number of one key, then at most one operation of one key, as Kubernetes, locks and
elections send it. Or it puts different keys without a compare, as bulk loads do.

Fields are expected in the order of their numbers, as protobuf writes them. Everything else is left to protobuf's parser.

    TxnRequest    compare, [success], [failure]
                  success ...                               (only puts, without a lease)
    Compare       [result], [target], key, and one of version, create_revision, mod_revision
    RequestOp     request_put, request_delete_range or request_range, with a key and nothing else but
                  value and lease in a put, and serializable in a range

    TxnResponse   header, [succeeded], responses ...        (the header in a ResponseOp has only the revision)
"""

from typing import Final

from raftkv._net.wire import read_varint, varint
from raftkv.pb import rpc
from raftkv.pb.rpc import Compare
from raftkv.server.encoding.kv import SERIALIZABLE, PlainPut, plain_get_response
from raftkv.server.encoding.tags import ONE, TRUE, tag, tag_byte

PUT: Final = tag_byte(rpc.RequestOp, "request_put")
DELETE: Final = tag_byte(rpc.RequestOp, "request_delete_range")
GET: Final = tag_byte(rpc.RequestOp, "request_range")
"""The kinds of operations: their tags in RequestOp."""

_COMPARE: Final = tag_byte(rpc.TxnRequest, "compare")
_SUCCESS: Final = tag_byte(rpc.TxnRequest, "success")
_FAILURE: Final = tag_byte(rpc.TxnRequest, "failure")
_RESULT: Final = tag_byte(Compare, "result")
_TARGET: Final = tag_byte(Compare, "target")
_COMPARED_KEY: Final = tag_byte(Compare, "key")
_NUMBERS: Final = (tag_byte(Compare, "version"), tag_byte(Compare, "create_revision"), tag_byte(Compare, "mod_revision"))
"""The tags of the numbers in Compare, by the value of `target`."""
_KEY: Final = tag_byte(rpc.PutRequest, "key")
"""The same in all three operations, as _HEADER is in their responses."""
_VALUE: Final = tag_byte(rpc.PutRequest, "value")
_LEASE: Final = tag_byte(rpc.PutRequest, "lease")

_SUCCEEDED: Final = tag(rpc.TxnResponse, "succeeded") + TRUE
_RESPONSES: Final = tag(rpc.TxnResponse, "responses")
_RESPONSE_PUT: Final = tag(rpc.ResponseOp, "response_put")
_RESPONSE_DELETE_RANGE: Final = tag(rpc.ResponseOp, "response_delete_range")
_RESPONSE_RANGE: Final = tag(rpc.ResponseOp, "response_range")
_HEADER: Final = tag(rpc.PutResponse, "header")
_REVISION: Final = tag(rpc.ResponseHeader, "revision")
_DELETED_ONE: Final = tag(rpc.DeleteRangeResponse, "deleted") + ONE

_SIGN: Final = 1 << 63
_EQUAL: Final = int(Compare.EQUAL)
_GREATER: Final = int(Compare.GREATER)
_LESS: Final = int(Compare.LESS)
_NOT_EQUAL: Final = int(Compare.NOT_EQUAL)


class PlainOperation:
    """The operation of a branch."""

    __slots__ = ("key", "kind", "lease", "value")

    def __init__(self, kind: int, key: bytes, value: bytes, lease: int) -> None:
        self.kind = kind
        self.key = key
        self.value = value
        """Of a put, as `lease`."""
        self.lease = lease


class PlainTxn:
    """A transaction that compares one number of a key."""

    __slots__ = ("failure", "key", "number", "result", "success", "target")

    def __init__(self, key: bytes, target: int, result: int, number: int) -> None:
        self.key = key
        self.target = target
        """Compare.VERSION, CREATE or MOD."""
        self.result = result
        self.number = number
        self.success: PlainOperation | None = None
        self.failure: PlainOperation | None = None

    def holds(self, current: int) -> bool:
        """Whether the compare is true if the compared number is `current`."""
        if self.result == _EQUAL:
            return current == self.number
        if self.result == _GREATER:
            return current > self.number
        if self.result == _LESS:
            return current < self.number
        return current != self.number


def read_plain_txn(data: bytes, at: int) -> PlainTxn | list[PlainPut] | None:
    """Decodes the TxnRequest that fills `data` from `at` on: its keys and values if it only puts. None if it is not plain, malformed, or
    writes nothing.
    """
    try:
        return _read_puts(data, at) if data[at] == _SUCCESS else _read_txn(data, at)
    except IndexError:
        return None


def _read_puts(data: bytes, at: int) -> list[PlainPut] | None:
    puts: dict[bytes, bytes] = {}
    size, count = len(data), 0
    while at < size:
        if data[at] != _SUCCESS:
            return None
        length, at = read_varint(data, at + 1)
        end = at + length
        operation = _read_operation(data, at, end) if end <= size else None
        if operation is None or operation.kind != PUT or operation.lease:
            return None
        puts[operation.key] = operation.value
        count += 1
        at = end
    return list(puts.items()) if len(puts) == count else None


def _read_txn(data: bytes, at: int) -> PlainTxn | None:
    if data[at] != _COMPARE:
        return None
    length, at = read_varint(data, at + 1)
    end = at + length
    txn = _read_compare(data, at, end)
    if txn is None:
        return None
    size, writes = len(data), False
    for branch in (_SUCCESS, _FAILURE):
        if end == size or data[end] != branch:
            continue
        length, at = read_varint(data, end + 1)
        end = at + length
        operation = _read_operation(data, at, end) if end <= size else None
        if operation is None:
            return None
        writes = writes or operation.kind != GET
        if branch == _SUCCESS:
            txn.success = operation
        else:
            txn.failure = operation
    return txn if writes and end == size else None


def _read_compare(data: bytes, at: int, end: int) -> PlainTxn | None:
    result = target = 0
    if data[at] == _RESULT:
        result, at = read_varint(data, at + 1)
    if data[at] == _TARGET:
        target, at = read_varint(data, at + 1)
    if result > _NOT_EQUAL or target >= len(_NUMBERS) or data[at] != _COMPARED_KEY:
        return None
    length, at = read_varint(data, at + 1)
    key = data[at : at + length]
    at += length
    if not key or data[at] != _NUMBERS[target]:
        return None
    number, at = read_varint(data, at + 1)
    if number >= _SIGN:  # a negative one
        number -= 2 * _SIGN
    return PlainTxn(key, target, result, number) if at == end and number < _SIGN else None


def _read_operation(data: bytes, at: int, end: int) -> PlainOperation | None:
    kind = data[at]
    length, at = read_varint(data, at + 1)
    if at + length != end or data[at] != _KEY or kind not in (PUT, DELETE, GET):  # a set would be built at each call
        return None
    length, at = read_varint(data, at + 1)
    key = data[at : at + length]
    at += length
    value, lease = b"", 0
    if kind == PUT:
        if at < end and data[at] == _VALUE:
            length, at = read_varint(data, at + 1)
            value = data[at : at + length]
            at += length
        if at < end and data[at] == _LEASE:
            lease, at = read_varint(data, at + 1)
    elif kind == GET and data[at:end] == SERIALIZABLE:
        at = end
    return PlainOperation(kind, key, value, lease) if key and at == end and lease < _SIGN else None


def plain_txn_fields(revision: int, operation: PlainOperation | None, found: bytes | None, *, succeeded: bool) -> bytes:
    """The fields after the header in the response of a plain transaction that ran `operation`. `found`: the KeyValue that the key
    had before.
    """
    taken = _SUCCEEDED if succeeded else b""
    if operation is None:
        return taken
    encoded = varint(revision)
    result = b"%b%b%b%b" % (_HEADER, varint(1 + len(encoded)), _REVISION, encoded)
    kind = _RESPONSE_PUT
    if operation.kind == GET:
        kind, result = _RESPONSE_RANGE, result + plain_get_response(found)
    elif operation.kind == DELETE:
        kind, result = _RESPONSE_DELETE_RANGE, result if found is None else result + _DELETED_ONE
    inner = b"%b%b%b" % (kind, varint(len(result)), result)
    return b"%b%b%b%b" % (taken, _RESPONSES, varint(len(inner)), inner)


def plain_puts_fields(revision: int, count: int) -> bytes:
    """The same for a transaction of so many puts."""
    encoded = varint(revision)
    size = len(encoded)
    header = b"%b%b%b%b" % (_HEADER, varint(size + 1), _REVISION, encoded)
    one = b"%b%b%b%b%b" % (_RESPONSES, varint(size + 5), _RESPONSE_PUT, varint(size + 3), header)
    return _SUCCEEDED + one * count
