"""The keys and targets of requests, as fields of audit lines. Only the fields named here are read, so no line has a value or a
password, whatever is added to a request later.
"""

from base64 import b64encode
from collections.abc import Iterator, Mapping
from typing import Any, Final

from raftkv.pb import rpc
from raftkv.pb.pool import is_repeated
from raftkv.pb.update import Change, UpdateRequest

Facts = dict[str, Any]

MAX_TEXT: Final = 1024
"""Longer keys and names are cut."""

_NAMES: Final[Mapping[str, str]] = {
    **{name: name for name in ("key", "range_end", "prefix", "name", "role", "job", "node", "step", "alarm", "version")},
    **{name: name for name in ("max_bytes", "max_keys", "max_watches", "requests_per_second")},
    "user": "name",
    "action": "mode",
    "permType": "permission",
    "peerURLs": "peer_urls",
    "isLearner": "learner",
    "TTL": "ttl",
    "revision": "at_revision",
}
"""Maps fields of requests to those of lines."""
_IDS: Final = frozenset({"ID", "targetID", "memberID", "lease"})
_NESTED: Final = frozenset(
    {"perm", "quota", "leader", "change", "report", "preempt", "acknowledge_preemption", "announce", "hand_over"}
)


def target_of(request: Any) -> Facts:
    """Returns what a request is about. For one with several keys, that is the first of them."""
    if isinstance(request, rpc.TxnRequest):
        operations = [*request.success, *request.failure]
        writes = [each for each in operations if not each.HasField("request_range")]
        for operation in writes or operations:
            if kind := operation.WhichOneof("request"):
                return target_of(getattr(operation, kind))
        return text_fact("key", request.compare[0].key) if request.compare else {}
    if isinstance(request, UpdateRequest) and request.changes:
        return text_fact("key", request.prefix + request.changes[0].key)
    facts: Facts = {}
    for field in request.DESCRIPTOR.fields:
        if field.name in _NAMES or field.name in _IDS or field.name in _NESTED:
            facts.update(_field_facts(request, field))
    return facts


def _field_facts(request: Any, field: Any) -> Facts:
    name, value = field.name, getattr(request, field.name)
    if field.enum_type is not None:
        known = field.enum_type.values_by_number.get(value)
        return {_NAMES[name]: value if known is None else known.name.lower()}
    if not (request.HasField(name) if field.has_presence else value):
        return {}
    if field.message_type is not None:
        return target_of(value) if name in _NESTED and not is_repeated(field) else {}
    if name in _IDS:
        return {"lease" if name == "lease" or "Lease" in request.DESCRIPTOR.name else "id": f"{value:x}"}
    if isinstance(value, int):
        return {_NAMES[name]: value}
    return text_fact(_NAMES[name], value if isinstance(value, bytes | str) else ",".join(value))


def text_fact(name: str, data: bytes | str) -> Facts:
    """Returns a key or name as text, or as base64 in `<name>_base64` if it is not UTF-8. `<name>_size` marks one that is cut."""
    try:
        facts: Facts = {name: (data if isinstance(data, str) else data.decode())[:MAX_TEXT]}
    except UnicodeDecodeError:
        assert isinstance(data, bytes)
        facts = {name + "_base64": b64encode(data[:MAX_TEXT]).decode()}
    if len(data) > MAX_TEXT:
        facts[name + "_size"] = len(data)
    return facts


def printable(facts: Facts) -> Facts:
    """Escapes control characters, because the member's log may be a terminal."""
    return {
        name: repr(fact)[1:-1] if isinstance(fact, str) and not fact.isprintable() else fact for name, fact in facts.items()
    }


def deletes_range(request: rpc.TxnRequest) -> bool:
    """Returns whether any branch deletes a range."""
    for operation in [*request.success, *request.failure]:
        if operation.request_delete_range.range_end or (
            operation.HasField("request_txn") and deletes_range(operation.request_txn)
        ):
            return True
    return False


def txn_changes(request: rpc.TxnRequest, response: rpc.TxnResponse | None) -> Iterator[tuple[str, Facts]]:
    """Yields the action and the keys of each write that a transaction has made. Without a response: that it may have made."""
    if response is None:
        operations = [*request.success, *request.failure]
    else:
        operations = list(request.success if response.succeeded else request.failure)
    for position, operation in enumerate(operations):
        result = response.responses[position] if response is not None and position < len(response.responses) else None
        if operation.HasField("request_put"):
            yield "Put", _put_facts(operation.request_put)
        elif operation.HasField("request_txn"):
            yield from txn_changes(operation.request_txn, None if result is None else result.response_txn)
        elif operation.HasField("request_delete_range"):
            if result is None:
                yield "DeleteRange", target_of(operation.request_delete_range)
            elif deleted := result.response_delete_range.deleted:
                yield "DeleteRange", {**target_of(operation.request_delete_range), "deleted": deleted}


def _put_facts(request: rpc.PutRequest) -> Facts:
    """As `target_of`, but faster."""
    facts = text_fact("key", request.key)
    if lease := request.lease:
        facts["lease"] = f"{lease:x}"
    return facts


def update_changes(request: UpdateRequest) -> Iterator[tuple[str, Facts]]:
    """Yields the action and the key of each change."""
    for change in request.changes:
        yield "Update", {**text_fact("key", request.prefix + change.key), "mode": Change.Kind.Name(change.kind).lower()}
