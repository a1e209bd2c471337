"""Requests to the leader. They wait while there is none, and are sent again when the leader changes.

    waiting ---a leader is known---> sent ---response---> done
       ^                               |---the leader has changed, or the request was lost
       '-------------------------------'

So only use it for requests that are safe to repeat (raftkv.server.peer.rpc).
"""

from collections.abc import Callable

from raftkv._runtime.clock import Clock
from raftkv.errors import (
    LeaderFailureTimeoutError,
    NoLeaderError,
    NotLeaderError,
    PeerUnreachableError,
    RequestTimeoutError,
    StoppedError,
    TooManyRequestsError,
)
from raftkv.server.peer.rpc import MAX_OUTSTANDING, PeerRpc, PendingLoad
from raftkv.server.raft.messages import NO_NODE
from raftkv.server.reply import Reply

_RETRYABLE = (NotLeaderError, NoLeaderError, PeerUnreachableError, RequestTimeoutError)
"""Errors that only mean that the node did not lead, or was not reached."""


class _PendingRequest:
    """A request without a response yet."""

    __slots__ = ("attempt", "body", "deadline", "kind", "reply", "target")

    def __init__(self, kind: int, body: bytes, deadline: float) -> None:
        self.kind = kind
        self.body = body
        self.deadline = deadline
        self.reply: Reply[bytes] = Reply()
        self.target = NO_NODE
        """The node that it was last sent to."""
        self.attempt: Reply[bytes] | None = None
        """The pending attempt; None while the request waits."""


class LeaderClient:
    """Sends this node's requests to the leader."""

    def __init__(self, peer_rpc: PeerRpc, clock: Clock, leader: Callable[[], int], *, timeout_s: float) -> None:
        self._peer_rpc = peer_rpc
        self._clock = clock
        self._leader = leader
        self._timeout_s = timeout_s
        self._requests: dict[_PendingRequest, None] = {}
        """In the order of their arrival. All have the same timeout, so also in that of their deadlines."""
        self._load = PendingLoad()

    def call(self, kind: int, body: bytes) -> Reply[bytes]:
        """Sends a request. Handled locally if this node leads."""
        request = _PendingRequest(kind, body, self._clock.now() + self._timeout_s)
        if not self._load.admit(kind, len(body), limit=MAX_OUTSTANDING):
            request.reply.set_exception(TooManyRequestsError())
            return request.reply
        self._requests[request] = None
        self._send(request)
        return request.reply

    def leader_changed(self) -> None:
        """Sends the requests to an earlier leader again, which may never respond."""
        leader = self._leader()
        for request in list(self._requests):
            if request.target != leader:
                self._give_up(request)
                self._send(request)

    def retry(self) -> None:
        """Sends waiting requests, and fails those that have timed out. Called at every tick."""
        now = self._clock.now()
        for request in list(self._requests):
            if request.reply.done():
                self._end(request)
            elif request.deadline <= now:
                error = RequestTimeoutError() if request.target == NO_NODE else LeaderFailureTimeoutError()
                self._end(request)
                request.reply.set_exception(error)
            elif request.attempt is None:
                self._send(request)

    def stop(self) -> None:
        """Fails all requests, because this node stops."""
        for request in list(self._requests):
            self._end(request)
            if not request.reply.done():
                request.reply.set_exception(StoppedError())

    def _send(self, request: _PendingRequest) -> None:
        leader = self._leader()
        if leader == NO_NODE:
            return
        request.target = leader
        attempt = self._peer_rpc.call(leader, request.kind, request.body, request.deadline - self._clock.now())
        request.attempt = attempt
        attempt.add_done_callback(lambda reply: self._on_response(request, reply))

    def _on_response(self, request: _PendingRequest, reply: Reply[bytes]) -> None:
        request.attempt = None
        error = reply.exception()
        if isinstance(error, _RETRYABLE) and request.deadline > self._clock.now():
            return  # the next tick or the next leader retries it
        self._end(request)
        if request.reply.done():
            return
        if error is None:
            request.reply.set_result(reply.result())
        else:
            request.reply.set_exception(error)

    def _give_up(self, request: _PendingRequest) -> None:
        if request.attempt is not None:
            request.attempt.cancel()
            request.attempt = None

    def _end(self, request: _PendingRequest) -> None:
        self._give_up(request)
        if request in self._requests:
            del self._requests[request]
            self._load.release(request.kind, len(request.body))
