"""Commands on their way through the log, and the replies that wait for them.

    queued ---offered---> bound to a term ---applied---> answered
       ^                      |
       '---- an entry of a later term was applied: the command never will be, so it is safe to propose it again
                              |
                              '---- a snapshot replaced entries that may contain it: failed, outcome unknown

The arrow back makes a change of leader invisible to clients. It depends on two facts: the leader appends a forwarded proposal
only in the term it was bound to (raft.messages.Propose), and terms never decrease along the log (Raft paper, 5.3). So when an
entry of a later term is applied, all proposals that are bound to an earlier one and not yet applied never will be.
"""

from collections import deque
from typing import Any

from google.protobuf.message import DecodeError

from raftkv._net.tracing import TraceContext, pack
from raftkv._net.wire import bytes_field, varint
from raftkv.errors import (
    LeaderFailureTimeoutError,
    MalformedRequestError,
    RequestError,
    RequestTimeoutError,
    RequestTooLargeError,
    StoppedError,
    TooManyRequestsError,
)
from raftkv.pb.command import Command, RequestId
from raftkv.server.encoding.tags import tag
from raftkv.server.reply import Reply
from raftkv.server.state.auth.store import AuthInfo

MAX_PENDING_BYTES: int = 256 * 1024 * 1024
"""The size of the commands that may wait at once."""
MAX_COMMAND_BYTES = 60 * 1024 * 1024
"""A larger command may not fit into a frame between members (raftkv.server.peer.framing), and would keep followers from all
later entries.
"""

_PROPOSAL_TAG = tag(Command, "proposal")
_REQUEST_ID_TAG = tag(Command, "request_id")
_USER_TAG = tag(Command, "user")
_AUTH_REVISION_TAG = tag(Command, "auth_revision")

UNBOUND = 0
"""The term of a proposal that was not offered to a leader yet."""


class Proposal:
    """One command with its reply."""

    __slots__ = (
        "caller",
        "change",
        "data",
        "deadline",
        "encoded",
        "identifier",
        "offered_at",
        "offers",
        "reply",
        "since",
        "term",
        "trace",
    )

    def __init__(self, identifier: int, data: bytes, reply: Reply[Any], since: float, deadline: float) -> None:
        self.identifier = identifier
        self.data = data
        self.reply = reply
        self.since = self.offered_at = since
        self.deadline = deadline
        self.trace: TraceContext | None = None
        """The trace that it belongs to, if that is recorded."""
        self.caller: object = None
        """The call that made it, for the line of a slow request."""
        self.term = UNBOUND
        self.offers = 0
        self.encoded = False
        """Whether the reply may get an encoded response."""
        self.change = False
        """Whether it is a membership change, which reaches the log through raftkv.server.replica.leader.conf_change_queue."""


