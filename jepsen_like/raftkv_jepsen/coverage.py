"""Accounts for each operation of a history: a model checks it, names it as skipped, or refuses the history.

A checker ignores what it does not know, because one history of a cluster serves several of them.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from raftkv_jepsen.errors import HistoryError, ModelError
from raftkv_jepsen.history import LEADER, History, Operation
from raftkv_jepsen.store import KINDS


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
        _returning(Shape.OBJECT, "lease_grant", "lease_keepalive", "lease_revoke", "lease_time_to_live"),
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
_NEED_RESPONSE = frozenset({"range", "lock", "unlock", "campaign", "proclaim", "resign", "protected_write", "join", "act"})


def skipped_by(model: str, history: History) -> list[str]:
    """Returns a line for each kind of operation or message that the model does not check.

    Raises:
        ModelError: the history is not one for this model.
        HistoryError: a response has the wrong shape.
    """
    reasons = Counter(_reasons(model, history))
    lines = [f"{count} of {name}: {reason}" for (name, reason), count in reasons.items() if reason]
    if len(lines) == len(reasons):
        skipped = "".join(f"; skipped {each}" for each in [*lines, *history.skipped][:1])
        raise ModelError(f"model {model} has nothing to check in this history{skipped}{_advice(model, history)}")
    return lines


def _reasons(model: str, history: History) -> Iterator[tuple[str, str]]:
    """Yields the name of each operation and message, and why it is skipped; "" if it is checked."""
    own = VOCABULARIES[model]
    messages = [event for event in history.events if event.type == "receive"]
    is_simulated = any((event.process, event.f) in _SIMULATOR_MARKS for event in messages)
    for operation in history.operations:
        if (shape := own.operations.get(operation.f)) is not None:
            if not shape.allows(operation.outcome):
                place = history.place_of(operation.end or 0)
                raise HistoryError(f"{place}: the response must be {shape}: {operation!s:.200}{_advice(model, history)}")
            yield operation.f, _exception(model, operation)
            continue
        others = [name for name, each in CLUSTER_MODELS.items() if operation.f in each.operations]
        if model not in CLUSTER_MODELS or not (others or is_simulated):
            place = history.place_of(operation.call)
            raise ModelError(f"{place}: model {model} does not support {operation!s:.200}{_advice(model, history)}")
        yield operation.f, _left_to(others)
    for event in messages:
        if event.f in own.messages:
            yield event.f, "they lack their time" if model == "lease" and event.time is None else ""
        elif event.f not in _CONTEXT:
            yield event.f, _left_to([name for name, each in CLUSTER_MODELS.items() if event.f in each.messages])


def _left_to(models: list[str]) -> str:
    return f"model {models[0]} checks them" if models else "no model checks them"


def _exception(model: str, operation: Operation) -> str:
    """Returns why a model skips an operation that it knows; "" if it does not."""
    if operation.f in _NEED_RESPONSE and operation.end is not None and operation.outcome is None:
        return "their response is not recorded"
    if model == "etcd" and operation.f == "range" and _is_object(operation.argument):
        request = dict(operation.argument)
        if request.get("serializable") or request.get("max_staleness_s") is not None or request.get("revision"):
            return "they read an earlier state, which model reads checks"
    return ""


def _advice(model: str, history: History) -> str:
    fitting = [name for name in VOCABULARIES if name != model and _fits(name, history)]
    return f"; try --model {' or '.join(fitting)}" if fitting else ""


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


def _is_object(value: Any) -> bool:
    """As `freeze` has converted it."""
    return isinstance(value, tuple) and all(
        isinstance(each, tuple) and len(each) == 2 and isinstance(each[0], str) for each in value
    )
