"""Moves leadership to the voter with the highest --leader-priority, as Apache Ratis and SOFAJRaft do.

    voter with a priority --- its priority, each second ---> leader --- transfers after STABLE_S of reports without lag

Priorities are not in the log, and elections ignore them. A member with the default priority, 0, sends no reports. Neither does one that
is stopping or reaches no quorum, and a transfer begins only on the arrival of a report.

`move-leader` and a resignation over a stalled disk suspend transfers, which would undo them. The suspension is sent to all members,
and reports and their responses repeat it, so it survives the restart of a member.

Writes wait during a transfer, so each attempt doubles this member's delay before the next one to that voter, until it sees the voter lead.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from struct import Struct

import structlog

from raftkv._runtime.clock import Clock
from raftkv.errors import MalformedRequestError
from raftkv.server.peer.rpc import PeerMethod, PeerRpc
from raftkv.server.raft.messages import NO_NODE
from raftkv.server.raft.raft import Raft
from raftkv.server.reply import Reply

log = structlog.get_logger(__name__)

INTERVAL_S = 1.0
MAX_GAP_S = 5.0
"""A longer gap between two reports, or a longer lag behind the log, restarts STABLE_S."""
STABLE_S = 60.0
SUSPENSION_S = 600
MIN_BACKOFF_S = 120.0
MAX_BACKOFF_S = 1800.0

_report = Struct("<IH")
"""The sender's priority, and the remaining seconds of the suspension. The response has the same fields."""


@dataclass(slots=True, kw_only=True)
class _Candidate:
    """A voter that has kept up with this leader without interruption."""

    priority: int
    term: int
    connection: int
    since: float
    goal: int
    """The commit index at `goal_set_at`, which it has to reach next."""
    goal_set_at: float


@dataclass(frozen=True, slots=True, kw_only=True)
class _Backoff:
    delay_s: float
    until: float


class LeaderPriority:
    """Runs on every member."""

    def __init__(self, raft: Raft, peer_rpc: PeerRpc, clock: Clock, *, node_id: int, priority: int) -> None:
        self._raft = raft
        self._peer_rpc = peer_rpc
        self._clock = clock
        self._node_id = node_id
        self._priority = priority
        self._suspended_until = -inf
        self._candidates: dict[int, _Candidate] = {}
        self._backoffs: dict[int, _Backoff] = {}
        peer_rpc.register(PeerMethod.LEADER_PRIORITY, self._on_report)

    async def run(self, reaches_quorum: Callable[[], bool]) -> None:
        """Reports this member's priority. Cancel it when the member begins to stop."""
        resignations = 0
        while True:
            await asyncio.sleep(INTERVAL_S)
            self._reset_backoffs()
            if resignations < self._raft.disk_resignations:
                resignations = self._raft.disk_resignations
                self.suspend()
            if self._priority and reaches_quorum():
                self._send(self._raft.leader)

    def suspend(self) -> None:
        """Suspends transfers by priority in the whole cluster for SUSPENSION_S."""
        self._suspend_for(SUSPENSION_S)
        for voter in self._raft.membership.voters:
            self._send(voter)

    def _suspend_for(self, seconds: int) -> None:
        until = self._clock.now() + seconds
        if until > self._suspended_until + MAX_GAP_S:
            log.info("leader priorities suspended after move-leader or a stalled disk", seconds=seconds)
        self._suspended_until = until

    def _reset_backoffs(self) -> None:
        for member in list(self._backoffs):
            if member == self._raft.leader or member not in self._raft.membership.voters:
                del self._backoffs[member]

    def _back_off(self, member: int, now: float) -> float:
        last = self._backoffs.get(member)
        delay_s = MIN_BACKOFF_S if last is None else min(2 * last.delay_s, MAX_BACKOFF_S)
        self._backoffs[member] = _Backoff(delay_s=delay_s, until=now + delay_s)
        return delay_s

    def _send(self, member: int) -> None:
        if member not in {NO_NODE, self._node_id}:
            response = self._peer_rpc.call(member, PeerMethod.LEADER_PRIORITY, self._encode(), MAX_GAP_S)
            response.add_done_callback(self._on_response)

    def _encode(self) -> bytes:
        return _report.pack(self._priority, int(max(0.0, self._suspended_until - self._clock.now())))

    def _on_response(self, reply: Reply[bytes]) -> None:
        if reply.exception() is None and len(reply.result()) >= _report.size:
            _, suspended_s = _report.unpack_from(reply.result())
            self._adopt_suspension(suspended_s)

    def _adopt_suspension(self, remaining_s: int) -> None:
        """Ignores small differences, because each exchange would otherwise prolong the suspension by its latency."""
        until = self._clock.now() + remaining_s
        if remaining_s and until > self._suspended_until + MAX_GAP_S:
            self._suspend_for(remaining_s)

    def _on_report(self, body: bytes, source: int) -> Reply[bytes]:
        if len(body) < _report.size:
            raise MalformedRequestError
        priority, suspended_s = _report.unpack_from(body)
        self._adopt_suspension(suspended_s)
        progress = self._raft.progress(source)
        if progress is not None and priority > self._priority and source in self._raft.membership.voters:
            self._consider(source, priority=priority, match=progress.match)
        reply: Reply[bytes] = Reply()
        reply.set_result(self._encode())
        return reply

    def _consider(self, member: int, *, priority: int, match: int) -> None:
        raft, now = self._raft, self._clock.now()
        self._candidates = {each: known for each, known in self._candidates.items() if self._is_current(each, known, now)}
        backoff = self._backoffs.get(member)
        if backoff is not None and now < backoff.until - STABLE_S:
            return  # it is no candidate meanwhile, so the next highest priority can lead
        candidate = self._candidates.get(member)
        if candidate is None:
            connection = self._peer_rpc.lost_connections[member]
            self._candidates[member] = _Candidate(
                priority=priority, term=raft.term, connection=connection, since=now, goal=raft.commit, goal_set_at=now
            )
            return
        if match < candidate.goal:
            return
        candidate.goal = raft.commit
        candidate.goal_set_at = now
        if self._is_due(candidate, now):
            retry_s = self._back_off(member, now)
            log.info(
                "transferring leadership to a member with a higher priority",
                member=f"{member:x}",
                priority=priority,
                retry_s=retry_s,
            )
            del self._candidates[member]
            raft.transfer_leadership(member)

    def _is_current(self, member: int, candidate: _Candidate, now: float) -> bool:
        is_same_process = candidate.connection == self._peer_rpc.lost_connections[member]
        return is_same_process and candidate.term == self._raft.term and now - candidate.goal_set_at <= MAX_GAP_S

    def _is_due(self, candidate: _Candidate, now: float) -> bool:
        if now - candidate.since < STABLE_S or now < self._suspended_until or self._raft.status().transfer_target:
            return False
        almost_stable = [each for each in self._candidates.values() if now - each.since >= STABLE_S - MAX_GAP_S]
        return candidate.priority == max(each.priority for each in almost_stable)
