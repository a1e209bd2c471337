"""Accounts for each operation of a history: a model checks it, names it as skipped, or refuses the history.

A checker ignores what it does not know, because one history of a cluster serves several of them.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from raftkv_jepsen.checkers.training import NOTE_KINDS
from raftkv_jepsen.doubts import WRITES, first_error
from raftkv_jepsen.errors import HistoryError, JepsenError, ModelError
from raftkv_jepsen.history import LEADER, Event, History, Operation
from raftkv_jepsen.store import KINDS, Row


class Shape(StrEnum):
    """Of a response."""

    ANY = "anything"
    FLAG = "true or false"
    TEXT = "a string"
    LIST = "a list"
    OBJECT = "an object"

    def allows(self, value: Any) -> bool:
        """Null stands for a response that was not recorded."""
        if value is None or self is Shape.ANY:
            return True
        if self is Shape.OBJECT:
            return _is_object(value)
        if self is Shape.FLAG:
            return isinstance(value, int)
        return isinstance(value, str if self is Shape.TEXT else tuple | frozenset)


@dataclass(frozen=True, slots=True)
class Vocabulary:
    """The operations of a model with the shapes of their responses, and its `receive` events."""

    operations: Mapping[str, Shape] = field(default_factory=dict)
    messages: tuple[str, ...] = ()


def _returning(shape: Shape, *names: str) -> dict[str, Shape]:
    return dict.fromkeys(names, shape)


CLUSTER_MODELS = {
    "etcd": Vocabulary(_returning(Shape.OBJECT, *KINDS, "txn")),
    "reads": Vocabulary({"range": Shape.OBJECT}),
    "watch": Vocabulary(messages=("watch",)),
    "lease": Vocabulary(
        _returning(Shape.OBJECT, "lease_grant", "lease_keepalive", "lease_time_to_live") | {"lease_revoke": Shape.ANY},
        ("lease", "lease_disconnect"),
    ),
    "lock": Vocabulary(
        _returning(Shape.OBJECT, "lock", "unlock", "campaign", "proclaim", "resign") | {"protected_write": Shape.FLAG},
        ("observe", "abandon"),
    ),
    "rendezvous": Vocabulary({"join": Shape.OBJECT, "act": Shape.FLAG}),
    "training": Vocabulary({"barrier": Shape.FLAG}, ("training",)),
    "lighthouse": Vocabulary({"quorum": Shape.OBJECT}),
}
"""These share a history, so each skips what another one checks."""
VOCABULARIES = {
    "register": Vocabulary(_returning(Shape.ANY, "read", "write")),
    "cas-register": Vocabulary(_returning(Shape.ANY, "read", "write", "cas")),
    "mutex": Vocabulary(_returning(Shape.ANY, "acquire", "release")),
    "set": Vocabulary(_returning(Shape.ANY, "add", "remove") | {"contains": Shape.FLAG, "read": Shape.LIST}),
    **CLUSTER_MODELS,
    "append-kv": Vocabulary(_returning(Shape.ANY, "put", "append") | {"get": Shape.TEXT}),
    "list-append": Vocabulary({"txn": Shape.LIST}),
}
_CONTEXT = frozenset({LEADER, "election"})
"""Messages that claim nothing."""
_SIMULATOR_MARKS = frozenset({("cluster", LEADER), ("end", "watch")})
"""(process, f). The simulator also records operations that only its own checks know."""
_NEED_RESPONSE = frozenset(
    {"range", "lock", "unlock", "campaign", "proclaim", "resign", "protected_write", "join", "act", "lease_time_to_live"}
)
_RANGE_FIELDS = frozenset({"error", "revision", "kvs", "count", "more"})
_STORE_FIELDS = _RANGE_FIELDS | {"prev", "deleted", "succeeded", "responses", "id"}
_NO_RESPONSE = "no response"
"""Such a call is not skipped, because it may explain the responses of others."""
_REFUSED = "refused"
"""Such a write had no effect."""
_NOT_RECORDED = "their response is not recorded"

Reasons = Iterator[tuple[str, str]]
"""The names of operations, of their parts and of messages, and why each is skipped; "" if it is checked."""


def skipped_by(model: str, history: History) -> list[str]:
    """Returns a line for each kind of operation or message that the model does not check.

    Raises:
        ModelError: the history is not one for this model.
        HistoryError: a response has the wrong shape.
    """
    try:
        reasons = Counter(_reasons(model, history))
    except JepsenError as error:
        raise type(error)(f"{error}{_advice(model, history)}") from error
    lines = [
        f"{count} of {name}: {reason}"
        for (name, reason), count in reasons.items()
        if reason not in {"", _NO_RESPONSE, _REFUSED}
    ]
    if len(lines) == len(reasons):
        skipped = "".join(f"; skipped {each}" for each in [*lines, *history.skipped][:1])
        raise ModelError(
            f"model {model} has nothing to check in this history{skipped}{first_error(history)}{_advice(model, history)}"
        )
    return lines


def require_response(model: str, history: History) -> None:
    """Raises ModelError if the model checks only calls without a response, which are right whatever the system has done."""
    if all(reason for _, reason in _reasons(model, history)):
        skipped = "".join(f"; skipped {each}" for each in history.skipped[:1])
        reason = f"none of its calls got a response other than a refusal{skipped}{first_error(history)}"
        raise ModelError(f"model {model} has nothing to check in this history, because {reason}")


def _reasons(model: str, history: History) -> Reasons:
    own = VOCABULARIES[model]
    messages = [event for event in history.events if event.type == "receive"]
    is_simulated = any((event.process, event.f) in _SIMULATOR_MARKS for event in messages)
    for operation in history.operations:
        if operation.f not in own.operations:
            others = [name for name, each in CLUSTER_MODELS.items() if operation.f in each.operations]
            if model not in CLUSTER_MODELS or not (others or is_simulated):
                raise ModelError(f"{history.place_of(operation.call)}: model {model} does not support {operation!s:.200}")
            yield operation.f, _left_to(others)
        elif operation.end is None:
            yield operation.f, _NO_RESPONSE
        else:
            try:
                yield from _of_operation(model, operation)
            except HistoryError as error:
                raise HistoryError(f"{history.place_of(operation.end)}: {error}: {operation!s:.200}") from error
    for event in messages:
        if event.f in own.messages:
            yield from _of_message(model, event)
        elif event.f in own.operations and model not in CLUSTER_MODELS:
            place = history.place_of(history.events.index(event))
            raise HistoryError(f"{place}: a response has the type ok, not receive; give a notification another f")
        elif event.f not in _CONTEXT:
            yield event.f, _left_to([name for name, each in CLUSTER_MODELS.items() if event.f in each.messages])


def _left_to(models: list[str]) -> str:
    return f"model {models[0]} checks them" if models else "no model checks them"


def _of_operation(model: str, operation: Operation) -> Reasons:
    """For a completed operation that the model knows. Raises HistoryError."""
    shape = VOCABULARIES[model].operations[operation.f]
    if not shape.allows(operation.outcome):
        raise HistoryError(f"the response must be {shape}")
    reason = _exception(model, operation)
    yield operation.f, reason
    if reason:
        return
    if model in {"etcd", "reads"}:
        yield from _of_store_response(model, operation.outcome)
        yield from _of_steps(operation.argument)
    elif model == "list-append" and operation.outcome is None:
        yield from (("read in txn", _NOT_RECORDED) for step in _items(operation.argument) if _items(step)[:1] != ("append",))
    elif model == "list-append" and len(operation.outcome) < len(_items(operation.argument)):
        raise HistoryError("the response has fewer steps than the transaction")


def _exception(model: str, operation: Operation) -> str:
    """Returns why a model skips an operation that it knows; "" if it does not."""
    if operation.f in WRITES and operation.is_refused:
        return _REFUSED
    if operation.f in _NEED_RESPONSE and operation.outcome in {None, ()}:
        return _NOT_RECORDED
    if model == "reads" and _fields(operation.outcome).get("error") is not None:
        return "their response is an error"
    if model == "etcd" and operation.f == "range":
        request = _fields(operation.argument)
        if request.get("serializable") or request.get("max_staleness_s") is not None or request.get("revision"):
            return "they read an earlier state, which model reads checks"
    return ""


def _of_store_response(model: str, response: Any) -> Reasons:
    """Model etcd compares every field, so it refuses an unknown one. Raises HistoryError."""
    fields = {name: value for name, value in _fields(response).items() if value is not None}
    if any(len(_items(row)) != len(Row._fields) or _is_object(row) for row in _items(fields.get("kvs"))):
        raise HistoryError(f"each of kvs must be [{', '.join(Row._fields)}]")
    if model == "reads":
        yield from ((f"the field {name}", _left_to([])) for name in sorted(fields.keys() - _RANGE_FIELDS))
    elif unknown := fields.keys() - _STORE_FIELDS:
        raise HistoryError(f"no response has the field {min(unknown)!r:.60}")
    for inner in _items(fields.get("responses")):
        yield from _of_store_response(model, inner)


def _of_steps(request: Any) -> Reasons:
    fields = _fields(request)
    for step in (*_items(fields.get("success")), *_items(fields.get("failure"))):
        match step:
            case ("range", inner) if _fields(inner).get("revision"):
                yield "range in txn", "they read an earlier state, which no model checks there"
            case ("txn", inner):
                yield from _of_steps(inner)


def _of_message(model: str, event: Event) -> Reasons:
    fields = _fields(event.value)
    if model == "lease" and event.time is None:
        yield event.f, "they lack their time"
    elif model == "training" and "what" in fields and fields["what"] not in NOTE_KINDS:
        yield f"training {fields['what']!r:.60}", _left_to([])
    elif model != "watch" or fields.get("kind") != "final":  # that only marks the end of the run
        yield event.f, ""


def _advice(model: str, history: History) -> str:
    fitting = [name for name in VOCABULARIES if name != model and _fits(name, history)]
    if not fitting and model not in CLUSTER_MODELS:
        fitting = [name for name in CLUSTER_MODELS if _checks_a_part(name, history)]
    return f"; try --model {' or '.join(fitting)}" if fitting else ""


def _checks_a_part(model: str, history: History) -> bool:
    try:
        return "" in {reason for _, reason in _reasons(model, history)}
    except JepsenError:
        return False


def _fits(model: str, history: History) -> bool:
    vocabulary = VOCABULARIES[model]
    if not history.operations:
        return any(event.type == "receive" and event.f in vocabulary.messages for event in history.events)
    return all(
        each.f in vocabulary.operations
        and vocabulary.operations[each.f].allows(each.outcome)
        and _is_object(each.argument) == (model in CLUSTER_MODELS)
        for each in history.operations
    )


def _fields(value: Any) -> dict[str, Any]:
    """Like `_items`, empty for a value of another shape, which the checker refuses."""
    return dict(value) if _is_object(value) else {}


def _items(value: Any) -> tuple[Any, ...]:
    return value if isinstance(value, tuple) else ()


def _is_object(value: Any) -> bool:
    """As `freeze` has converted it."""
    return isinstance(value, tuple) and all(
        isinstance(each, tuple) and len(each) == 2 and isinstance(each[0], str) for each in value
    )
