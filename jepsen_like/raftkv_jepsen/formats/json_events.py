"""Reads events in raftkv's format, from JSON lines or from a JSON array."""

import json
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import EVENT_TYPES, MAX_DEPTH, TOO_DEEP, Event, Process, freeze

FIELDS = frozenset({"type", "process", "f", "value", "key", "time", "error", "index"})
COMMENT_MARKS = ("#", "//", "/*")
_WITH_VALUE = frozenset({"invoke", "ok", "receive"})


def read_events(text: str, skipped: list[str] | None = None) -> list[Event]:
    """Returns the events of JSON lines. Raises HistoryError. `skipped`: see `read_json_lines`."""
    return read_json_lines(text, event_from_json, skipped)


def read_json_lines[T](text: str, convert: Callable[[Any, int], T], skipped: list[str] | None = None) -> list[T]:
    """Converts the value of each line, with the line's number.

    Pass `skipped` only for a recorder's own file. There, a last line that has no line feed and is not JSON proves a crash of the
    writer, and is reported in that list. In another file it may be a mistyped response.

    Raises:
        HistoryError: a line is not JSON, exceeds MAX_DEPTH, or `convert` rejects it.
    """
    lines = text.split("\n")
    converted = []
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            value = json.loads(line)
        except RecursionError:
            raise HistoryError(f"line {number} {TOO_DEEP}") from None
        except ValueError as error:
            is_last = number == len(lines)
            if skipped is None or not is_last:
                raise HistoryError(f"line {number} {_not_json(line, error, is_last=is_last)}") from error
            skipped.append(f"line {number}: a crash has cut it off, so the outcome of its call is unknown")
            continue
        if len(line) > 2 * MAX_DEPTH and line.count("[") + line.count("{") > MAX_DEPTH and _is_too_deep(value):
            raise HistoryError(f"line {number} {TOO_DEEP}")
        converted.append(convert(value, number))
    return converted


def _not_json(line: str, error: ValueError, *, is_last: bool) -> str:
    if line.lstrip().startswith(COMMENT_MARKS):
        return "is a comment, which JSON does not allow: delete it"
    cause = f"{error.msg}: column {error.colno}" if isinstance(error, json.JSONDecodeError) else str(error)
    return f"is not JSON ({cause}): correct it{', or delete it if a crash has cut it off' * is_last}"


def read_json_array(text: str) -> list[Any]:
    """Returns the elements. Raises HistoryError."""
    try:
        elements: list[Any] = json.loads(text)
    except RecursionError:
        raise HistoryError(f"the array {TOO_DEEP}") from None
    except ValueError as error:
        raise HistoryError(f"not a JSON array: {error}") from error
    if any(map(_is_too_deep, elements)):
        raise HistoryError(f"the array {TOO_DEEP}")
    return elements


def _is_too_deep(value: Any) -> bool:
    level = [value] if isinstance(value, dict | list) else []
    for _ in range(MAX_DEPTH):
        if not level:
            return False
        inner = (each for outer in level for each in (outer.values() if isinstance(outer, dict) else outer))
        level = [each for each in inner if isinstance(each, dict | list)]
    return bool(level)


def event_from_json(fields: Any, number: int, unit: str = "line") -> Event:
    """Raises HistoryError, which names the unit and its number."""
    if not isinstance(fields, dict) or not ("type" in fields and "process" in fields and "f" in fields):
        raise HistoryError(f"{unit} {number} is not an event with type, process and f")
    if str(fields["type"]) not in EVENT_TYPES:
        raise HistoryError(f"{unit} {number} is not an event: its type must be one of {', '.join(sorted(EVENT_TYPES))}")
    if not isinstance(fields["f"], str):
        raise HistoryError(f"{unit} {number}: f must be a string")
    try:
        process, time = process_of(fields["process"]), time_of(fields.get("time"))
        if not FIELDS.issuperset(fields):
            check_extra_fields(fields["type"], fields)
    except HistoryError as error:
        raise HistoryError(f"{unit} {number}: {error}") from None
    value, key = freeze(fields.get("value")), freeze(fields.get("key"))
    text = None if fields.get("error") is None else str(fields["error"])
    return Event(fields["type"], process, fields["f"], value, key, time, text)  # keywords are slower


def process_of(field: Any) -> Process:
    """Accepts 1.0, as which data frames write 1. Raises HistoryError."""
    if isinstance(field, (int, str)):
        return field
    if isinstance(field, float) and field.is_integer():
        return int(field)
    raise HistoryError(f"process must be a whole number or a string, not {field!r:.60}")


def time_of(field: Any) -> float | None:
    """Accepts a number in quotes, as which many encoders write 64-bit integers. Raises HistoryError."""
    if isinstance(field, (float, int)) or field is None:
        return field
    if isinstance(field, str):
        with suppress(ValueError):
            return int(field) if field.isdecimal() else float(field)
    raise HistoryError(f"time must be a number, not {field!r:.60}")


def check_extra_fields(kind: str, names: Collection[Any]) -> None:
    """Raises HistoryError if a field that the checker ignores may be the event's value, key or time."""
    for name in names:
        if name in FIELDS:
            continue
        meant = str(name).strip().lower()
        if meant in FIELDS and meant not in names:
            raise HistoryError(f"rename the field {name!r:.60} to {meant!r}")
        if kind in _WITH_VALUE and "value" not in names:
            raise HistoryError(
                f"the event has the field {name!r:.60} but no 'value': rename the field that holds the value, or add a null value"
            )
