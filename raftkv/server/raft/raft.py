"""A Raft node without I/O: messages and ticks in, `Ready` out (ready.py describes what the driver does with it).

                         timeout                    majority would vote
    FOLLOWER ---------------------> PRE_CANDIDATE ----------------------> CANDIDATE --majority voted--> LEADER
       ^  |  TimeoutNow from the leader                                       ^                            |
       |  +-------------------------------------------------------------------+                            |
       +--- a higher term; a leader of this term; an election lost; a leader without its quorum, or removed +

The term never decreases, and a node grants at most one vote in a term. Nothing here reads a clock, or a disk except through
`LogReader`; the random source is passed in. Not thread-safe: the driver calls all methods on one thread.
"""

import random

from raftkv.errors import TransferDroppedError
from raftkv.server.raft.candidate import Candidate
from raftkv.server.raft.config import Config
from raftkv.server.raft.follower import Follower
from raftkv.server.raft.leader import Leader
from raftkv.server.raft.log import Log, LogReader
from raftkv.server.raft.membership import MembershipHistory
from raftkv.server.raft.messages import (
    NO_NODE,
    Append,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Membership,
    Message,
    SnapshotMetadata,
    Vote,
    VoteReply,
)
from raftkv.server.raft.node import NodeState, Proposals, RoleBehaviour
from raftkv.server.raft.persistence import Persistence
from raftkv.server.raft.progress import Progress
from raftkv.server.raft.ready import Persist, RaftRole, Ready, SoftState
from raftkv.server.raft.status import PeerStatus, Status

LEADER_MESSAGES = (Append, Heartbeat, InstallSnapshot)
"""Messages that only the leader of their term sends."""


