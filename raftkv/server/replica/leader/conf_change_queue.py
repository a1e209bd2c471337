"""Membership changes, one after the other. The leader decides whether a member may be added, promoted, updated or removed.

    proposed on any node -> waits at the leader -> checked -> in the log: the change, or its rejection -> applied: answered
                            ^                     |
                            '--- some voter has not responded, another change is not applied, leadership is being transferred

A member that is added as a voter starts as a learner, and the leader promotes it later (pending_voters.py).

The leader checks a change when everything before it is applied here, which is the state in which the change itself will be
applied. So the state machine never has to reject an entry that changes Raft's membership. That also allows only one change at a
time, as Raft requires (raft/membership.py). For the same reason the leader authorizes the caller, when no change of users or roles
is unapplied.

A change is bound to a term like any proposal (raftkv.server.replica.proposals): a leader appends it in that term or never. So
it is sent to a new leader only when the old one can no longer commit it, and no change is made twice.
"""

from collections import deque

import structlog

from raftkv.errors import (
    LearnerNotReadyError,
    NotAllowedError,
    NotEnoughStartedError,
    ProposalDroppedError,
    RequestError,
    UnhealthyClusterError,
)
from raftkv.pb.command import ChangeMember, Command
from raftkv.server.raft.membership import encode_change
from raftkv.server.raft.messages import NO_NODE, ChangeKind, EntryKind, MembershipChange, Propose
from raftkv.server.raft.status import Status
from raftkv.server.replica.components import ReplicaComponents, ReplicaSettings
from raftkv.server.replica.leader.forwarded_proposals import is_valid_conf_change
from raftkv.server.replica.leader.pending_voters import PendingVoters
from raftkv.server.replica.leader.unapplied_entries import UnappliedEntries
from raftkv.server.replica.proposals import Proposal, Proposals
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.authorization import authorize_command
from raftkv.server.state.command import CHANGE_MEMBER
from raftkv.server.state.member_changes import check_member_change, raft_change, refusal_code, voters

log = structlog.get_logger(__name__)

IN_SYNC = 0.9
"""The fraction of the leader's log that a learner must have for the leader to wait until it has the rest (etcd's readyPercent;
etcd does not wait).
"""
HEALTH_TICKS = 10
"""Ticks of silence after which a voter is considered dead: etcd's election timeout."""
MAX_WAITING = 256
"""Changes that may wait at the leader. More are dropped, and time out."""


class _Waiting:
    """A change that waits at the leader."""

    __slots__ = ("change", "data", "log_end", "responded", "since", "term")

    def __init__(self, data: bytes, term: int, since: float) -> None:
        self.data = data
        self.change = Command.FromString(data).change_member
        self.term = term
        self.since = since
        self.responded: set[int] = set()
        """The nodes that have sent a message to the leader meanwhile. An earlier message is not enough: if that voter has just
        died, adding a member could cost the quorum at once.
        """
        self.log_end = 0
        """The last index when the leader first checked the change. A learner must reach it to be promoted."""


