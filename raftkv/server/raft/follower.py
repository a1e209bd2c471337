"""A node that replicates a leader's log (paper 5.3), and forwards its clients' proposals and reads to that leader."""

from collections.abc import Sequence

from raftkv.errors import ProposalDroppedError, ReadDroppedError
from raftkv.server.raft.messages import (
    NO_NODE,
    Append,
    AppendReply,
    Entry,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Propose,
    ReadIndex,
    ReadIndexReply,
    TimeoutNow,
)
from raftkv.server.raft.node import Handlers, NodeState, Proposals, RoleTransitions
from raftkv.server.raft.ready import RaftRole, ReadState

READ_ELECTION_TIMEOUTS = 7
"""How long a forwarded read can get its response; about the timeout of a request. The driver retries much earlier."""


class Follower:
    """A follower of `node.leader_id`, which may be unknown, in one term."""

    def __init__(self, node: NodeState, transitions: RoleTransitions) -> None:
        self.role = RaftRole.FOLLOWER
        self.needs_flush = False
        self._node = node
        self._transitions = transitions
        self._ticks = 0
        self._acknowledged = 0  # the leader knows that the log matches its own up to here
        self._compared = False  # with this leader's entries or snapshot
        self._forwarded_reads: dict[bytes, tuple[int, int]] = {}  # context -> tick and commit index then; oldest first
        self.handlers: Handlers = {
            Append: self._on_append,
            Heartbeat: self._on_heartbeat,
            InstallSnapshot: self._on_install_snapshot,
            TimeoutNow: self._on_timeout_now,
            ReadIndexReply: self._on_read_index_reply,
        }

    # --- time ------------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        self._ticks += 1
        self._expire_reads()
        node = self._node
        if not node.timer.tick(first=self.is_successor()):
            return
        if node.may_campaign():
            self._transitions.become_candidate(pre_vote=node.config.pre_vote)
        elif node.leader_id != NO_NODE:  # a learner must also report that it has lost its leader
            self._transitions.become_follower(node.term, NO_NODE)

    def is_successor(self) -> bool:
        """Returns whether this node is the voter after the leader, in the order of ids."""
        node = self._node
        voters = node.memberships.current.voters
        return node.leader_id in voters and voters[(voters.index(node.leader_id) + 1) % len(voters)] == node.node_id

    def in_leader_lease(self) -> bool:
        return self._node.leader_id != NO_NODE and self._node.timer.leader_heard_recently()

    def peer_disconnected(self, node_id: int) -> None:
        if node_id == self._node.leader_id:
            self._node.timer.expire_soon()

    # --- the log ---------------------------------------------------------------------------------------------------

    def _on_append(self, append: Append) -> None:
        self._node.timer.on_leader_contact()
        node, log = self._node, self._node.log
        prev_index, entries = append.prev_index, append.entries
        self._compared = True
        if prev_index <= log.commit and (conflict := self._committed_conflict(append)):
            node.lost_index = conflict
        elif prev_index < log.commit:
            # Outdated, or from a leader that starts to probe: the committed entries here equal those of every leader.
            node.send_after_persist(AppendReply(node.node_id, append.source, node.term, log.commit))
        elif not node.memberships.current.voters or not log.matches(prev_index, append.prev_term):
            # A node that was added later does not know the membership before entry 1, because no log has it. So it rejects even
            # entry 0, which every other node has, and gets a snapshot.
            if prev_index <= self._acknowledged:
                node.lost_index = prev_index
            hint_index, hint_term = log.find_conflict_by_term(prev_index, append.prev_term)
            node.send(AppendReply(node.node_id, append.source, node.term, prev_index, True, hint_index, hint_term))
        elif entries and log.applies_too_slowly(node.config.max_uncommitted_bytes):
            node.ignore("entries while too many are not applied")  # as if lost: the leader finds out with its next heartbeat
        elif self._is_well_formed(append) and self._append_new(prev_index, entries):
            last_matched = prev_index + len(entries)
            log.commit_to(min(append.commit, last_matched))
            if not append.quiet or entries:
                node.send_after_persist(AppendReply(node.node_id, append.source, node.term, last_matched))
        else:
            node.ignore("malformed append")

    def _committed_conflict(self, append: Append) -> int:
        """Returns the index of an entry that is committed here, and that the leader has with another term; 0: there is none.

        Raft rules that out (paper 5.4.3), unless a quorum was started from older copies of its directories. This node then has a
        history that the cluster has lost, and its acknowledgements would count for entries that it does not have.
        """
        conflict = append.prev_index if self._has_committed_another(append.prev_index, append.prev_term) else 0
        for entry in append.entries[: self._node.log.commit - append.prev_index]:  # each: both histories may end in one term
            if not conflict and self._has_committed_another(entry.index, entry.term):
                conflict = entry.index
        return conflict if conflict and self._is_well_formed(append) else 0

    def _has_committed_another(self, index: int, term: int) -> bool:
        log = self._node.log
        if index < log.start_index:
            return term > log.term(log.start_index)
        return index <= log.commit and term != log.term(index)

    @staticmethod
    def _is_well_formed(append: Append) -> bool:
        index, term = append.prev_index, append.prev_term
        for entry in append.entries:
            index += 1
            if entry[0] != index or not term <= entry[1] <= append.term:
                return False
            term = entry[1]
        return True

    def _append_new(self, prev_index: int, entries: Sequence[Entry]) -> bool:
        """Appends the entries that the log does not have yet, and replaces only conflicting ones (paper, Figure 2, step 3; R9,
        R10).
        """
        log, memberships = self._node.log, self._node.memberships
        known = 0
        while known < len(entries) and log.matches(entries[known].index, entries[known].term):
            known += 1
        fresh = entries[known:] if known else entries
        if not fresh:
            return True
        if fresh[0].index <= log.commit or not memberships.can_apply(fresh, prev_index + known):
            return False
        if fresh[0].index <= log.last_index:
            log.truncate(fresh[0].index)
            memberships.truncate(fresh[0].index)
        log.append(fresh, sum([len(entry[3]) for entry in fresh]))
        for entry in [entry for entry in fresh if entry[2]]:
            memberships.append(entry)
        return True

    def _on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Its commit index is at most what this node has acknowledged in this term, so it exposes a disk that was rolled back."""
        self._node.timer.on_leader_contact()
        node = self._node
        if heartbeat.commit > node.log.last_index:
            node.lost_index = heartbeat.commit
            return
        self._acknowledged = max(self._acknowledged, heartbeat.commit)
        # An older copy may have other entries at these indexes. Until the log has an entry of this leader, only Appends commit.
        if node.log.last_term == node.term:
            node.log.commit_to(heartbeat.commit)
        node.send(HeartbeatReply(node.node_id, heartbeat.source, node.term, heartbeat.context))

    def _on_install_snapshot(self, install: InstallSnapshot) -> None:
        self._node.timer.on_leader_contact()
        node, log, snapshot = self._node, self._node.log, install.snapshot
        if not snapshot.membership.voters or snapshot.term > install.term:
            node.ignore("malformed snapshot")
            return
        self._compared = True
        if self._has_committed_another(snapshot.index, snapshot.term):
            node.lost_index = snapshot.index
            return
        if snapshot.index > log.commit and not log.matches(snapshot.index, snapshot.term):
            log.reset(snapshot)
            node.memberships.reset(snapshot)
        else:
            # Older than the state here (R30), or the log has all of it: applying entries is cheaper than installing a snapshot.
            log.commit_to(snapshot.index)
        node.send_after_persist(AppendReply(node.node_id, install.source, node.term, log.commit))

    # --- leadership ------------------------------------------------------------------------------------------------

    def _on_timeout_now(self, _: TimeoutNow) -> None:
        if self._node.may_campaign():
            self._transitions.become_candidate(pre_vote=False, transfer=True)
        else:
            self._node.ignore("TimeoutNow to a node that is not a voter")

    # --- requests --------------------------------------------------------------------------------------------------

    def propose(self, proposals: Proposals) -> None:
        node = self._node
        if node.leader_id == NO_NODE:
            raise ProposalDroppedError(f"{len(proposals)} proposals: no leader is known")
        node.send(Propose(node.node_id, node.leader_id, node.term, tuple(proposals)))

    def read_index(self, context: bytes) -> None:
        node = self._node
        if node.leader_id == NO_NODE:
            raise ReadDroppedError(f"read {context!r}: no leader is known")
        if len(self._forwarded_reads) >= node.config.max_pending_reads:
            raise ReadDroppedError(f"read {context!r}: {len(self._forwarded_reads)} reads are pending")
        self._forwarded_reads[context] = self._ticks, node.log.commit
        node.send(ReadIndex(node.node_id, node.leader_id, node.term, context))

    def _on_read_index_reply(self, reply: ReadIndexReply) -> None:
        forwarded = self._forwarded_reads.pop(reply.context, None)
        if forwarded is None:
            self._node.ignore("response without a pending read")
        elif reply.reject:
            self._node.dropped_reads.append(reply.context)
        elif reply.index < forwarded[1]:
            # The leader lacks an entry that was committed before the read: see `_committed_conflict`.
            self._node.lost_index = forwarded[1]
        elif (least := self._least_read_index()) or self._compared or self._acknowledged:
            self._node.reads.append(ReadState(reply.context, max(reply.index, least)))
        else:  # another leader may have had the same term. This one has no acknowledgement, so it is about to send entries
            self._node.dropped_reads.append(reply.context)

    def _least_read_index(self) -> int:
        """A read index is an entry of the leader's term. Until this node has committed one, its own entries may be those of a lost
        history (`_committed_conflict`), so the read waits for a further one. In a sound cluster the read index is never lower.
        """
        log = self._node.log
        return 0 if log.term(log.commit) == self._node.term else log.commit + 1

    def _expire_reads(self) -> None:
        """Drops forwarded reads whose request or response was lost."""
        oldest = self._ticks - READ_ELECTION_TIMEOUTS * self._node.config.election_ticks
        while self._forwarded_reads:
            context, (forwarded_at, _) = next(iter(self._forwarded_reads.items()))
            if forwarded_at > oldest:
                return
            del self._forwarded_reads[context]
            self._node.dropped_reads.append(context)

    def flush(self) -> None:
        """No-op: a follower batches nothing."""

    def on_exit(self) -> None:
        self._node.dropped_reads += self._forwarded_reads
        self._forwarded_reads.clear()
