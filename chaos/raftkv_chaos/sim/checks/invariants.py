"""Invariants that are checked after each step of each node (Raft paper, Figure 3), and when a message is sent.

    election safety         at most one leader in a term
    log matching            an index and a term identify one entry and all entries before it
    leader completeness     committed entries are in the logs of all later leaders
    state machine safety    no two nodes commit different entries at an index
    at most once            no proposal is committed twice, even if a request id would hide that from its client
    durability              a committed entry is on the disks of a quorum
    messages are durable    a message claims nothing that is not on its sender's disk
    acknowledgement         a follower acknowledges only entries that its leader has
    one state               stores with the same applied index have the same revisions

This module also keeps the committed log, which is longer than any node's, for the checkers of histories.
"""

from collections.abc import Collection, Mapping
from typing import Any, Protocol

from raftkv.pb.command import Command
from raftkv.server.raft.messages import NO_NODE, AppendReply, Entry, EntryKind, Message, Vote, VoteReply
from raftkv.server.raft.raft import Raft
from raftkv.server.state.machine import StateMachine
from raftkv_chaos.sim.checks.recount import Recount
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.machine.disk import SimEngine

ALL_BYTES = 1 << 40


class InspectedNode(Protocol):
    """The part of a node that the invariants read."""

    member_id: int
    engine: SimEngine

    @property
    def raft(self) -> Raft:
        """Only while the node runs."""
        ...

    @property
    def state(self) -> StateMachine:
        """Only while the node runs."""
        ...


class _Seen:
    """The part of a node's state that has been checked since its last start."""

    __slots__ = ("applied", "commit", "last", "last_term", "leader", "raft", "stable", "term")

    def __init__(self, raft: Raft) -> None:
        self.raft = raft
        log: Any = raft._log
        self.commit = log.start_index
        self.last = log.start_index
        self.last_term = log.term(log.start_index)
        self.term = self.leader = self.applied = self.stable = -1


