"""Computes the model's states along the prefix for a report, and finds the writes that could explain a wrong value.

Both are computed after the search, so a check without a report does not pay for them.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from raftkv_jepsen.formats import independent
from raftkv_jepsen.history import Event, FrozenObject, History, Operation, Process, as_json
from raftkv_jepsen.models.model import Model, State
from raftkv_jepsen.verdict import Verdict

MAX_STEPS = 10_000
MAX_FORMATTED_LETTERS = 5_000_000
"""Of all states together. With a state that grows, formatting each one takes quadratic time."""
MAX_STATE_LETTERS = 120
_NO_WRITES = frozenset({"read", "get", "contains", "remove", "range"})


@dataclass(frozen=True, slots=True)
class Step:
    """An operation of the prefix, with the model's states as text."""

    number: int
    operation: Operation
    before: str
    after: str


@dataclass(frozen=True, slots=True)
class UnacknowledgedWrite:
    """A write that failed, or whose outcome is unknown."""

    operation: Operation
    has_failed: bool
    error: str | None


def steps(verdict: Verdict, model: Model | None) -> list[Step]:
    """Returns the last steps of the prefix, as many as the limits allow, and then the impossible operation."""
    states = [] if model is None else _states(model, verdict.prefix)
    found = []
    texts: dict[int, str] = {}
    after = _format(states[-1], texts) if states else ""
    if verdict.impossible is not None:
        result = "impossible"
        if model is not None and states and _next_states(model, states[-1], verdict.impossible):
            result = "contradicts other responses"  # the search has looked ahead (rule 5 in search.py)
        around = _first_difference(_format(states[-2], texts), after) if len(states) > 1 else 0
        found.append(Step(len(verdict.prefix) + 1, verdict.impossible, _excerpt(after, around), result))
    letters = 0
    for number in range(len(verdict.prefix), 0, -1)[:MAX_STEPS]:
        before = _format(states[number - 1], texts) if states else ""
        difference = _first_difference(before, after)
        found.append(Step(number, verdict.prefix[number - 1], _excerpt(before, difference), _excerpt(after, difference)))
        after = before
        letters += len(before)
        if letters > MAX_FORMATTED_LETTERS:
            break
    return found[::-1]


def _states(model: Model, prefix: Sequence[Operation]) -> list[State]:
    """Returns the initial state and the one after each operation. A step may have several results, so this backtracks."""
    path: list[State] = []
    waiting = [(0, model.initial())]
    seen: set[tuple[int, State]] = set()
    while waiting:
        done, state = waiting.pop()
        if waiting or seen:  # until a step has several results, no state can come twice
            if (done, state) in seen:
                continue
            seen.add((done, state))
        path[done:] = [state]
        if done == len(prefix):
            return path
        waiting += [(done + 1, each) for each in _next_states(model, state, prefix[done])][::-1]  # in the search's order
    return []  # the model is not a pure function


def _next_states(model: Model, state: State, operation: Operation) -> Sequence[State]:
    with suppress(Exception):  # a user's model, in a state that the verdict does not depend on
        return model.step(state, model.action(operation))
    return ()


def _format(state: State, texts: dict[int, str]) -> str:
    """`texts` caches the elements that states share. It goes by their `id`, because 1 equals true."""
    if isinstance(state, frozenset) or type(state) is tuple:
        elements = [texts.get(id(each)) or texts.setdefault(id(each), as_json(each)) for each in state]
        return "{" + ", ".join(sorted(elements)) + "}" if isinstance(state, frozenset) else "[" + ", ".join(elements) + "]"
    return repr(state) if hasattr(state, "_fields") else as_json(state)


def _first_difference(before: str, after: str) -> int:
    if before == after:
        return 0
    return bisect_left(range(len(before)), 1, key=lambda last: not after.startswith(before[: last + 1]))


def _excerpt(text: str, around: int) -> str:
    begin = max(0, min(around - MAX_STATE_LETTERS // 3, len(text) - MAX_STATE_LETTERS))
    end = begin + MAX_STATE_LETTERS
    return "…" * (begin > 0) + text[begin:end] + "…" * (end < len(text))


def unacknowledged_writes(history: History, wrong: Operation) -> list[UnacknowledgedWrite]:
    """Returns the failed and unknown writes of a value that `wrong` has observed, in the order of their calls."""
    if not history.events:
        return []
    has_keys_in_values = wrong.key != history.events[wrong.call].key
    observed = wrong.argument if wrong.f == "contains" else wrong.outcome
    if wrong.f == "cas" and isinstance(wrong.argument, tuple) and wrong.argument:
        observed = wrong.argument[0]
    parts = set(_parts(observed)) - {None}
    found = []
    for each in _unacknowledged(history):
        operation = independent.with_key(each.operation) if has_keys_in_values else each.operation
        if operation.key == wrong.key and _writes(operation, observed, parts):
            found.append(replace(each, operation=operation))
    return sorted(found, key=lambda each: each.operation.call)


def _unacknowledged(history: History) -> Iterator[UnacknowledgedWrite]:
    calls: dict[Process, int] = {}
    errors: dict[int, str | None] = {}
    for position, event in enumerate(history.events):
        if event.type == "invoke":
            calls[event.process] = position
        elif event.type == "info":
            errors[calls[event.process]] = event.error
        elif event.type == "fail":
            call = calls[event.process]
            yield UnacknowledgedWrite(_invoked(history.events[call], call, end=position), has_failed=True, error=event.error)
    for each in history.operations:
        if each.end is None:
            operation = _invoked(history.events[each.call], each.call, end=None)
            yield UnacknowledgedWrite(operation, has_failed=False, error=errors.get(each.call))


def _invoked(event: Event, call: int, *, end: int | None) -> Operation:
    return Operation(event.process, event.f, event.value, None, call, end, event.key, event.time)


def _writes(operation: Operation, observed: Any, parts: set[Any]) -> bool:
    match operation.f, operation.argument:
        case ("write", value) | ("cas", (_, value)):
            return bool(value == observed)
        case "append" | "put", str(text) if isinstance(observed, str):
            return text in observed
        case "put" | "txn", FrozenObject() as request:
            return any(dict(each).get("value") in parts for each in _parts(request) if isinstance(each, FrozenObject))
        case "txn", tuple(transaction):
            return any(isinstance(step, tuple) and step[:1] == ("append",) and step in parts for step in transaction)
    return operation.f not in _NO_WRITES and operation.argument in parts


def _parts(value: Any) -> Iterator[Any]:
    """Returns the value, all that it contains, and the appends that a transaction's read implies."""
    yield value
    match value:
        case "r", key, tuple(elements):
            yield from (("append", key, each) for each in elements)
        case tuple() | frozenset():
            for each in value:
                yield from _parts(each)
