"""Converts requests, responses and log entries between protobuf and the checkers' values.

Text is Latin-1, which maps each byte to one character and keeps their order.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf.message import Message

from raftkv.client.transport import method
from raftkv.pb import kv, rpc
from raftkv.pb.command import Command
from raftkv.pb.raft import MembershipChange
from raftkv.pb.update import Change
from raftkv.server.raft.messages import Entry as LogEntry
from raftkv.server.raft.messages import EntryKind
from raftkv_jepsen.replay import CommittedRequest
from raftkv_jepsen.store import EMPTY, apply, parse_request

Fields = dict[str, Any]
LoggedRequest = tuple[str, Fields]

_RESULTS = {rpc.Compare.EQUAL: "=", rpc.Compare.GREATER: ">", rpc.Compare.LESS: "<", rpc.Compare.NOT_EQUAL: "!="}
_RESULT_NUMBERS = {sign: number for number, sign in _RESULTS.items()}
_TARGETS = {
    rpc.Compare.VERSION: ("version", "version"),
    rpc.Compare.CREATE: ("create", "create_revision"),
    rpc.Compare.MOD: ("mod", "mod_revision"),
    rpc.Compare.VALUE: ("value", "value"),
    rpc.Compare.LEASE: ("lease", "lease"),
}
_TARGET_NUMBERS = {name: (number, field) for number, (name, field) in _TARGETS.items()}


def to_text(data: bytes) -> str:
    """Converts bytes to Latin-1 text."""
    return data.decode("latin-1")


def to_bytes(letters: str) -> bytes:
    """Converts Latin-1 text to bytes."""
    return letters.encode("latin-1")


def to_row(key_value: kv.KeyValue) -> tuple[str, str, int, int, int, int]:
    """Returns a key as a row of the checkers."""
    return (
        to_text(key_value.key),
        to_text(key_value.value),
        key_value.create_revision,
        key_value.mod_revision,
        key_value.version,
        key_value.lease,
    )


# --- requests ------------------------------------------------------------------------------------------------------


def request_message(f: str, fields: Fields) -> Message:  # noqa: PLR0911 (one for each kind of request)
    """Returns the protobuf request with these fields."""
    match f:
        case "range":
            return rpc.RangeRequest(
                key=to_bytes(fields["key"]),
                range_end=to_bytes(fields.get("range_end", "")),
                revision=fields.get("revision", 0),
                limit=fields.get("limit", 0),
                count_only=fields.get("count_only", False),
                serializable=fields.get("serializable", False),
            )
        case "put":
            return rpc.PutRequest(key=to_bytes(fields["key"]), value=to_bytes(fields["value"]), lease=fields.get("lease", 0))
        case "delete":
            return rpc.DeleteRangeRequest(key=to_bytes(fields["key"]), range_end=to_bytes(fields.get("range_end", "")))
        case "txn":
            return rpc.TxnRequest(
                compare=[_compare(*each) for each in fields.get("compare", ())],
                success=[_operation(*step) for step in fields.get("success", ())],
                failure=[_operation(*step) for step in fields.get("failure", ())],
            )
        case "compact":
            return rpc.CompactionRequest(revision=fields["revision"])
        case "lease_grant":
            return rpc.LeaseGrantRequest(ID=fields["id"], TTL=fields["ttl"])
        case "lease_revoke":
            return rpc.LeaseRevokeRequest(ID=fields["id"])
    raise AssertionError(f"unknown request {f}")


def _compare(key: str, target: str, result: str, operand: Any, range_end: str = "") -> rpc.Compare:
    number, field = _TARGET_NUMBERS[target]
    value = to_bytes(operand) if target == "value" else operand
    operands: dict[str, Any] = {field: value, "range_end": to_bytes(range_end)}
    return rpc.Compare(key=to_bytes(key), target=number, result=_RESULT_NUMBERS[result], **operands)


def _operation(f: str, fields: Fields) -> rpc.RequestOp:
    name = {"range": "request_range", "put": "request_put", "delete": "request_delete_range", "txn": "request_txn"}[f]
    return rpc.RequestOp(**{name: request_message(f, fields)})  # type: ignore[arg-type] # one field of several types


METHODS: dict[str, method.Method[Any]] = {
    "range": method.RANGE,
    "put": method.PUT,
    "delete": method.DELETE_RANGE,
    "txn": method.TXN,
    "compact": method.COMPACT,
    "lease_grant": method.LEASE_GRANT,
    "lease_revoke": method.LEASE_REVOKE,
}


# --- responses --------------------------------------------------------------------------------------------------------


def response_fields(f: str, response: Any) -> Fields:
    """Returns the fields of a response and the revision of its header."""
    return {**_result_fields(f, response), "revision": response.header.revision}


def _result_fields(f: str, response: Any) -> Fields:
    result: Fields = {}
    match f:
        case "range":
            rows = tuple(to_row(each) for each in response.kvs)
            result = {"kvs": rows, "count": response.count, "more": response.more}
        case "put" if response.HasField("prev_kv"):
            result = {"prev": to_row(response.prev_kv)}
        case "delete":
            before = {"prev": tuple(to_row(each) for each in response.prev_kvs)} if response.prev_kvs else {}
            result = {"deleted": response.deleted, **before}
        case "txn":
            result = {"succeeded": response.succeeded, "responses": tuple(_nested_responses(response.responses))}
        case "lease_grant":
            result = {"id": response.ID, "ttl": response.TTL}
    return result


_NESTED = {"response_range": "range", "response_put": "put", "response_delete_range": "delete", "response_txn": "txn"}


def _nested_responses(responses: Iterable[rpc.ResponseOp]) -> Iterator[Fields]:
    for each in responses:
        name = each.WhichOneof("response")
        assert name is not None, "each operation of a transaction has a response"
        yield _result_fields(_NESTED[name], getattr(each, name))


# --- the log -----------------------------------------------------------------------------------------------------------


class CommittedLogReader:
    """Reads committed entries in order."""

    def __init__(self) -> None:
        self._request_ids: set[tuple[bytes, int]] = set()
        self._leases: set[int] = set()
        self._store, self._applied = EMPTY, 0
        """The result of the first `_applied` steps."""
        self.steps: list[LoggedRequest] = []
        """The requests read so far: (name, fields)."""
        self.indexes: list[int] = []
        """The log index of each."""
        self.expired: list[tuple[int, int]] = []
        """(log index, lease) of each lease that expired."""

    def read(self, entries: Iterable[LogEntry]) -> list[CommittedRequest]:
        """Returns the requests in the entries that change keys or leases."""
        return [request for entry in entries for request in self._read_entry(entry)]

    def _read_entry(self, entry: LogEntry) -> Iterator[CommittedRequest]:
        encoded = entry.data
        if entry.kind == EntryKind.MEMBERSHIP:
            encoded = MembershipChange.FromString(encoded).context
        command = Command.FromString(encoded)
        body = command.WhichOneof("body")
        if body is None or self._is_duplicate(command):
            return
        for f, fields in self._requests_in(body, getattr(command, body), entry):
            self.steps.append((f, fields))
            self.indexes.append(entry.index)
            yield CommittedRequest(parse_request(f, fields), expired=f == "lease_expire")

    def _is_duplicate(self, command: Command) -> bool:
        """Returns whether a request with the same id was applied before."""
        if not command.HasField("request_id"):
            return False
        name = (command.request_id.client, command.request_id.sequence)
        if name in self._request_ids:
            return True
        self._request_ids.add(name)
        return False

    def _requests_in(self, body: str, request: Any, entry: LogEntry) -> Iterator[LoggedRequest]:
        match body:
            case "put" | "delete_range" | "txn":
                yield _step({"put": "put", "delete_range": "delete", "txn": "txn"}[body], request)
            case "claim":
                yield _step("txn", request)
            case "update" if not request.prefix and [each.kind for each in request.changes] == [Change.ADD]:
                yield from self._addition(request.changes[0])
            case "compact":
                yield "compact", {"revision": request.revision}
            case "lease_grant":
                self._leases.add(request.ID)
                yield "lease_grant", {"id": request.ID, "ttl": request.TTL}
            case "lease_revoke":
                self._leases.discard(request.ID)
                yield "lease_revoke", {"id": request.ID}
            case "expire_leases" if request.term == entry.term:
                for lease in dict.fromkeys(request.ids):
                    if lease in self._leases:
                        self._leases.discard(lease)
                        self.expired.append((entry.index, lease))
                        yield "lease_expire", {"id": lease}

    def _addition(self, change: Change) -> Iterator[LoggedRequest]:
        """The addition of a counter, as the put of its sum."""
        for f, fields in self.steps[self._applied :]:
            self._store, _ = apply(self._store, parse_request(f, fields))
        self._applied = len(self.steps)
        key = to_text(change.key)
        row = self._store.rows.get(key)
        if row is None or row.value.removeprefix("-").isdecimal():
            yield "put", {"key": key, "value": str((int(row.value) if row else 0) + change.amount)}


def _step(f: str, request: Any) -> LoggedRequest:
    match f:
        case "put":
            fields: Fields = {"key": to_text(request.key), "value": to_text(request.value)}
            if request.lease:
                fields["lease"] = request.lease
            return f, fields
        case "delete":
            return f, _with_end({"key": to_text(request.key)}, request)
        case "range":
            fields = _with_end({"key": to_text(request.key)}, request)
            return f, fields | {"limit": request.limit} if request.limit else fields
    return f, {
        "compare": tuple(to_condition(each) for each in request.compare),
        "success": tuple(_nested(each) for each in request.success),
        "failure": tuple(_nested(each) for each in request.failure),
    }


def _with_end(fields: Fields, request: Any) -> Fields:
    if request.range_end:
        fields["range_end"] = to_text(request.range_end)
    return fields


def _nested(operation: rpc.RequestOp) -> LoggedRequest:
    name = operation.WhichOneof("request")
    assert name is not None, "each operation of a transaction has a request"
    f = {"request_range": "range", "request_put": "put", "request_delete_range": "delete", "request_txn": "txn"}[name]
    return _step(f, getattr(operation, name))


def to_condition(compare: rpc.Compare) -> tuple[Any, ...]:
    """Returns a compare as the fields of the checkers' `Compare`."""
    name, field = _TARGETS[compare.target]
    operand = getattr(compare, field)
    found = (to_text(compare.key), name, _RESULTS[compare.result], to_text(operand) if name == "value" else operand)
    return (*found, to_text(compare.range_end)) if compare.range_end else found
