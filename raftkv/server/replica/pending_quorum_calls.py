"""The lighthouse calls that wait for a quorum on this node, and the heartbeats of groups that arrived here.

    Quorum    --> a ticket, sent to the leader at the end of the turn; all waiting ones again twice a second, and to a new
    leader
    Heartbeat --> answered at once, sent to the leader ten times a second
    a quorum is applied here --> the calls with its tickets are answered, all in one turn

Only quorums go through the log. Messages to the leader may be lost; the periodic complete lists repair that, and also show
which calls have ended.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Iterable, Sequence

from google.protobuf.message import DecodeError

from raftkv._runtime.clock import Clock
from raftkv.errors import RequestError, StoppedError, TooManyRequestsError, UnavailableError
from raftkv.pb.lighthouse import LighthouseAnswers, LighthouseNews
from raftkv.pb.torchft import LighthouseQuorumResponse, QuorumMember
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.raft.messages import NO_NODE
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply

POLL_INTERVAL_S = 0.1
"""The interval at which new calls and heartbeats are sent."""
FULL_REPORT_INTERVAL_S = 0.5
"""The interval at which the leader gets a complete list of the waiting calls."""
MAX_CALLS = 10_000
"""Calls that may wait on a node."""
MAX_CALLS_BYTES = 8 * 1024 * 1024
"""The size of all their members together, because one message to the leader, and one entry of the log, may contain
all of them.
"""
MAX_HEARTBEATS = 10_000
"""Groups in one message to the leader. Heartbeats of more are rejected."""


class _Call:
    __slots__ = ("job", "member", "reply", "since", "size")

    def __init__(self, job: str, member: QuorumMember, since: float) -> None:
        self.job = job
        self.member = member
        self.since = since
        self.size = member.ByteSize()
        self.reply: Reply[bytes] = Reply()


class PendingQuorumCalls:
    """The waiting calls of one node. Every node has an instance."""

    def __init__(self, replica: Replica, clock: Clock, loop: AbstractEventLoop) -> None:
        self._replica = replica
        self._clock = clock
        self._loop = loop
        self._calls: dict[int, _Call] = {}
        """By ticket."""
        self._bytes = 0
        """The size of their members."""
        self._next = replica.rng.getrandbits(43) << 20
        """Tickets are unique across nodes and restarts."""
        self._new: list[int] = []
        """Tickets that were not sent to the leader yet."""
        self._heartbeats: dict[tuple[str, str], None] = {}
        """Job and group of the heartbeats to send."""
        self._informed_leader = NO_NODE
        """The leader that got the last complete list, and the time of that."""
        self._informed_at = 0.0
        self._leader_has_calls = False
        """Whether the leader has got any waiting calls of this node."""
        self._timer: TimerHandle | None = None
        self._stopped = False
        self.quorums = 0
        """Quorums of all jobs that were applied here since the start."""

    def start(self) -> None:
        """Starts to send calls to the leader."""
        self._replica.machine.lighthouses.observers.append(self)
        self._timer = self._loop.call_later(POLL_INTERVAL_S, self._poll)

    def stop(self) -> None:
        """Fails all calls. Clients must retry at another node."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for ticket in list(self._calls):
            self._fail(ticket, StoppedError())

    @property
    def waiting(self) -> int:
        """The number of waiting calls."""
        return len(self._calls)

    # --- calls of clients ------------------------------------------------------------------------------------------------

    def call(self, job: str, member: QuorumMember) -> Reply[bytes]:
        """Waits for the next quorum with this group. The reply gets an encoded LighthouseQuorumResponse.

        Raises:
            TooManyRequestsError: too many calls wait here; the reply gets it if the leader has too many groups or jobs.
            StoppedError: the node is stopping.
        """
        if self._stopped:
            raise StoppedError
        if len(self._calls) >= MAX_CALLS:
            raise TooManyRequestsError
        call = _Call(job, member, self._clock.now())
        if self._bytes + call.size > MAX_CALLS_BYTES:
            raise TooManyRequestsError
        ticket, self._next = self._next, self._next + 1
        self._calls[ticket] = call
        self._bytes += call.size
        if not self._new:
            self._replica.at_next_turn(self._send_new)
        self._new.append(ticket)
        return call.reply

    def heartbeat(self, job: str, group: str) -> None:
        """Records a heartbeat of a group. Raises TooManyRequestsError."""
        if len(self._heartbeats) >= MAX_HEARTBEATS:
            raise TooManyRequestsError
        self._heartbeats[job, group] = None

    # --- to the leader ---------------------------------------------------------------------------------------------------

    def _send_new(self) -> None:
        new, self._new = self._new, []
        if self._informed_leader == self._replica.leader:  # otherwise the next poll sends a complete list
            self._send([ticket for ticket in new if ticket in self._calls], whole=False)

    def _poll(self) -> None:
        if self._replica.failed.done():
            return
        self._timer = self._loop.call_later(POLL_INTERVAL_S, self._poll)
        for ticket in [ticket for ticket, call in self._calls.items() if call.reply.done()]:
            self._take(ticket)
        leader, now = self._replica.leader, self._clock.now()
        if leader == NO_NODE:
            self._informed_leader = NO_NODE
        elif leader != self._informed_leader or (
            now - self._informed_at >= FULL_REPORT_INTERVAL_S and (self._calls or self._leader_has_calls)
        ):
            self._informed_leader, self._informed_at, self._leader_has_calls = leader, now, False
            self._send(self._calls, whole=True)
        elif self._heartbeats:
            self._send((), whole=False)

    def _send(self, tickets: Iterable[int], *, whole: bool) -> None:
        report, now = LighthouseNews(whole=whole), self._clock.now()
        for ticket in tickets:
            call = self._calls[ticket]
            age_ms = int(1000 * (now - call.since))
            report.waiting.add(ticket=ticket, job=call.job, age_ms=age_ms, member=call.member)
            self._leader_has_calls = True
        by_job: dict[str, list[str]] = {}
        for job, group in self._heartbeats:
            by_job.setdefault(job, []).append(group)
        self._heartbeats.clear()
        for job, groups in by_job.items():
            report.heartbeats.add(job=job, replica_ids=groups)
        leader = self._informed_leader
        timeout_s = FULL_REPORT_INTERVAL_S + 2 * self._replica.flow_control.quorum_latency_s
        answer = self._replica.peer_rpc.call(leader, PeerMethod.LIGHTHOUSE, report.SerializeToString(), timeout_s)
        answer.add_done_callback(lambda reply: self._on_response(leader, reply))

    def _on_response(self, leader: int, reply: Reply[bytes]) -> None:
        if reply.exception() is not None:
            if leader == self._informed_leader:
                self._informed_leader = NO_NODE  # it may not lead yet, or no longer: the next poll sends a complete list
            return
        try:
            answers_ = LighthouseAnswers.FromString(reply.result())
            for answer in answers_.answers:
                self._answer(answer.tickets, answer.response)
        except DecodeError:
            return  # a malformed response counts as none
        for ticket in answers_.refused:
            self._fail(ticket, TooManyRequestsError())

    # --- answers ---------------------------------------------------------------------------------------------------------

    def formed(self, job: str, tickets: Sequence[int], response: bytes) -> None:  # noqa: ARG002 (see QuorumObserver: the tickets are enough)
        """See QuorumObserver."""
        self.quorums += 1
        self._answer(tickets, response)

    def _answer(self, tickets: Sequence[int], response: bytes) -> None:
        """The leader can only estimate which of a group's calls is the latest. A call with another state than the quorum's fails:
        a restarted group must not conclude that it has the step of its previous process.
        """
        if self._calls.keys().isdisjoint(tickets):
            return
        members = {member.replica_id: member for member in LighthouseQuorumResponse.FromString(response).quorum.participants}
        for call in map(self._take, tickets):
            if call is None or call.reply.done():
                continue
            if members.get(call.member.replica_id) == call.member:
                call.reply.set_result(response)
            else:
                call.reply.set_exception(UnavailableError("raftkv: the quorum has another request of this replica group"))

    def _fail(self, ticket: int, error: RequestError) -> None:
        call = self._take(ticket)
        if call is not None and not call.reply.done():
            call.reply.set_exception(error)

    def _take(self, ticket: int) -> _Call | None:
        """Removes a call."""
        call = self._calls.pop(ticket, None)
        if call is not None:
            self._bytes -= call.size
        return call
