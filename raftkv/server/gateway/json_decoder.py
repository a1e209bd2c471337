"""Converts JSON to messages, with a decoder for each message type that is built once from its descriptor.

Rules and error texts are those of jsonpb in the gateway of etcd 3.5:

    fields      named as in the .proto file or in camelCase; unknown ones are ignored, null means unset
    values      integers are numbers or strings, enums are names or numbers, bytes are base64
    order       that of the .proto file, so the first error and the last field of a oneof are the same

google.protobuf.json_format does not limit the depth of untrusted messages (CVE-2026-0994).
"""

import re
from collections.abc import Callable
from functools import cache
from math import isinf
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message

from raftkv.pb.pool import is_repeated
from raftkv.server.gateway.go_base64 import decode
from raftkv.server.gateway.json_text import JsonError, Number, whole_value

MAX_DEPTH: Final = 64
"""Depth of nested messages. protobuf's parser accepts 100 levels, and a request must fit into a command of the log."""

Scalar = Callable[[Any], Any]

_INTEGER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,19})")
_LONE_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_OBJECT: Final = "map[string]json.RawMessage"
_KINDS: Final[dict[type, str]] = {dict: "object", list: "array", str: "string", Number: "number", bool: "bool"}
_ABSENT: Final = object()


class _Field(NamedTuple):
    """Name and decoder of a field."""

    name: str
    camel_name: str
    repeated: bool
    scalar: Scalar | None
    """None for messages."""
    decoder: Callable[[], MessageDecoder]
    """Returns the decoder of the message type. Resolved late, because types can contain themselves."""


class MessageDecoder:
    """Reads messages of one type."""

    __slots__ = ("_fields",)

    def __init__(self, descriptor: Descriptor) -> None:
        self._fields = [_field(field) for field in descriptor.fields]

    def fill(self, message: Message, value: Any, depth: int = 1) -> None:
        """Sets the fields from a JSON value.

        Raises:
            JsonError: a value has the wrong type.
        """
        if value is None:
            return
        if type(value) is not dict:
            raise _type_error(value, _OBJECT)
        if depth > MAX_DEPTH:
            raise JsonError(f"raftkv: messages are nested more than {MAX_DEPTH} deep")
        for field in self._fields:
            given = value.get(field.camel_name, _ABSENT)
            if given is _ABSENT:
                given = value.get(field.name)
            if given is not None:
                _set(message, field, given, depth)


@cache
def decoder_of(descriptor: Descriptor) -> MessageDecoder:
    """Returns the decoder for a message type. Cached for ever, as descriptors are. Raises TypeError if the type is not supported."""
    return MessageDecoder(descriptor)


def _field(field: FieldDescriptor) -> _Field:
    message_type, repeated = field.message_type, is_repeated(field)
    if message_type is None:
        return _Field(field.name, field.json_name, repeated, _scalar(field), _no_decoder)
    if message_type.GetOptions().map_entry:
        raise TypeError(f"{field.full_name}: the gateway does not support maps")
    return _Field(field.name, field.json_name, repeated, None, lambda: decoder_of(message_type))


def _no_decoder() -> MessageDecoder:
    raise AssertionError("a scalar has no message decoder")


def _set(message: Message, field: _Field, given: Any, depth: int) -> None:
    if field.repeated:
        if type(given) is not list:
            raise _type_error(given, "[]json.RawMessage")
        elements = getattr(message, field.name)
        if field.scalar is not None:
            elements.extend([field.scalar(element) for element in given])
            return
        decoder = field.decoder()
        for element in given:
            decoder.fill(elements.add(), element, depth + 1)
    elif field.scalar is not None:
        setattr(message, field.name, field.scalar(given))
    else:
        part = getattr(message, field.name)
        part.SetInParent()
        field.decoder().fill(part, given, depth + 1)


# --- scalars --------------------------------------------------------------------------------------------------------