class SimInvariants:
    """Remembers what all nodes have shown, and compares."""

    def __init__(self, recount: Recount | None = None) -> None:
        """`recount`: further checks after each applied entry."""
        self._recount = recount
        self.lost: Collection[int] = ()
        """Members that lost their disk. Acknowledgements from before the loss may still reach the leader."""
        self.committed: dict[int, Entry] = {}
        """The committed log, by index."""
        self.committed_at: dict[int, float] = {}
        """The time at which the first node learned that the entry is committed."""
        self.last_committed = 0
        self._proposals: dict[bytes, int] = {}
        """The index of each committed command. Its data includes its proposer and its number."""
        self._seen_in_term: dict[int, int] = {}
        """Index: the lowest term in which a node knew the entry to be committed."""
        self._leaders: dict[int, int] = {}
        self._votes: dict[tuple[int, int], int] = {}
        self._entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        self._seen: dict[int, _Seen] = {}
        self._complete: dict[int, int] = {}
        self._revisions: dict[int, tuple[int, int]] = {}
        self.elections = 0
        self.elected: dict[int, tuple[float, int]] = {}
        """Term: the time at which its leader was elected, and the leader."""

    # --- after a step ------------------------------------------------------------------------------------------------

    def check(self, member: InspectedNode, members: Mapping[int, InspectedNode], now: float) -> bool:
        """Called after each step of a node. Returns whether its Raft state changed."""
        raft = member.raft
        seen = self._seen.get(member.member_id)
        if seen is None or seen.raft is not raft:
            seen = self._seen[member.member_id] = _Seen(raft)
        log: Any = raft._log
        applied = member.state.applied_index
        if applied != seen.applied:
            seen.applied = applied
            self._check_revision(member, applied)
            if self._recount is not None and not member.engine.unreadable:
                self._recount.check(member.state)
        moved = raft.term != seen.term or raft.leader != seen.leader or log.stable != seen.stable
        if not moved and raft.commit == seen.commit and log.last_index == seen.last:
            return False
        self._run_check(raft.check)
        seen.term, seen.leader, seen.stable = raft.term, raft.leader, log.stable
        self._check_log(raft, log, seen)
        leads = raft.leader == member.member_id
        if raft.commit > seen.commit:
            self._check_commit(member, members, seen, now, leads=leads)
        if leads:
            self.elected.setdefault(raft.term, (now, member.member_id))
            self._check_leader(member.member_id, raft, log)
        return True

    @staticmethod
    def _run_check(check: Any) -> None:
        try:
            check()
        except AssertionError as error:
            raise ViolationError("raft check", str(error)) from error

    def _check_log(self, raft: Raft, log: Any, seen: _Seen) -> None:
        """Compares the new entries of this log with those of the same index and term in other logs."""
        first = seen.last + 1
        if log.last_index < seen.last or log.start_index > seen.last or log.term(seen.last) != seen.last_term:
            first = max(log.start_index, min(seen.commit, log.last_index)) + 1
        first = max(first, log.start_index + 1)
        if first <= log.last_index:
            self._compare(raft, log, first)
        seen.last = log.last_index
        seen.last_term = log.term(log.last_index)

    def _compare(self, raft: Raft, log: Any, first: int) -> None:
        previous = log.term(first - 1)
        durable = raft._node.durable_term
        for entry in log.slice(first, log.last_index + 1, ALL_BYTES):
            # A single voter that crashes before its term is on disk may lead the same term again, because no other node has seen
            # it.
            if entry.term <= durable:
                known = self._entries.setdefault((entry.index, entry.term), (entry, previous))
                if known != (entry, previous):
                    raise ViolationError("log matching", f"{known} and {(entry, previous)}")
            previous = entry.term

    def _check_commit(
        self, member: InspectedNode, members: Mapping[int, InspectedNode], seen: _Seen, now: float, *, leads: bool
    ) -> None:
        """Compares the entries that this node has learned to be committed."""
        raft = member.raft
        log: Any = raft._log
        first = max(seen.commit, log.start_index) + 1
        entries = log.slice(first, raft.commit + 1, ALL_BYTES) if first <= raft.commit else []
        for entry in entries:
            known = self.committed.get(entry.index)
            if known is None:
                if leads:
                    self._check_durable(entry, raft, members)
                self._check_once(entry)
                self.committed[entry.index] = entry
                self.committed_at[entry.index] = now
                self._seen_in_term[entry.index] = raft.term
                self.last_committed = max(self.last_committed, entry.index)
            elif known != entry:
                raise ViolationError("state machine safety", f"{known} and {entry} are committed at {entry.index}")
            else:
                self._seen_in_term[entry.index] = min(self._seen_in_term[entry.index], raft.term)
        seen.commit = raft.commit

    def _check_once(self, entry: Entry) -> None:
        if entry.kind == EntryKind.NORMAL and entry.data:
            first = self._proposals.setdefault(entry.data, entry.index)
            if first != entry.index and Command.FromString(entry.data).proposer:  # the marker of the job rules has none
                raise ViolationError("at most once", f"one proposal is committed at {first} and at {entry.index}")

    def _check_durable(self, entry: Entry, raft: Raft, members: Mapping[int, InspectedNode]) -> None:
        voters = raft.membership.voters
        holding = sum(
            voter in self.lost or (voter in members and members[voter].engine.durable.holds(entry.index, entry.term))
            for voter in voters
        )
        if holding <= len(voters) // 2:
            text = f"entry {entry.index} of term {entry.term} is committed but on {holding} of {len(voters)} disks"
            raise ViolationError("durability", text)

    def _check_leader(self, member_id: int, raft: Raft, log: Any) -> None:
        term = raft.term
        known = self._leaders.get(term)
        if known is None:
            self._leaders[term] = member_id
            self.elections += 1
        elif known != member_id and len(raft.membership.voters) > 1:
            raise ViolationError("election safety", f"{known:x} and {member_id:x} lead in term {term}")
        for index in range(max(log.start_index, self._complete.get(term, 0)) + 1, self.last_committed + 1):
            entry = self.committed.get(index)
            if entry is None or term < self._seen_in_term[index]:
                continue
            if index > log.last_index or log.term(index) != entry.term:
                text = f"the leader of term {term} lacks the committed entry {index} of term {entry.term}"
                raise ViolationError("leader completeness", text)
        self._complete[term] = self.last_committed

    def _check_revision(self, member: InspectedNode, applied: int) -> None:
        store = member.state.store
        state = (store.revision, store.compact_revision)
        known = self._revisions.setdefault(applied, state)
        if known != state:
            text = (
                f"after entry {applied} (revision, compact revision) is {known} on one node and {state} on {member.member_id:x}"
            )
            raise ViolationError("one state", text)

    # --- messages ----------------------------------------------------------------------------------------------------

    def sent(self, message: Message, member: InspectedNode) -> None:
        """Called when a node sends a message."""
        durable = member.engine.durable
        hard_state = durable.hard_state
        pre_vote = isinstance(message, Vote | VoteReply) and message.pre_vote
        if not pre_vote and message.term > hard_state.term:
            raise ViolationError("messages are durable", f"{message} has a term that is not on disk: {hard_state}")
        if isinstance(message, VoteReply) and message.granted and not pre_vote:
            self._voted(message.source, message.target, message.term)
            self._vote_is_durable(message.target, message, hard_state)
        elif isinstance(message, Vote) and not pre_vote:
            self._voted(message.source, message.source, message.term)
            self._vote_is_durable(message.source, message, hard_state)
        elif isinstance(message, AppendReply) and not message.reject and message.term == member.raft.term:
            self._ack_is_durable(message, member)
            self._ack_is_true(message, member)

    def _ack_is_true(self, message: AppendReply, member: InspectedNode) -> None:
        """A wrong acknowledgement seldom commits a wrong entry, because other followers have the right one."""
        leader, index = self._seen.get(message.target), message.index
        if leader is None or not (leader.raft.term == message.term and leader.raft.leader == message.target):
            return
        own, leaders = member.raft._log, leader.raft._log
        in_both = max(own.start_index, leaders.start_index) <= index <= own.last_index
        if index > leaders.last_index or (in_both and own.term(index) != leaders.term(index)):
            raise ViolationError("acknowledgement", f"{message} acknowledges an entry that the leader does not have")

    @staticmethod
    def _vote_is_durable(candidate: int, message: Message, hard_state: Any) -> None:
        if hard_state.term == message.term and hard_state.vote != candidate:
            raise ViolationError("messages are durable", f"{message}, but the disk has {hard_state}")

    @staticmethod
    def _ack_is_durable(message: AppendReply, member: InspectedNode) -> None:
        durable, log = member.engine.durable, member.raft._log
        index = message.index
        if index > durable.last and index > durable.start:
            raise ViolationError(
                "messages are durable", f"{message} acknowledges an entry that is not on disk: the last one is {durable.last}"
            )
        if log.start_index < index <= log.last_index and not durable.holds(index, log.term(index)):
            raise ViolationError("messages are durable", f"{message} acknowledges another entry than the one on disk")

    def _voted(self, voter: int, candidate: int, term: int) -> None:
        known = self._votes.setdefault((term, voter), candidate)
        if candidate not in {known, NO_NODE}:
            raise ViolationError("election safety", f"node {voter:x} votes for {known:x} and {candidate:x} in term {term}")
