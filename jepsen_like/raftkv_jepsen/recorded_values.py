"""Converts the values of real clients to JSON values. Equal values give equal results.

| value | recorded as |
|---|---|
| bytes | a Latin-1 string |
| a set | a sorted list |
| a key of a mapping | its string, or else its JSON text |
| a `Decimal` or another number | the equal int or float; a `Decimal` with more digits as a string |
| a date or a time | ISO 8601, in UTC if it has a time zone |
| a `timedelta` | seconds |
| a `UUID` | its string |
| an enum | its value |
| a dataclass | an object, if it compares all of its fields |
"""

import json
import math
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import fields, is_dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import MAX_PREC, Context, Decimal
from enum import Enum
from numbers import Integral, Real
from typing import Any
from uuid import UUID

from raftkv_jepsen.history import MAX_DEPTH, TOO_DEEP

_MAX_DIGITS = 4000
"""Python refuses to print an int with more than 4,300."""
_LARGEST = 10**_MAX_DIGITS


def to_json(value: Any, depth: int = 1) -> Any:  # noqa: PLR0911  (a table of types)
    """Returns a copy, because the caller may change its value later. Raises TypeError."""
    if value is None or type(value) in {str, bool, float} or (type(value) is int and abs(value) < _LARGEST):
        return value
    if depth >= MAX_DEPTH:
        raise TypeError(f"the value {TOO_DEEP}")
    if isinstance(value, Enum):
        return to_json(value.value, depth + 1)
    if isinstance(value, Mapping):
        return _object(value, depth + 1)
    if isinstance(value, AbstractSet):
        return sorted((to_json(each, depth + 1) for each in value), key=lambda each: repr(_whole_floats_as_ints(each)))
    if isinstance(value, Sequence) and not isinstance(value, (str, bytes, bytearray, memoryview)):
        return [to_json(each, depth + 1) for each in value]
    if is_dataclass(value) and not isinstance(value, type):
        if not _compares_all_fields(value):
            raise TypeError(f"cannot record {value!r:.100}, which may not compare all fields: pass those that matter as a dict")
        return _object({each.name: getattr(value, each.name) for each in fields(value)}, depth + 1)
    return _scalar(value)


def _compares_all_fields(value: Any) -> bool:
    """False for an `__eq__` that `dataclass` has not generated, because equal values could then record as different."""
    code = getattr(type(value).__eq__, "__code__", None)
    return (code is None or code.co_qualname.startswith("__create_fn__")) and all(each.compare for each in fields(value))


def _scalar(value: object) -> str | float:  # noqa: PLR0911  (a table of types)
    match value:
        case str():
            return str.__str__(value)
        case bytes() | bytearray() | memoryview():
            return bytes(value).decode("latin-1")
        case UUID():
            return str(value)
        case datetime() if value.utcoffset() is not None:
            return value.astimezone(UTC).isoformat()
        case date() | time():
            return value.isoformat()
        case timedelta():
            return _decimal(Decimal(value // timedelta(microseconds=1)).scaleb(-6, Context(MAX_PREC)))
        case Decimal():
            return _decimal(value)
        case Integral():
            return _decimal(Decimal(int(value)))
        case Real() if float(value) == value or math.isnan(value):
            return float(value)
    raise TypeError(f"cannot record {value!r:.100}: convert it to JSON values, bytes, sets or a dataclass")


def _decimal(value: Decimal) -> str | float:
    if not value.is_finite():
        return float(value)
    if value == value.to_integral_value() and value.adjusted() < _MAX_DIGITS:
        return int(value)
    nearest = float(value)
    if value in {Decimal(repr(nearest)), Decimal.from_float(nearest)}:  # noqa: FURB164  (a context may trap the constructor)
        return nearest
    return str(value.normalize(Context(MAX_PREC)))


def _object(mapping: Mapping[Any, Any], depth: int) -> dict[str, Any]:
    converted = {}
    for key, item in mapping.items():
        name = to_json(key, depth)
        converted[name if isinstance(name, str) else json.dumps(_whole_floats_as_ints(name))] = to_json(item, depth)
    if len(converted) < len(mapping):
        raise TypeError(f"cannot record {mapping!r:.100}: two keys have the same text, so convert them")
    return converted


def _whole_floats_as_ints(value: Any) -> Any:
    """For a JSON value whose text matters."""
    if isinstance(value, list):
        return list(map(_whole_floats_as_ints, value))
    if isinstance(value, dict):
        return {name: _whole_floats_as_ints(item) for name, item in value.items()}
    return int(value) if isinstance(value, float) and value.is_integer() else value