def _type_error(value: Any, go_type: str) -> JsonError:
    return JsonError(f"json: cannot unmarshal {_KINDS[type(value)]} into Go value of type {go_type}")


def _scalar(field: FieldDescriptor) -> Scalar:
    if field.enum_type is not None:
        return _enum(field.enum_type)
    if field.type not in _SCALARS:
        raise TypeError(f"{field.full_name}: the gateway does not support its type")
    return _SCALARS[field.type]


def _integer(bits: int, *, signed: bool, go_type: str = "") -> Scalar:
    name = go_type or f"{'int' if signed else 'uint'}{bits}"
    lowest, highest = (-(1 << bits - 1), (1 << bits - 1) - 1) if signed else (0, (1 << bits) - 1)

    def read(value: Any) -> int:
        if type(value) is str:
            value = Number(value) if _INTEGER.fullmatch(value) else whole_value(value)
        if value is None:
            return 0
        if type(value) is not Number:
            raise _type_error(value, name)
        if _INTEGER.fullmatch(value) and lowest <= (number := int(value)) <= highest:
            return number
        raise JsonError(f"json: cannot unmarshal number {value} into Go value of type {name}")

    return read


def _enum(enum: EnumDescriptor) -> Scalar:
    numbers = {value.name: value.number for value in enum.values}
    by_number = _integer(32, signed=True, go_type="protoreflect.EnumNumber")
    full_name = enum.full_name

    def read(value: Any) -> int:
        if type(value) is not str:
            return int(by_number(value))
        if value not in numbers:
            quoted = _go_quoted(value)  # Go formats the JSON text, which has quotes of its own
            raise JsonError(f"unknown value {_go_quoted(quoted)} for enum {full_name}")
        return numbers[value]

    return read


def _go_quoted(text: str) -> str:
    """Formats a string like Go's %q."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _boolean(value: Any) -> bool:
    if type(value) is not bool:
        raise _type_error(value, "bool")
    return value


def _string(value: Any) -> str:
    if value is None:
        return ""
    if type(value) is not str:
        raise _type_error(value, "string")
    return _LONE_SURROGATE.sub("\ufffd", value)


def _bytes(value: Any) -> bytes:
    if value is None:
        return b""
    if type(value) is not str:
        raise _type_error(value, "[]uint8")
    return decode(value)


def _double(value: Any) -> float:
    if type(value) is str:
        if value in _NO_NUMBERS:
            return float(value)
        value = whole_value(value)
    if value is None:
        return 0.0
    if type(value) is not Number:
        raise _type_error(value, "float64")
    number = float(value)
    if isinf(number):
        raise JsonError(f"json: cannot unmarshal number {value} into Go value of type float64")
    return number


_NO_NUMBERS: Final = frozenset({"NaN", "Infinity", "-Infinity"})
_INT32, _UINT32 = _integer(32, signed=True), _integer(32, signed=False)
_INT64, _UINT64 = _integer(64, signed=True), _integer(64, signed=False)
_SCALARS: Final[dict[int, Scalar]] = {
    FieldDescriptor.TYPE_BOOL: _boolean,
    FieldDescriptor.TYPE_BYTES: _bytes,
    FieldDescriptor.TYPE_DOUBLE: _double,
    FieldDescriptor.TYPE_STRING: _string,
    FieldDescriptor.TYPE_INT32: _INT32,
    FieldDescriptor.TYPE_SINT32: _INT32,
    FieldDescriptor.TYPE_SFIXED32: _INT32,
    FieldDescriptor.TYPE_UINT32: _UINT32,
    FieldDescriptor.TYPE_FIXED32: _UINT32,
    FieldDescriptor.TYPE_INT64: _INT64,
    FieldDescriptor.TYPE_SINT64: _INT64,
    FieldDescriptor.TYPE_SFIXED64: _INT64,
    FieldDescriptor.TYPE_UINT64: _UINT64,
    FieldDescriptor.TYPE_FIXED64: _UINT64,
}
