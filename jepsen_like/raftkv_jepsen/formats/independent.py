"""Jepsen's independent keys, in which each value is `[key value]`. A register that stores pairs can look the same."""

from dataclasses import replace
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats import jepsen
from raftkv_jepsen.history import History, Operation


def is_possible(history: History) -> bool:
    """In raftkv's format, which has a field for the key, they must also be likely."""
    return (history.format in jepsen.FORMATS or is_likely(history)) and all(map(_has_key, history.operations))


def is_likely(history: History) -> bool:
    """Whether a read is invoked with `[key nil]`."""
    return any(map(_is_read_of_key, history.operations))


def is_certain(history: History) -> bool:
    """For a history in which they are possible: whether its reads have exactly Jepsen's form."""
    return history.format in jepsen.FORMATS and is_likely(history) and not any(map(_returns_without_key, history.operations))


def split(history: History) -> History:
    """Moves the keys out of the values. Raises HistoryError if an operation has none, or a write has two."""
    for each in history.operations:
        if not _has_key(each):
            raise HistoryError(f"{history.place_of(each.call)}: the value is not [key value]: {each!s:.200}")
        response = None if each.end is None or each.f == "read" else history.events[each.end].value
        if isinstance(response, tuple) and len(response) == 2 and response[0] != each.argument[0]:
            raise HistoryError(f"{history.place_of(each.end or 0)}: the response has another key than its call: {each!s:.200}")
    keyed = replace(history, operations=list(map(with_key, history.operations)))
    return jepsen.without_nil_reads(keyed) if history.format in jepsen.EDN_FORMATS else keyed


def _is_read_of_key(operation: Operation) -> bool:
    argument = operation.argument
    return operation.f == "read" and _is_pair(argument) and argument[0] is not None and argument[1] is None


def _returns_without_key(operation: Operation) -> bool:
    if operation.end is None or not _is_read_of_key(operation):
        return False
    return not _is_pair(operation.outcome) or operation.outcome[0] != operation.argument[0]


def _has_key(operation: Operation) -> bool:
    if operation.key is not None:
        return False
    if operation.f == "read":
        return _is_read_of_key(operation) or operation.end is None or _is_pair(operation.outcome)
    if operation.f == "cas":
        return _is_pair(operation.argument) and _is_pair(operation.argument[1])
    return operation.f in {"write", "add", "remove", "acquire", "release"} and _is_pair(operation.argument)


def with_key(operation: Operation) -> Operation:
    """Moves the key out of the values of one operation."""
    key, argument = operation.argument if _is_pair(operation.argument) else (None, None)
    returns_key = _is_pair(operation.outcome) and not _returns_without_key(operation)
    answered_key, outcome = operation.outcome if returns_key else (None, operation.outcome)
    return replace(operation, key=answered_key if key is None else key, argument=argument, outcome=outcome)


def _is_pair(value: Any) -> bool:
    return isinstance(value, tuple) and len(value) == 2
