"""Sends the same requests to two servers and compares the complete responses.

    seed -> Generator -> request --+--> reference --+
               ^                   |                +--> equal, except for cluster id, member id, Raft term and ties?
               |                   +--> target -----+
               +--- revision, compacted revision

The servers start empty, so a seed determines the whole run. `Comparison.run` raises `ResponsesDifferError` at the first difference,
and `shrink.py` reduces the requests before it to the ones that cause it.
"""

from collections.abc import Sequence
from random import Random

from google.protobuf import text_format
from google.protobuf.message import Message

from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Caller, Failure
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.interop.conformance.generator import ALL, KEYS, MAX_TXN_OPS, Generator, large_value
from tests.interop.conformance.ties import normalize_ties

MAX_SHOWN_LENGTH = 4000


class ResponsesDifferError(AssertionError):
    """The two servers responded differently to the same request."""

    def __init__(self, request: Message, expected: Message | Failure, actual: Message | Failure, *, where: str) -> None:
        super().__init__(
            f"{where}\nrequest  {type(request).__name__} {shown(request)}\nexpected {shown(expected)}\nactual   {shown(actual)}"
        )
        self.request = request
        self.expected = expected
        self.actual = actual


class Comparison:
    """A reference and a target, which must give the same responses, starting with an empty store."""

    def __init__(
        self,
        reference: ServerCluster,
        target: ServerCluster,
        *,
        seed: int,
        keys: Sequence[bytes] = KEYS,
        serializable: bool = True,
    ) -> None:
        self._seed = seed
        self._reference = reference
        self._target = target
        self._generator = Generator(Random(seed), keys=keys, serializable=serializable)
        self.sent: list[Message] = []
        """The requests to which both responses were equal."""
        self.succeeded = 0

    def fill(self, keys: Sequence[bytes]) -> None:
        """Writes these keys, in transactions."""
        for start in range(0, len(keys), MAX_TXN_OPS):
            puts = [rpc.PutRequest(key=key, value=large_value(key)) for key in keys[start : start + MAX_TXN_OPS]]
            request = rpc.TxnRequest(success=[rpc.RequestOp(request_put=put) for put in puts])
            self._update_position(request, self.check(request))

    def run(self, count: int) -> None:
        """Sends `count` random requests, then reads all revisions that are not compacted."""
        self.send(count)
        self.read_history()

    def send(self, count: int) -> None:
        """Sends `count` random requests."""
        for _ in range(count):
            request = self._generator.request()
            self._update_position(request, self.check(request))

    def read_history(self) -> None:
        """Reads all keys at each revision that is not compacted."""
        position = self._generator.position
        for revision in range(max(1, position.compacted), position.revision + 1):
            self.check(rpc.RangeRequest(key=ALL, range_end=ALL, revision=revision))

    def check(self, request: Message) -> Message | Failure:
        """Sends a request to both clusters, each time to the next running node. Returns the response if both are equal."""
        expected = comparable(request, self._caller(self._reference).call(request))
        actual = comparable(request, self._caller(self._target).call(request))
        if expected != actual:
            raise ResponsesDifferError(request, expected, actual, where=f"seed {self._seed}, request {len(self.sent)}")
        self.sent.append(request)
        return expected

    def _caller(self, cluster: ServerCluster) -> Caller:
        callers = [node.caller for node in cluster.nodes if node.process.running]
        return callers[len(self.sent) % len(callers)]

    def _update_position(self, request: Message, response: Message | Failure) -> None:
        """Updates the generator's position from a response."""
        if isinstance(response, Failure):
            return
        self.succeeded += 1
        position = self._generator.position
        position.revision = response.header.revision  # type: ignore[attr-defined]  # every response of the service has a header
        if isinstance(request, rpc.CompactionRequest):
            position.compacted = request.revision


def comparable(request: Message, response: Message | Failure) -> Message | Failure:
    """Returns the response without the fields that may differ between two clusters."""
    if not isinstance(response, Failure):
        header: rpc.ResponseHeader = response.header  # type: ignore[attr-defined]  # every response of the service has a header
        header.ClearField("cluster_id")
        header.ClearField("member_id")
        header.ClearField("raft_term")
        normalize_ties(request, response)
    return response


def shown(message: Message | Failure) -> str:
    """Returns the message in one line, truncated if it is very long."""
    if isinstance(message, Failure):
        return f"{message.code.name} {message.details!r}"
    text = text_format.MessageToString(message, as_one_line=True)
    return text if len(text) <= MAX_SHOWN_LENGTH else f"{text[:MAX_SHOWN_LENGTH]}... ({len(text)} characters)"