class Raft:
    """One node. `membership` is that at the `applied` index; later changes are read from the log."""

    def __init__(
        self,
        config: Config,
        log: LogReader,
        rng: random.Random,
        *,
        hard_state: HardState,
        membership: Membership,
        applied: int,
    ) -> None:
        self._log = Log(
            log,
            commit=hard_state.commit,
            applied=applied,
            max_cached_entries=config.max_cached_entries,
            max_cached_bytes=config.max_cached_bytes,
        )
        self._node = NodeState(config, self._log, self._membership_history(membership), rng)
        self._node.term = self._node.durable_term = hard_state.term
        self._node.vote = hard_state.vote
        self._persistence = Persistence(self._node, hard_state)
        self._role: RoleBehaviour = Follower(self._node, self)
        self._reported = self._soft_state()
        self._first_entries: tuple[bytes, ...] = ()

    def _membership_history(self, membership: Membership) -> MembershipHistory:
        memberships = MembershipHistory(self._log.applied, membership)
        for entry in self._log.unapplied():
            if entry.kind == EntryKind.MEMBERSHIP:
                memberships.append(entry)
        return memberships

    # --- inputs ----------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """One tick has passed."""
        self._persistence.tick()
        self._role.tick()

    def step(self, message: Message) -> None:
        """Handles a message from another node. Never raises: invalid messages are ignored and counted."""
        node = self._node
        if message.target != node.node_id or message.source in {node.node_id, NO_NODE} or message.term < 1:
            node.ignore("message with an invalid source, target or term")
        elif node.lost_index:
            node.ignore("message to a node that has lost entries")
        elif type(message) is Vote:
            self._on_vote(message)
        elif message.term < node.term:
            self._on_stale(message)
        elif self._accept_term(message):
            handler = self._role.handlers.get(type(message))
            if handler is None:
                node.ignore(f"{type(message).__name__} to a {self._role.role.name.lower()}")
            else:
                handler(message)

    def propose(self, proposals: Proposals) -> int:
        """Appends proposals to the log, or forwards them to the leader, all together. Returns the current term.

        Only a leader of that term can append them. At most one may be a membership change.

        Raises:
            ProposalDroppedError: nothing was appended or forwarded, and nothing will be.
        """
        self._role.propose(proposals)
        return self._node.term

    def append_urgent(self, data: bytes) -> int:
        """As `propose`, on the leader, for an entry that must not wait for room in the log. The caller must limit such entries.

        Raises:
            ProposalDroppedError: this leader is about to step down.
        """
        role = self._role
        assert isinstance(role, Leader), "a follower does not know the end of the log"
        role.append_urgent(data)
        return self._node.term

    def begin_terms_with(self, *entries: bytes) -> None:
        """Sets the data of the first entries of each later term in which this node leads. No proposal can precede them."""
        self._first_entries = entries

    def read_index(self, context: bytes) -> None:
        """Requests a read index. `Ready.reads` returns it, or `Ready.dropped_reads` returns `context`.

        `context` must be unique in the life of the cluster, so that a late response cannot be taken for a newer one (R21).

        Raises:
            ReadDroppedError: no leader is known, or too many reads wait.
        """
        self._role.read_index(context)

    def read_index_without_round(self, source: int, term: int) -> int | None:
        """Returns the read index for a node that requested it in `term`, if that needs no heartbeat round: this node leads in that
        term, and the two form a quorum.
        """
        role = self._role
        return role.read_index_without_round(source) if isinstance(role, Leader) and term == self._node.term else None

    def transfer_leadership(self, target: int) -> None:
        """Hands leadership over to a voter. Gives up after an election timeout. With this node as target, cancels a transfer.

        Raises:
            TransferDroppedError: this node is not the leader, or `target` is no voter.
        """
        self._leader().transfer_leadership(target)

    def campaign(self) -> None:
        """Campaigns now, if this node is a voter and not the leader."""
        if self._role.role != RaftRole.LEADER and self._node.may_campaign():
            self.become_candidate(pre_vote=self._node.config.pre_vote)

    def report_unreachable(self, node_id: int) -> None:
        """Recent messages to that node may be lost."""
        if isinstance(self._role, Leader):
            self._role.report_unreachable(node_id)

    def report_snapshot(self, node_id: int, *, ok: bool) -> None:
        """The snapshot announced by InstallSnapshot was streamed to that node, or failed."""
        if isinstance(self._role, Leader):
            self._role.report_snapshot(node_id, ok=ok)

    def peer_disconnected(self, node_id: int) -> None:
        """The connection to that node closed, so its process has probably died. If it was the leader, this node campaigns soon."""
        self._role.peer_disconnected(node_id)

    def leader_down(self) -> None:
        """The leader's port refuses connections. Its successor campaigns now, unless it still hears from the leader."""
        role = self._role
        if isinstance(role, Follower) and role.is_successor() and not role.in_leader_lease():
            self.campaign()

    # --- output ----------------------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Returns whether `ready` would return any work."""
        node = self._node
        return bool(
            node.messages
            or self._role.needs_flush
            or node.reads
            or node.dropped_reads
            or self._log.has_committed_entries()
            or self._persistence.has_work()
            or self._soft_state_changed()
        )

    def ready(self) -> Ready:
        """Returns the work to do now. Each piece is returned once."""
        node = self._node
        if self._role.needs_flush:
            self._role.flush()
        persist = self._persistence.next_persist()
        messages, node.messages = node.messages, []
        reads, node.reads = node.reads, []
        dropped_reads, node.dropped_reads = node.dropped_reads, []
        if self._soft_state_changed():
            self._reported = self._soft_state()
        committed = self._log.next_committed_entries(node.config.max_committed_bytes)
        return Ready(messages, persist, committed, reads, dropped_reads, self._reported)

    def persisted(self, persist: Persist) -> None:
        """The persist of an earlier `Ready` is synced, and its snapshot installed."""
        self._persistence.on_persisted(persist)
        if isinstance(self._role, Leader):
            self._role.persisted()

    def unapplied_after(self, index: int) -> list[Entry]:
        """Returns all entries after `index`, which must be at least the applied index. They are in memory."""
        return self._log.unapplied(index)

    def applied_to(self, index: int) -> None:
        """The state machine has applied everything up to `index`."""
        self._log.applied_to(index)

    def compact(self, index: int) -> int:
        """Forgets applied entries up to `index`, as far as they are on disk, before they are deleted there. Returns the last index."""
        self._log.compact(index)
        self._node.memberships.forget_before(self._log.start_index)
        return self._log.start_index

    def term_at(self, index: int) -> int:
        """Returns the term of an entry.

        Raises:
            CompactedLogError: the index is below the log's start.
            UnavailableLogError: the index is above the last entry.
        """
        return self._log.term(index)

    @property
    def leader(self) -> int:
        """The leader of this term, or NO_NODE if it is unknown."""
        return self._node.leader_id

    @property
    def term(self) -> int:
        """The current term."""
        return self._node.term

    @property
    def commit(self) -> int:
        """The index of the last entry that is known to be committed."""
        return self._log.commit

    @property
    def commit_term(self) -> int:
        """The term of that entry."""
        return self._log.term(self._log.commit)

    @property
    def lost_index(self) -> int:
        """An entry of the leader that this node has acknowledged and does not have, or in whose place it has committed another
        one; 0: none. With one it ignores all messages, and must stop.
        """
        return self._node.lost_index

    @property
    def disk_resignations(self) -> int:
        """How often this node has given up leadership because its disk stalled."""
        return self._node.disk_resignations

    def progress(self, member: int) -> Progress | None:
        """Returns a member's replication progress; None unless this node leads. The driver may widen its window."""
        role = self._role
        return role.replication.peers.get(member) if isinstance(role, Leader) else None

    @property
    def pending_snapshot(self) -> SnapshotMetadata | None:
        """The accepted snapshot that is not on disk yet."""
        return self._log.pending_snapshot

    @property
    def membership(self) -> Membership:
        """The latest membership in the log, committed or not."""
        return self._node.memberships.current

    def status(self) -> Status:
        """Returns a snapshot of this node's state, for operators and metrics. Not for the hot path."""
        node, log = self._node, self._log
        return Status(
            node_id=node.node_id,
            role=self._role.role,
            term=node.term,
            vote=node.vote,
            leader_id=node.leader_id,
            start_index=log.start_index,
            applied_index=log.applied,
            commit_index=log.commit,
            stable_index=log.stable,
            last_index=log.last_index,
            membership=node.memberships.current,
            pending_membership=node.memberships.current_index > log.commit,
            transfer_target=self._role.transfer_target if isinstance(self._role, Leader) else NO_NODE,
            peers=self._peer_statuses(),
            ignored=dict(node.ignored),
        )

    def _peer_statuses(self) -> dict[int, PeerStatus]:
        if not isinstance(self._role, Leader):
            return {}
        return {
            member: PeerStatus(progress.match, progress.next, progress.state, progress.active, len(progress.inflights))
            for member, progress in self._role.replication.peers.items()
            if member != self._node.node_id
        }

    def check(self) -> None:
        """Asserts the invariants between two calls."""
        node, role = self._node, self._role
        self._log.check()
        assert node.durable_term <= node.term, "the disk cannot know a later term"
        assert (role.role == RaftRole.LEADER) == (node.leader_id == node.node_id), "a leader has itself as leader"
        if isinstance(role, Leader):
            assert node.vote == node.node_id, "a leader voted for itself"
            assert self._log.pending_snapshot is None, "a leader takes no snapshot"
            role.replication.check()

    # --- terms and votes -------------------------------------------------------------------------------------------

    def _accept_term(self, message: Message) -> bool:
        """Adopts a later term, or the leader of this one. Returns False if the message must not be handled."""
        from_leader = isinstance(message, LEADER_MESSAGES)
        pre_vote_granted = type(message) is VoteReply and message.pre_vote and message.granted
        if message.term > self._node.term and not pre_vote_granted:
            self.become_follower(message.term, message.source if from_leader else NO_NODE)
        elif from_leader and self._node.leader_id != message.source:
            if self._node.leader_id != NO_NODE:
                self._node.ignore("a second leader in one term")
                return False
            self.become_follower(message.term, message.source)
        return True

    def _on_stale(self, message: Message) -> None:
        """Informs a leader of an earlier term about the current one. Without that, a node whose term is ahead could neither
        follow that leader nor replace it, because voters in the leader's lease reject it. The response has only the term,
        because it may arrive when its target leads in that very term.
        """
        node = self._node
        if isinstance(message, LEADER_MESSAGES):
            node.send(HeartbeatReply(node.node_id, message.source, node.term))
        node.ignore("message of an earlier term")

    def _on_vote(self, vote: Vote) -> None:
        """Grants a vote to a candidate whose log is at least as up to date (paper 5.2, 5.4.1), unless a leader was heard from
        recently.
        """
        node = self._node
        if vote.term > node.term and not vote.transfer and node.config.check_quorum and self._role.in_leader_lease():
            node.ignore("vote request while there is a leader")
            return
        up_to_date = self._log.is_up_to_date(vote.last_log_index, vote.last_log_term)
        if vote.pre_vote:
            granted = vote.term > node.term and up_to_date
            # A rejection has the voter's own term, so that candidates of an earlier one learn of it (R26).
            term = vote.term if granted else node.term
            node.send(VoteReply(node.node_id, vote.source, term, granted, pre_vote=True))
            return
        if vote.term > node.term:
            self.become_follower(vote.term, NO_NODE)
        free = node.vote == vote.source or (node.vote == NO_NODE and node.leader_id == NO_NODE)
        if vote.term == node.term and free and up_to_date:
            node.vote = vote.source
            node.timer.reset()
            node.send_after_persist(VoteReply(node.node_id, vote.source, node.term, granted=True))
        else:
            node.send(VoteReply(node.node_id, vote.source, node.term, granted=False))

    # --- transitions -----------------------------------------------------------------------------------------------

    def become_follower(self, term: int, leader_id: int) -> None:
        """Becomes a follower in `term`. A vote granted in that term stays valid."""
        node = self._node
        assert term >= node.term, f"term {node.term} cannot fall to {term}"
        if term > node.term:
            node.term = term
            node.vote = NO_NODE
        if leader_id != NO_NODE or self._role.role == RaftRole.LEADER:
            node.timer.reset()
        self._change_role(Follower(node, self), leader_id)

    def become_candidate(self, *, pre_vote: bool, transfer: bool = False) -> None:
        """Becomes a candidate: of the next term, or of the current one for a pre-vote."""
        node = self._node
        if not pre_vote:
            node.term += 1
            node.vote = node.node_id
        node.timer.on_campaign()
        candidate = Candidate(node, self, pre_vote=pre_vote, transfer=transfer)
        self._change_role(candidate, NO_NODE)
        candidate.start()

    def become_leader(self) -> None:
        """Becomes the leader of the current term."""
        assert self._node.vote == self._node.node_id, "only a candidate can win"
        leader = Leader(self._node, self)
        self._change_role(leader, self._node.node_id)
        leader.start(self._first_entries or (b"",))

    def _change_role(self, role: RoleBehaviour, leader_id: int) -> None:
        self._role.on_exit()
        self._role = role
        self._node.leader_id = leader_id

    def _leader(self) -> Leader:
        if not isinstance(self._role, Leader):
            raise TransferDroppedError(f"node {self._node.node_id} does not lead")
        return self._role

    def _soft_state_changed(self) -> bool:
        """Returns whether the state differs from the reported one. Called several times in a turn, so it builds nothing."""
        node, reported = self._node, self._reported
        return node.leader_id != reported.leader_id or node.term != reported.term or self._role.role is not reported.role

    def _soft_state(self) -> SoftState:
        return SoftState(self._role.role, self._node.term, self._node.leader_id)
