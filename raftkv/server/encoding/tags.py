"""The tags of fields, from the .proto files."""

from typing import Any, Final

from raftkv._net.wire import varint
from raftkv.pb.pool import is_repeated
from raftkv.pb.rpc import PutResponse, ResponseHeader

TRUE: Final = b"\x01"
ONE: Final = b"\x01"

_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2


def tag(message: Any, name: str) -> bytes:
    """The encoded tag of a field of a message class."""
    field = message.DESCRIPTOR.fields_by_name[name]
    if is_repeated(field) or field.type in {field.TYPE_BYTES, field.TYPE_STRING, field.TYPE_MESSAGE}:  # numbers are packed
        return varint(field.number << 3 | _LENGTH_DELIMITED)
    assert field.type in {field.TYPE_INT64, field.TYPE_UINT64, field.TYPE_BOOL, field.TYPE_ENUM}, f"{name} is no plain varint"
    return varint(field.number << 3 | _VARINT)


def tag_byte(message: Any, name: str) -> int:
    """As `tag`, for a decoder that compares a single byte."""
    encoded = tag(message, name)
    assert len(encoded) == 1, f"the tag of {name} has several bytes"
    return encoded[0]


HEADER: Final = tag(PutResponse, "header")
"""The same in all responses."""
HEADER_REVISION: Final = tag(ResponseHeader, "revision")
HEADER_TERM: Final = tag(ResponseHeader, "raft_term")
