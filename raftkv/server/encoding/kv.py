"""Decodes and encodes plain puts (a key, a value and perhaps a lease) and plain gets (a key) without protobuf: most requests are of
these kinds, and every node applies every write.

The result is byte for byte what protobuf writes: fields in the order of their numbers, zero values omitted.

    PutRequest     key, value, [lease]                      and no other field
    KeyValue       key, create_revision, mod_revision, version, value, lease

    RangeRequest   key, [serializable]
    RangeResponse  header, kvs, count; only the header if the key does not exist
"""

from typing import Final

from raftkv._net.wire import read_varint, varint
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import Compare, PutRequest, RangeRequest, RangeResponse
from raftkv.server.encoding.tags import ONE, TRUE, tag, tag_byte

_PUT_KEY: Final = tag_byte(PutRequest, "key")
_PUT_VALUE: Final = tag_byte(PutRequest, "value")
_PUT_LEASE: Final = tag_byte(PutRequest, "lease")
_RANGE_KEY: Final = tag(RangeRequest, "key")
SERIALIZABLE: Final = tag(RangeRequest, "serializable") + TRUE
_KVS: Final = tag(RangeResponse, "kvs")
_COUNT_ONE: Final = tag(RangeResponse, "count") + ONE

_KEY: Final = tag(KeyValue, "key")
_CREATE_REVISION: Final = tag(KeyValue, "create_revision")
_MOD_REVISION: Final = tag(KeyValue, "mod_revision")
_VERSION: Final = tag(KeyValue, "version")
_VALUE: Final = tag(KeyValue, "value")
_LEASE: Final = tag(KeyValue, "lease")

_CONTINUES = 0x80
_SIGN: Final = 1 << 63
_CREATE, _MOD = int(Compare.CREATE), int(Compare.MOD)

PlainPut = tuple[bytes, bytes]
"""Key and value."""


def read_plain_put(data: bytes, at: int) -> tuple[bytes, bytes, int] | None:
    """Key, value and lease of the PutRequest that fills `data` from `at` on. None if it has other fields."""
    end = len(data)
    if at >= end or data[at] != _PUT_KEY:
        return None
    length, at = read_varint(data, at + 1)
    key, value, lease = data[at : at + length], b"", 0
    at += length
    if at < end and data[at] == _PUT_VALUE:
        length, at = read_varint(data, at + 1)
        value = data[at : at + length]
        at += length
    if at < end and data[at] == _PUT_LEASE:
        lease, at = read_varint(data, at + 1)
        if lease >= _SIGN:
            return None
    return (key, value, lease) if at == end else None


def is_plain_get(request: bytes, key: bytes) -> bool:
    """Whether an encoded RangeRequest has only this key, and perhaps the option `serializable`."""
    if not 0 < len(key) < _CONTINUES:
        return False
    plain = b"%b%b%b" % (_RANGE_KEY, varint(len(key)), key)
    return request == plain or request == plain + SERIALIZABLE


def plain_get_response(found: bytes | None) -> bytes:
    """The fields after the header in the encoded response to a plain get. `found`: the key's KeyValue."""
    return b"" if found is None else b"%b%b%b%b" % (_KVS, varint(len(found)), found, _COUNT_ONE)


def create_revision_and_version(encoded: bytes, key: bytes) -> tuple[int, int]:
    """Decodes these two numbers from the KeyValue of `key`."""
    create, at = read_varint(encoded, 2 + len(varint(len(key))) + len(key))
    _, at = read_varint(encoded, at + 1)
    return create, read_varint(encoded, at + 1)[0]


def compared_number(encoded: bytes, key: bytes, target: int) -> int:
    """The number in the KeyValue of `key` that a Compare with this target compares: the version, create or mod revision."""
    at = 1 + len(varint(len(key))) + len(key)
    create, at = read_varint(encoded, at + 1)
    if target == _CREATE:
        return create
    mod, at = read_varint(encoded, at + 1)
    return mod if target == _MOD else read_varint(encoded, at + 1)[0]


def value_bounds(encoded: bytes) -> tuple[int, int]:
    """Where the value of a KeyValue begins and ends."""
    at = 0
    while at < len(encoded):
        field = encoded[at : at + 1]
        number, at = read_varint(encoded, at + 1)
        if field == _VALUE:
            return at, at + number
        if field == _KEY:
            at += number
    return at, at


def plain_version(key: bytes, value: bytes, create_revision: int, revision: int, version: int, *, lease: int = 0) -> bytes:
    """The encoded KeyValue that a plain put stores at `revision`."""
    head = b"%b%b%b%b%b%b%b%b%b" % (
        _KEY,
        varint(len(key)),
        key,
        _CREATE_REVISION,
        varint(create_revision),
        _MOD_REVISION,
        varint(revision),
        _VERSION,
        varint(version),
    )
    encoded = b"%b%b%b%b" % (head, _VALUE, varint(len(value)), value) if value else head
    return encoded + _LEASE + varint(lease) if lease else encoded
