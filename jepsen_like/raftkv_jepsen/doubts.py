"""Finds faults of a test that its verdict would hide: `ok` without an answered read, and a violation by a value's type."""

import json
from collections.abc import Collection, Hashable, Iterator
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats import jepsen
from raftkv_jepsen.history import FrozenObject, History, Operation, as_json, freeze
from raftkv_jepsen.models import MODELS, Model
from raftkv_jepsen.recorded_values import to_json
from raftkv_jepsen.verdict import Finding, HistoryVerdict

READS = frozenset({"read", "get", "contains", "range"})
WRITES = frozenset({"write", "acquire", "release", "add", "remove", "put", "append", "lease_revoke"})
_READ_IN_TXN = "txn with a read"


def first_error(history: History, names: Collection[str] | None = None) -> str:
    """Returns a clause with the first error of a call, or of a call with one of these names; "" if there is none."""
    for position, event in enumerate(history.events):
        if event.error and event.type in {"fail", "info"} and (names is None or event.f in names):
            return f"; the first error, at {history.lines()[position]}, is {' '.join(event.error.split()):.300}"
    return ""


def unanswered_reads(model: str | Model, history: History) -> Finding | None:
    """Returns a finding if a kind of call that may observe the store was tried, and never answered. Writes alone fit any store."""
    tried = {event.f for event in history.events if event.type == "invoke"}
    answered = {event.f for event in history.events if event.type == "ok"}
    if history.format in jepsen.FORMATS:  # there, a failed comparison is `fail`
        answered |= {"cas"} & {event.f for event in history.events if event.type == "fail"}
    if isinstance(model, Model) or model in MODELS:
        names = tried - answered - WRITES
    elif model in {"etcd", "reads"}:
        names = (tried - answered) & {"range"}
    else:
        names = {"txn"} if model == "list-append" and _lacks_answered_read_in_txn(history) else set()
    if not names:
        return None
    name = _READ_IN_TXN if model == "list-append" else min(names)
    text = f"no {name} got a response{first_error(history, names)}. Correct that call, or record until the store answers"
    return Finding("unanswered reads", text)


def _lacks_answered_read_in_txn(history: History) -> bool:
    def has_read(steps: Any) -> bool:
        return _are_steps(steps) and any(kind != "append" for kind, _, _ in steps)

    if any(each.end is not None and has_read(each.argument) for each in history.operations):
        return False
    return any(event.type == "invoke" and has_read(event.value) for event in history.events)


def _are_steps(value: Any) -> bool:
    return isinstance(value, tuple) and all(isinstance(step, tuple) and len(step) == 3 for step in value)


def reject_other_types(model: str | Model, verdict: HistoryVerdict) -> None:
    """For a violation: raises HistoryError if a read has seen a value that was written only in another type or encoding."""
    history = verdict.history
    if isinstance(model, Model):  # it may convert values itself, which the accepted operations then show
        suspects = [each for finding in verdict.findings for each in finding.operations]
        found = _find_other_type(history, suspects)
        if found is not None and _find_other_type(history, verdict.prefix) is not None:
            return
    elif model == "append-kv":
        found = _find_other_encoding(history)
    elif model in MODELS or model == "list-append":
        found = _find_other_type(history, history.operations)
    else:
        return
    if found is not None:
        read, seen, write, written = found
        lines = history.lines()
        raise HistoryError(
            f"{lines[read.end or 0]}: {read.f} has seen {as_json(seen):.100}, which differs only in type or encoding from"
            f" {as_json(written):.100} of {lines[write.call]}: record writes and reads in one type, and decode bytes on both sides"
        )


Mismatch = tuple[Operation, Any, Operation, Any]
"""A read with the value that it has seen, and a write with its value."""


def _find_other_type(history: History, reads: list[Operation]) -> Mismatch | None:
    writes = {keyed: each for each in history.operations for keyed in _written(each)}
    unwritten = [(each, keyed) for each in reads for keyed in _seen(each) if keyed not in writes and keyed[1] is not None]
    if not unwritten:
        return None
    by_content = {(key, _untyped(value)): (each, value) for (key, value), each in writes.items()}
    for read, (key, seen) in unwritten:
        if write := by_content.get((key, _untyped(seen))):
            return read, seen, *write
    return None


def _find_other_encoding(history: History) -> Mismatch | None:
    """For strings that several appends have built."""
    writes = [each for each in history.operations if each.f != "get" and not each.argument.isascii()]
    written = {(each.key, letter) for each in writes for letter in each.argument}
    for read in history.operations:
        if read.f != "get" or not read.outcome or read.outcome.isascii():
            continue
        if all(letter.isascii() or (read.key, letter) in written for letter in set(read.outcome)):
            continue
        decoded = _decoded(read.outcome)
        for write in writes:
            if write.key == read.key and write.argument not in read.outcome and _decoded(write.argument) in decoded:
                return read, read.outcome, write, write.argument
    return None


def _written(operation: Operation) -> Iterator[tuple[Hashable, Any]]:
    match operation.f, operation.argument:
        case "cas", (_, new):
            yield operation.key, new
        case "txn", steps if _are_steps(steps):
            yield from ((key, value) for kind, key, value in steps if kind == "append")
        case f, argument if f not in READS:
            yield operation.key, argument


def _seen(operation: Operation) -> Iterator[tuple[Hashable, Any]]:
    """A list may be one value, or the elements of a set."""
    match operation.f, operation.argument, operation.outcome:
        case "cas", (old, _), outcome if outcome:
            yield operation.key, old
        case "contains", element, outcome if outcome:
            yield operation.key, element
        case "txn", _, steps if _are_steps(steps):
            yield from ((key, each) for _, key, seen in steps if isinstance(seen, tuple) for each in seen)
        case f, argument, outcome if f in {"read", "get"} or (argument is None and f != "write"):
            yield operation.key, outcome
            if type(outcome) in {tuple, frozenset}:
                yield from ((operation.key, each) for each in outcome)


def _untyped(value: Any) -> Hashable:
    """Maps a value, its text and the UTF-8 bytes of that to one result."""
    if isinstance(value, FrozenObject):
        return frozenset((_decoded(name), _untyped(item)) for name, item in value)
    if isinstance(value, tuple):
        return tuple(map(_untyped, value))
    if not isinstance(value, str):
        unchanged: Hashable = value
        return unchanged
    text = _decoded(value)
    with suppress(ValueError, ArithmeticError, RecursionError):
        as_in_json = {"True": "true", "False": "false"}.get(text, text)
        parsed = freeze(json.loads(as_in_json, parse_float=lambda digits: to_json(Decimal(digits))))
        return parsed if isinstance(parsed, str) else _untyped(parsed)
    with suppress(ValueError, OverflowError):
        return str(to_json(datetime.fromisoformat(text)))
    return text


def _decoded(text: str) -> str:
    """A recorder stores bytes as Latin-1."""
    with suppress(UnicodeError):
        return text.encode("latin-1").decode()
    return text
