"""Sends requests to the store and records each as an operation of the history `store`.

The client's error determines the outcome: the request had no effect (`fail`), or it may have had one (`info`). After `info` the
process continues under another name, as in Jepsen.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from google.protobuf.message import Message

from raftkv.client import Client
from raftkv.client.request import is_read
from raftkv.client.transport.method import PUT, RANGE, READ_TXN, TXN, Method
from raftkv.errors import (
    ConnectError,
    DeadlineExceededError,
    LeaseNotFoundError,
    NoLeaderError,
    NotLeaderError,
    OutcomeUnknownError,
    RaftKVError,
    TooManyRequestsError,
)
from raftkv.pb import kv, rpc
from raftkv_chaos.live.recorder import STORE, HistoryRecorder
from raftkv_jepsen.history import EventType

NO_EFFECT_ERRORS = (
    ConnectError,
    DeadlineExceededError,
    LeaseNotFoundError,
    NoLeaderError,
    NotLeaderError,
    TooManyRequestsError,
)
"""Errors after which a write certainly had no effect. The client raises DeadlineExceededError only if nothing was sent."""
KEPT_LEASES = 8
"""Older leases of a worker are left to expire, which takes at most five seconds."""
TARGETS = {"value": rpc.Compare.VALUE, "create": rpc.Compare.CREATE, "mod": rpc.Compare.MOD}

Step = tuple[str, dict[str, Any]]
Condition = tuple[str, str, str, Any]
"""(key, target, result, operand), as in raftkv_jepsen.store."""


class NoResponseError(Exception):
    """A call without a response. `unknown`: whether it may have had an effect."""

    def __init__(self, error: RaftKVError | str, *, unknown: bool) -> None:
        super().__init__(str(error))
        self.unknown = unknown


def no_response(error: RaftKVError, *, writes: bool) -> NoResponseError:
    """Converts an error of the client."""
    had_no_effect = isinstance(error, NO_EFFECT_ERRORS) and not isinstance(error, OutcomeUnknownError)
    return NoResponseError(error, unknown=writes and not had_no_effect)


class RecordingClient:
    """A client whose operations are recorded as those of one process, with a name that changes after an unknown outcome."""

    def __init__(self, name: str, client: Client, recorder: HistoryRecorder, prefix: str) -> None:
        self.prefix = prefix
        self.raw = client
        """For requests that the caller records with `record`."""
        self.recorder = recorder
        self.leases: deque[int] = deque(maxlen=KEPT_LEASES)
        """The last leases that it was granted."""
        self._name = name
        self._unknown_outcomes = 0

    @property
    def process(self) -> str:
        """The current name in the histories."""
        return f"{self._name}.{self._unknown_outcomes}" if self._unknown_outcomes else self._name

    async def record(
        self, history: str, f: str, value: Any, send: Callable[[], Awaitable[Any]], *, key: Any = None, writes: bool = True
    ) -> Any:
        """Records an operation. `send` sends the request and returns the value of its completion.

        Raises:
            NoResponseError: there is no response. That is recorded, too.
        """
        process = self.process
        self.recorder.note(history, "invoke", process, f, value, key=key)
        try:
            response = await send()
        except (RaftKVError, NoResponseError) as error:
            outcome = error if isinstance(error, NoResponseError) else no_response(error, writes=writes)
            self._unknown_outcomes += outcome.unknown
            kind: EventType = "info" if outcome.unknown else "fail"
            self.recorder.note(history, kind, process, f, value, key=key, error=str(outcome)[:300])
            raise outcome from error
        self.recorder.note(history, "ok", process, f, response, key=key)
        return response

    async def call(self, f: str, value: dict[str, Any]) -> dict[str, Any]:
        """Sends a request to the store. Request and response have the form of raftkv_jepsen.store."""
        method, message = request(f, value)

        async def send() -> dict[str, Any]:
            response = await self.raw.call(method, message)
            self.recorder.saw_term(response.header.raft_term)
            return response_fields(response)

        recorded: dict[str, Any] = await self.record(STORE, f, value, send, writes=method not in {RANGE, READ_TXN})
        return recorded


def request(f: str, value: dict[str, Any]) -> tuple[Method[Any], Message]:
    """Returns the method and the message of a request."""
    if f == "range":
        return RANGE, _range(value)
    if f == "put":
        return PUT, _put(value)
    message = rpc.TxnRequest(
        compare=[_compare(condition) for condition in value.get("compare", ())],
        success=_steps(value.get("success", ())),
        failure=_steps(value.get("failure", ())),
    )
    return (READ_TXN if is_read(message) else TXN), message


def _range(value: dict[str, Any]) -> rpc.RangeRequest:
    return rpc.RangeRequest(
        key=value["key"].encode(), range_end=value.get("range_end", "").encode(), serializable=value.get("serializable", False)
    )


def _put(value: dict[str, Any]) -> rpc.PutRequest:
    return rpc.PutRequest(key=value["key"].encode(), value=value["value"].encode(), lease=value.get("lease", 0))


def _compare(condition: Condition) -> rpc.Compare:
    key, target, _, operand = condition
    compare = rpc.Compare(key=key.encode(), target=TARGETS[target], result=rpc.Compare.EQUAL)
    if target == "value":
        compare.value = operand.encode()
    elif target == "create":
        compare.create_revision = operand
    else:
        compare.mod_revision = operand
    return compare


def _steps(steps: Sequence[Step]) -> list[rpc.RequestOp]:
    return [
        rpc.RequestOp(request_range=_range(value)) if f == "range" else rpc.RequestOp(request_put=_put(value))
        for f, value in steps
    ]


def response_fields[Response: Message](response: Response) -> dict[str, Any]:
    """Returns the response in the form of raftkv_jepsen.store."""
    if isinstance(response, rpc.TxnResponse):
        parts = [_nested_fields(each) for each in response.responses]
        return {"succeeded": response.succeeded, "responses": parts, "revision": response.header.revision}
    if isinstance(response, rpc.RangeResponse):
        return {**_range_fields(response), "revision": response.header.revision}
    assert isinstance(response, rpc.PutResponse)
    return {"revision": response.header.revision}


def _nested_fields(response: rpc.ResponseOp) -> dict[str, Any]:
    return _range_fields(response.response_range) if response.WhichOneof("response") == "response_range" else {}


def _range_fields(response: rpc.RangeResponse) -> dict[str, Any]:
    return {"kvs": [row(each) for each in response.kvs], "count": response.count}


def row(found: kv.KeyValue) -> list[Any]:
    """Returns a key as a raftkv_jepsen.store.Row."""
    key, value = found.key.decode(), found.value.decode()
    return [key, value, found.create_revision, found.mod_revision, found.version, found.lease]
