"""RPC between nodes, beside Raft: a follower sends keepalives to the leader, the leader requests a hash from its followers.

    call ---> queued ---end of the turn---> sent ---PeerResponse---> the reply gets its body or its error
                                              |---peer disconnected, unreachable, timeout---> the reply gets an UnavailableError

At most once: requests or responses may be lost or late, so a failure leaves the outcome unknown. Send only what is safe to
repeat; everything else goes through the log.

Each method has room of its own, so that queries of clients never crowd out renewals of leases.

Numbers of an earlier life of this process are never used again, so that a late response is not taken for that to another
request.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import ClassVar

from raftkv._runtime.clock import Clock
from raftkv.errors import (
    Code,
    PeerUnreachableError,
    RequestError,
    RequestTimeoutError,
    StoppedError,
    TooManyRequestsError,
    UnimplementedError,
    error_of_status,
)
from raftkv.server.reply import Reply

MAX_OUTSTANDING = 10_000
"""Pending requests of this node, of each method. More are rejected here."""
MAX_SERVED = 1_000
"""Pending requests from one other node, of each method. More are rejected."""
MAX_PENDING_BYTES = 32 * 1024 * 1024
"""The size of either, from which on more are rejected."""


class PeerMethod(IntEnum):
    """The methods. Nodes of different versions exchange these numbers, so they are never reused."""

    RENEW_LEASES = 1
    LEASE_TIME_TO_LIVE = 2
    HASH = 3
    PROBE = 4
    OVERVIEW = 5
    LIGHTHOUSE = 6
    HEARTBEATS = 7
    STEPS = 8
    SHORTEN_LEASES = 9
    NEWEST_COMMAND = 10
    REVISIONS = 11
    REPORT_OWNERS = 12
    FIND_OWNERS = 13
    RECEIVES_SNAPSHOT = 14
    HASH_TABLES = 15
    LEADER_PRIORITY = 16
    LIST_CLIENTS = 17


@dataclass(frozen=True, slots=True)
class PeerRequest:
    """A request to another node."""

    source: int
    target: int
    number: int
    kind: int
    body: bytes
    term: ClassVar[int] = 0
    """Requests belong to no term."""


@dataclass(frozen=True, slots=True)
class PeerResponse:
    """The response: `body`, or a gRPC status other than OK with its message."""

    source: int
    target: int
    number: int
    body: bytes
    code: int = 0
    error: str = ""
    term: ClassVar[int] = 0


RPC_MESSAGES = (PeerRequest, PeerResponse)

Handler = Callable[[bytes, int], Reply[bytes]]
"""Handles the body of a request from a node (the second argument): returns a reply, or raises a RequestError. Called in the
middle of a turn, so it must be quick.
"""


class PendingLoad:
    """The number and the size of pending requests, by method."""

    def __init__(self) -> None:
        self._count: defaultdict[int, int] = defaultdict(int)  # a Counter runs Python code for each missing or deleted key
        self._bytes: defaultdict[int, int] = defaultdict(int)

    def admit(self, kind: int, size: int, *, limit: int) -> bool:
        """Counts a request. Returns False instead if `limit` of its method are pending, or MAX_PENDING_BYTES."""
        if self._count[kind] >= limit or self._bytes[kind] >= MAX_PENDING_BYTES:
            return False
        self._count[kind] += 1
        self._bytes[kind] += size
        return True

    def release(self, kind: int, size: int) -> None:
        """An admitted request has ended."""
        self._count[kind] -= 1
        self._bytes[kind] -= size
        if not self._count[kind]:  # other nodes choose the numbers of methods
            assert not self._bytes[kind], "each request is released once, with its size"
            del self._count[kind], self._bytes[kind]


class _Outstanding:
    """A request without a response yet."""

    __slots__ = ("deadline", "kind", "reply", "size", "target")

    def __init__(self, request: PeerRequest, deadline: float, reply: Reply[bytes]) -> None:
        self.target = request.target
        self.kind = request.kind
        self.size = len(request.body)
        self.deadline = deadline
        self.reply = reply


class PeerRpc:
    """One node's requests and responses. The replica sends what `take` returns, once at the end of each turn."""

    def __init__(self, node_id: int, clock: Clock, first_number: int, *, wake: Callable[[], None]) -> None:
        """`wake` is called when there is something to send."""
        self._node_id = node_id
        self._clock = clock
        self._next = first_number
        self._wake = wake
        self._members: frozenset[int] = frozenset()
        self._handlers: dict[int, Handler] = {}
        self._outstanding: dict[int, _Outstanding] = {}
        self._outstanding_load = PendingLoad()
        self._served: defaultdict[int, PendingLoad] = defaultdict(PendingLoad)
        self.lost_connections: Counter[int] = Counter()
        """How often the connection to each node was lost. Each time its process may have been replaced."""
        self._outgoing: list[PeerRequest | PeerResponse] = []
        self._stopped = False

    def register(self, kind: int, handler: Handler) -> None:
        """Registers the handler of a method."""
        assert kind not in self._handlers, f"requests of kind {kind} have a handler already"
        self._handlers[kind] = handler

    def set_members(self, node_ids: frozenset[int]) -> None:
        """Sets the nodes that can be called. Pending requests to nodes that are no longer members fail."""
        removed = self._members - node_ids
        self._members = node_ids
        for node_id in removed:
            self.lost(node_id)

    def call(self, node_id: int, kind: int, body: bytes, timeout_s: float) -> Reply[bytes]:
        """Sends a request to a node, which may be this one. The reply gets the response, the RequestError that the node
        returned, a PeerUnreachableError or a RequestTimeoutError. To cancel a request, cancel its reply.
        """
        reply: Reply[bytes] = Reply()
        if self._stopped:
            reply.set_exception(StoppedError())
        elif node_id == self._node_id:
            return self._handled(kind, body, node_id)
        elif node_id not in self._members:
            reply.set_exception(PeerUnreachableError())
        elif not self._outstanding_load.admit(kind, len(body), limit=MAX_OUTSTANDING):
            reply.set_exception(TooManyRequestsError())
        else:
            request = PeerRequest(self._node_id, node_id, self._next, kind, body)
            self._outstanding[self._next] = _Outstanding(request, self._clock.now() + timeout_s, reply)
            self._send(request)
            self._next += 1
        return reply

    def take(self) -> list[PeerRequest | PeerResponse]:
        """Returns the messages to send now."""
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    @property
    def waiting(self) -> bool:
        """Whether there are messages to send."""
        return bool(self._outgoing)

    # --- from the network ----------------------------------------------------------------------------------------------

    def received(self, message: PeerRequest | PeerResponse) -> None:
        """Handles a request or a response from another node."""
        if self._stopped:
            return
        if isinstance(message, PeerRequest):
            self._answer(message)
        else:
            self._settle(message)

    def lost(self, node_id: int) -> None:
        """The connection to that node closed. Requests and responses may be lost, so pending requests to it fail."""
        self.lost_connections[node_id] += 1
        doomed = [number for number, call in self._outstanding.items() if call.target == node_id]
        for number in doomed:
            self._fail(number, PeerUnreachableError())

    def expire(self) -> None:
        """Fails requests that have timed out. Called at every tick."""
        now = self._clock.now()
        doomed = [number for number, call in self._outstanding.items() if call.deadline <= now or call.reply.done()]
        for number in doomed:
            self._fail(number, RequestTimeoutError())

    def stop(self) -> None:
        """Fails all pending requests, because this node stops."""
        self._stopped = True
        self._outgoing = []
        for number in list(self._outstanding):
            self._fail(number, StoppedError())

    # --- inside ---------------------------------------------------------------------------------------------------

    def _send(self, message: PeerRequest | PeerResponse) -> None:
        self._outgoing.append(message)
        self._wake()

    def _handled(self, kind: int, body: bytes, source: int) -> Reply[bytes]:
        """The handler's reply. A RequestError that it raises becomes the response, too."""
        try:
            handler = self._handlers.get(kind)
            if handler is None:  # the node has a later version
                raise UnimplementedError(f"raftkv: this version does not know RPC method {kind}")
            return handler(body, source)
        except RequestError as error:
            refused: Reply[bytes] = Reply()
            refused.set_exception(error.with_traceback(None))  # its frames refer to the reply
            return refused

    def _answer(self, call: PeerRequest) -> None:
        if not self._served[call.source].admit(call.kind, len(call.body), limit=MAX_SERVED):
            self._send(_refusal(call, TooManyRequestsError()))
            return
        self._handled(call.kind, call.body, call.source).add_done_callback(lambda reply: self._answered(call, reply))

    def _answered(self, call: PeerRequest, reply: Reply[bytes]) -> None:
        self._served[call.source].release(call.kind, len(call.body))
        if self._stopped:
            return
        error = reply.exception()
        if error is None:
            self._send(PeerResponse(call.target, call.source, call.number, reply.result()))
        elif isinstance(error, RequestError):
            self._send(_refusal(call, error))
        else:
            raise error

    def _settle(self, answer: PeerResponse) -> None:
        call = self._outstanding.get(answer.number)
        if call is None or call.target != answer.source:
            return
        if answer.code != Code.OK:
            self._fail(answer.number, error_of_status(answer.code, answer.error))
            return
        self._forget(answer.number)
        if not call.reply.done():
            call.reply.set_result(answer.body)

    def _forget(self, number: int) -> _Outstanding | None:
        call = self._outstanding.pop(number, None)
        if call is not None:
            self._outstanding_load.release(call.kind, call.size)
        return call

    def _fail(self, number: int, error: RequestError) -> None:
        # Who is told may ask again or lose a peer, and so change what is outstanding.
        call = self._forget(number)
        if call is not None and not call.reply.done():
            call.reply.set_exception(error)


def _refusal(call: PeerRequest, error: RequestError) -> PeerResponse:
    return PeerResponse(call.target, call.source, call.number, b"", error.code, str(error))