class ConfChangeQueue:
    """The membership changes that this node has proposed and, on the leader, those that it must make."""

    def __init__(
        self, components: ReplicaComponents, proposals: Proposals, unapplied: UnappliedEntries, settings: ReplicaSettings
    ) -> None:
        self._raft = components.raft
        self._machine = components.machine
        self._proposals = proposals
        self._unapplied = unapplied
        self._clock = components.clock
        self._node_id = settings.node_id
        self._strict = settings.strict_reconfig
        self._max_learners = settings.max_learners
        self._timeout_s = settings.timeout_s
        self._health_s = HEALTH_TICKS * settings.tick_s
        self._waiting: deque[_Waiting] = deque()
        self._pending_voters = PendingVoters(components.machine, round_s=max(self._health_s, settings.election_timeout_s))
        self._last_index = 0
        """The last entry with a change that this leader appended."""

    @property
    def waiting(self) -> bool:
        """Whether `step` and `record_contact` must be called."""
        return bool(self._waiting or self._proposals.changes or self._pending_voters.learning)

    def arrived(self, message: Propose) -> bool:
        """Queues membership changes that another node forwards. Returns False if the message has none. Raft gets them only
        after the check.
        """
        if not message.proposals or message.proposals[0][0] != EntryKind.MEMBERSHIP:
            return False
        if self._leads() and message.term == self._raft.term and message.source in self._machine.members:
            for _, data in message.proposals:
                if is_valid_conf_change(data):
                    self._enqueue(data)
        return True

    def record_contact(self, node_id: int) -> None:
        """A message from that node has arrived."""
        for waiting in self._waiting:
            waiting.responded.add(node_id)
        self._pending_voters.record_contact(node_id)

    def step(self) -> None:
        """Forwards changes that were proposed here to the leader. On the leader, makes the changes that are possible now."""
        self._offer()
        if not self._leads():
            self._waiting.clear()  # of an earlier term: their proposers send them again
            self._pending_voters.forget()
            return
        now = self._clock.now()
        self._let_vote(now)
        while self._waiting:
            first = self._waiting[0]
            stale = first.term != self._raft.term or now - first.since > self._timeout_s
            if not stale and not self._make(first, now):
                return
            self._waiting.popleft()

    def _leads(self) -> bool:
        return self._raft.leader == self._node_id

    def _offer(self) -> None:
        queue = self._proposals.changes
        while queue:
            proposal = queue[0]
            if not self._leads():
                try:
                    self._raft.propose([(EntryKind.MEMBERSHIP, proposal.data)])
                except ProposalDroppedError:
                    return  # the next tick retries it
            self._bind(queue.popleft())
            if self._leads():
                self._enqueue(proposal.data)

    def _bind(self, proposal: Proposal) -> None:
        self._proposals.bind([proposal], self._raft.term, self._clock.now())

    def _enqueue(self, data: bytes) -> None:
        if len(self._waiting) < MAX_WAITING:
            waiting = _Waiting(data, self._raft.term, self._clock.now())
            waiting.responded.add(self._node_id)
            self._waiting.append(waiting)

    def _let_vote(self, now: float) -> None:
        """Promotes a new member that keeps up with the log."""
        if not self._pending_voters.learning or not self._may_append():
            return
        member = self._pending_voters.take_ready(self._raft.status(), now)
        if member != NO_NODE and self._append(
            EntryKind.MEMBERSHIP, encode_change(MembershipChange(ChangeKind.ADD_VOTER, member))
        ):
            log.info("new member has caught up, promoted to voter", member=f"{member:x}")

    # --- checks of the leader -----------------------------------------------------------------------------------------

    def _make(self, waiting: _Waiting, now: float) -> bool:
        """Appends the change or its rejection. Returns False if it must wait."""
        self._unapplied.update()
        if not self._may_append() or self._unapplied.may_change_users:
            return False
        if not self._is_allowed(waiting.change):
            # With the user the state machine finds the reason itself. Earlier versions know no refusal for it.
            denial = Command(user=waiting.change.user, refusal=refusal_code(UnhealthyClusterError()))
            return self._append(EntryKind.NORMAL, waiting.data + denial.SerializeToString())
        status = self._raft.status()
        waiting.log_end = waiting.log_end or status.last_index
        if self._may_improve(waiting, status) and now - waiting.since < self._health_s:
            return False
        try:
            self._check(waiting, status)
        except RequestError as refusal:
            verdict = Command(refusal=refusal_code(refusal)).SerializeToString()
            return self._append(EntryKind.NORMAL, waiting.data + verdict)
        change = raft_change(waiting.change, waiting.data)
        if change is None:
            return self._append(EntryKind.NORMAL, waiting.data)
        return self._append(EntryKind.MEMBERSHIP, encode_change(change))

    def _is_allowed(self, change: ChangeMember) -> bool:
        try:
            if self._machine.auth.enabled:
                authorize_command(self._machine.auth, CHANGE_MEMBER.permission, change, AuthInfo(change.user, 0))
        except NotAllowedError:
            return False
        return True

    def _may_append(self) -> bool:
        """Whether everything before is applied here, so that the change is checked in the state in which it will be applied."""
        return self._machine.applied_term == self._raft.term and self._machine.applied_index >= self._last_index

    def _append(self, kind: EntryKind, data: bytes) -> bool:
        assert self._leads(), "a follower would forward an entry that only the leader may write"
        assert self._may_append(), "changes are made one at a time"
        try:
            self._raft.propose([(kind, data)])
        except ProposalDroppedError:
            return False
        self._last_index = self._raft.status().last_index
        return True

    def _may_improve(self, waiting: _Waiting, status: Status) -> bool:
        """Whether the change would be rejected now, but may be possible shortly after."""
        change, members = waiting.change, self._machine.members
        if change.action == ChangeMember.PROMOTE:
            learner = status.peers.get(change.member.ID)
            if learner is None or learner.match_index < IN_SYNC * status.stable_index:
                return False  # it takes longer
            return not _in_sync(waiting, status)
        if change.action == ChangeMember.REMOVE and waiting.responded.intersection(self._pending_voters.learning) - {
            change.member.ID
        }:
            return True  # a new member is about to vote, perhaps in place of the removed one
        return self._strict and self._moves_a_quorum(change) and not waiting.responded.issuperset(voters(members))

    def _check(self, waiting: _Waiting, status: Status) -> None:
        """Raises the error if the change is not allowed (etcd server/etcdserver/server.go: mayAddMember, mayRemoveMember,
        mayPromoteMember).
        """
        change, machine = waiting.change, self._machine
        if self._strict:
            self._check_quorum(change, waiting.responded)
        check_member_change(
            change, machine.members, machine.membership, removed=machine.removed, max_learners=self._max_learners
        )
        if change.action == ChangeMember.PROMOTE and not _in_sync(waiting, status):
            raise LearnerNotReadyError

    def _check_quorum(self, change: ChangeMember, responded: set[int]) -> None:
        members, target = self._machine.members, change.member.ID
        voting = set(voters(members))
        if change.action == ChangeMember.REMOVE:
            voting.difference_update(self._pending_voters.learning)  # they do not vote yet
        started = {voter for voter in voting if members[voter].name}
        alive = responded & voting
        match change.action:
            case ChangeMember.ADD if not change.member.isLearner:
                # The first member may not have published its name yet. A member may always be added to a single voter that has
                # started.
                if len(voting) > 1 and len(started) < (len(voting) + 1) // 2 + 1:
                    raise NotEnoughStartedError
                if len(voting) > 1 and len(alive) < (len(voting) + 1) // 2 + 1:
                    raise UnhealthyClusterError
            case ChangeMember.PROMOTE:
                if target in members and members[target].isLearner and len(started) + 1 < (len(voting) + 1) // 2 + 1:
                    raise NotEnoughStartedError
            case ChangeMember.REMOVE if self._moves_a_quorum(change):
                if len(started - {target}) < len(voting - {target}) // 2 + 1:
                    raise NotEnoughStartedError
                if target in alive and len(alive) - 1 < 1 + (len(voting) - 1) // 2:
                    raise UnhealthyClusterError

    def _moves_a_quorum(self, change: ChangeMember) -> bool:
        """Whether the change adds a voter, or removes a member that may be one."""
        if change.action == ChangeMember.ADD:
            return not change.member.isLearner
        return change.action == ChangeMember.REMOVE and change.member.ID not in self._machine.membership.learners


def _in_sync(waiting: _Waiting, status: Status) -> bool:
    """Whether the learner has the log as it was when its promotion was requested, and is alive."""
    learner = waiting.change.member.ID
    return learner in waiting.responded and status.peers[learner].match_index >= waiting.log_end