class Proposals:
    """All proposals of this node, in the order of their arrival. All have the same timeout, so also in that of
    their deadlines.
    """

    def __init__(self, node_id: int, first_identifier: int, *, limit: int, timeout_s: float) -> None:
        """`first_identifier` must be unique across restarts, because entries of an earlier life may still be applied."""
        self._head = Command(proposer=node_id).SerializeToString()
        self._next = first_identifier
        self._limit = limit
        self._timeout_s = timeout_s
        self._pending: dict[int, Proposal] = {}
        self._pending_bytes = 0
        """The size of all commands in `_pending`."""
        self._queue: deque[Proposal] = deque()
        self.changes: deque[Proposal] = deque()
        """Membership changes that wait to be offered."""
        self._held: list[Proposal] = []
        self._newest_term = UNBOUND

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def queued(self) -> bool:
        """Whether proposals wait to be offered."""
        return bool(self._queue)

    def add(
        self,
        body: bytes,
        now: float,
        *,
        request_id: RequestId | None = None,
        auth_info: AuthInfo | None = None,
        internal: bool = False,
        trace: TraceContext | None = None,
        encoded: bool = False,
        caller: object = None,
    ) -> Reply[Any]:
        """Queues a command whose encoded body field is `body`. The reply gets the response or a RequestError. `internal`: a
        proposal of the node itself, which the limits do not apply to. `encoded`: the response may be an encoded message.

        Raises:
            TooManyRequestsError: too many proposals, or too many bytes, wait.
            RequestTooLargeError: more than MAX_COMMAND_BYTES.
            MalformedRequestError: the log entry could not be decoded.
        """
        if not internal:
            self._check_room(len(body))
        identifier = self._next
        self._next += 1
        data = self._head + _PROPOSAL_TAG + varint(identifier)
        if request_id is not None:
            data += bytes_field(_REQUEST_ID_TAG, request_id.SerializeToString())
        if auth_info is not None:
            if auth_info.user:
                data += bytes_field(_USER_TAG, auth_info.user.encode())
            if auth_info.revision:
                data += _AUTH_REVISION_TAG + varint(auth_info.revision)
        if trace is not None:
            data += Command(trace=pack(trace)).SerializeToString()
        data += body
        _check_readable(data)
        reply: Reply[Any] = Reply()
        proposal = Proposal(identifier, data, reply, now, now + self._timeout_s)
        proposal.trace = trace
        proposal.encoded = encoded
        proposal.caller = caller
        self._pending[identifier] = proposal
        self._pending_bytes += len(data)
        self._queue.append(proposal)
        return reply

    def _check_room(self, size: int) -> None:
        if size > MAX_COMMAND_BYTES:
            raise RequestTooLargeError
        if len(self._pending) >= self._limit or self._pending_bytes + size > MAX_PENDING_BYTES:
            raise TooManyRequestsError

    def _forget(self, identifier: int) -> Proposal | None:
        proposal = self._pending.pop(identifier, None)
        if proposal is not None:
            self._pending_bytes -= len(proposal.data)
        return proposal

    def add_conf_change(self, body: bytes, now: float) -> Reply[Any]:
        """As `add`, for a membership change."""
        reply = self.add(body, now)
        proposal = self._queue.pop()
        proposal.change = True
        self.changes.append(proposal)
        return reply

    def take_queued(self, max_bytes: int) -> list[Proposal]:
        """The next proposals to offer, in order, up to `max_bytes` of data but at least one."""
        taken: list[Proposal] = []
        room = max_bytes
        queue = self._queue
        while queue and (room >= len(queue[0].data) or not taken):
            proposal = queue.popleft()
            if proposal.reply.done():  # cancelled before it was offered
                self._forget(proposal.identifier)
                continue
            room -= len(proposal.data)
            taken.append(proposal)
        return taken

    def take_newest(self) -> Proposal:
        """The proposal that was added last, to offer it before the others."""
        return self._queue.pop()

    def hold_newest(self) -> None:
        """Keeps the proposal that was added last from being offered until `release_held`. It times out as others do."""
        self._held.append(self._queue.pop())

    def release_held(self) -> None:
        """Queues the held proposals, ahead of the others."""
        self.put_back(self._held)
        self._held = []

    def reject(self, proposal: Proposal, error: RequestError) -> None:
        """Fails a proposal that was taken, and that no leader took."""
        self._forget(proposal.identifier)
        _fail(proposal, error)

    def put_back(self, proposals: list[Proposal]) -> None:
        """Puts proposals that no leader took back to the front of the queue."""
        self._queue.extendleft(reversed(proposals))

    def bind(self, proposals: list[Proposal], term: int, now: float) -> None:
        """These proposals were offered to the leader of `term`."""
        for proposal in proposals:
            proposal.offered_at = now
            proposal.term = term
            proposal.offers += 1

    def term_applied(self, term: int) -> bool:
        """An entry of `term` is being applied: queues the proposals bound to an earlier one again. Returns whether there were
        any.
        """
        if term <= self._newest_term:
            return False
        self._newest_term = term
        dead = [p for p in self._pending.values() if UNBOUND < p.term < term]
        for proposal in dead:
            proposal.term = UNBOUND
        self.changes.extendleft([proposal for proposal in reversed(dead) if proposal.change])
        self._queue.extendleft([proposal for proposal in reversed(dead) if not proposal.change])
        return bool(dead)

    def replaced(self, term: int) -> None:
        """A snapshot whose last entry is of `term` replaced entries that were never applied here. They may contain proposals
        that were bound by then. Proposing these again could apply them twice, so their outcome is unknown.
        """
        for proposal in [p for p in self._pending.values() if UNBOUND < p.term <= term]:
            self._forget(proposal.identifier)
            _fail(proposal, LeaderFailureTimeoutError())

    def is_awaited(self, identifier: int) -> bool:
        """Whether the reply of a proposal still waits."""
        proposal = self._pending.get(identifier)
        return proposal is not None and not proposal.reply.done()

    def applied(self, identifier: int) -> Proposal | None:
        """Removes an applied proposal. Returns it if its reply still waits."""
        proposal = self._forget(identifier)
        if proposal is None or proposal.reply.done():
            return None
        return proposal

    def expire(self, now: float) -> int:
        """Fails the proposals that have timed out, and returns their number. They may still be applied."""
        expired: list[Proposal] = []
        for proposal in self._pending.values():
            if proposal.deadline > now:
                break
            expired.append(proposal)
        if not expired:
            return 0
        for proposal in expired:
            self._forget(proposal.identifier)
            _fail(proposal, LeaderFailureTimeoutError() if proposal.offers > 1 else RequestTimeoutError())
        self._queue = deque([p for p in self._queue if p.identifier in self._pending])
        self._held = [p for p in self._held if p.identifier in self._pending]
        for proposal in [p for p in self.changes if p.identifier not in self._pending]:
            self.changes.remove(proposal)
        return len(expired)

    def stop(self) -> None:
        """Fails all proposals, because this node stops."""
        for proposal in self._pending.values():
            _fail(proposal, StoppedError())
        self._pending.clear()
        self._pending_bytes = 0
        self._queue.clear()
        self._held.clear()
        self.changes.clear()


def _check_readable(data: bytes) -> None:
    """Raises MalformedRequestError if the entry cannot be decoded: that would stop all replicas for good. A message that can be
    decoded by itself may be nested too deeply one level further down, as it is in the log.
    """
    try:
        Command.FromString(data)
    except DecodeError as error:
        raise MalformedRequestError from error


def _fail(proposal: Proposal, error: RequestError) -> None:
    if not proposal.reply.done():
        proposal.reply.set_exception(error)
