"""The leader's side of replication: decides what to send to each follower (paper 5.3, 7)."""

from raftkv.errors import CompactedLogError
from raftkv.server.raft.messages import Append, AppendReply, Entry, Heartbeat, InstallSnapshot, SnapshotMetadata
from raftkv.server.raft.node import NodeState
from raftkv.server.raft.progress import Inflights, Progress, ProgressState
from raftkv.server.raft.quorum import quorum_value

EntryChunks = dict[int, tuple[tuple[Entry, ...], int]]
"""Entries and their size by first index. Followers with the same progress share a tuple."""


class Replication:
    """The progress of every member in one leader's term, including the leader.

    A removed member stays in `departing` until it was sent the commit that removes it, or for about an election timeout after
    that commit, so that it learns of its removal. It counts for no quorum.
    """

    __slots__ = ("_node", "departing", "has_more", "peers")

    def __init__(self, node: NodeState) -> None:
        self._node = node
        self.peers: dict[int, Progress] = {}
        self.departing: dict[int, int] = {}
        """Removed member -> the index of the entry that removes it. Its progress is still in `peers`."""
        self.has_more = False
        """Whether `send_appends` has left room in a window. Entries may come from the disk, so a wide one fills over several turns."""
        self.update_membership(active=False)

    def update_membership(self, *, active: bool) -> None:
        """Adopts the current membership: adds new members, and moves removed ones to `departing`.

        `active`: new members count as heard from until the second quorum check from now.
        """
        node = self._node
        members = node.memberships.current.voters + node.memberships.current.learners
        for member in members:
            self.departing.pop(member, None)
            if member not in self.peers:
                inflights = Inflights(node.config.max_inflight_messages, node.config.max_inflight_bytes)
                self.peers[member] = Progress(node.log.last_index + 1, inflights, active=active)
        for member in self.peers:
            if member not in members:
                self.departing.setdefault(member, node.memberships.current_index)

    def persisted(self) -> None:
        """Counts this node's own disk as that of a follower (thesis 10.2.1), if it is a member."""
        own = self.peers.get(self._node.node_id)
        if own is not None:
            own.maybe_update(self._node.log.stable)

    def quorum_match_index(self) -> int:
        """Returns the last index that a quorum of voters has on disk."""
        return quorum_value([self.peers[voter].match for voter in self._node.memberships.current.voters])

    def quorum_read_round(self) -> int:
        """Returns the last read round to which a quorum of voters has responded."""
        return quorum_value([self.peers[voter].read_round for voter in self._node.memberships.current.voters])

    def count_active(self) -> int:
        """Returns the number of voters that were heard from since the last call, including this node."""
        own = self.peers.get(self._node.node_id)
        if own is not None:
            own.active = True
        count = sum(self.peers[voter].active for voter in self._node.memberships.current.voters)
        for progress in self.peers.values():
            progress.active = False
        return count

    def on_append_reply(self, reply: AppendReply) -> bool:
        """Handles a response to an Append. Returns whether the follower's match index has increased."""
        progress, log = self.peers[reply.source], self._node.log
        if reply.index > log.last_index:
            self._node.ignore("response for entries that were never sent")
            return False
        if reply.reject:
            self._on_rejected(reply, progress)
            return False
        advanced = progress.maybe_update(reply.index)
        agreed_while_probing = progress.state == ProgressState.PROBE and reply.index == progress.match
        caught_up = progress.state == ProgressState.SNAPSHOT and progress.match >= log.start_index
        if agreed_while_probing or caught_up:
            progress.become_replicate()
        return advanced

    def _on_rejected(self, reply: AppendReply, progress: Progress) -> None:
        if reply.index == 0 and progress.match == 0 and progress.state == ProgressState.PROBE:
            self._send_snapshot(reply.source, progress)  # the node has no membership yet: see Follower
            return
        log = self._node.log
        match_hint, _ = log.find_conflict_by_term(reply.hint_index, reply.hint_term)
        if reply.hint_index < log.start_index:
            match_hint = reply.hint_index  # the next entry that it needs is compacted: probing at the log's start is useless
        if not progress.maybe_decrease(reply.index, match_hint):
            self._node.ignore("outdated rejection of an append")

    def on_heartbeat_reply(self, progress: Progress) -> None:
        """A response to a heartbeat arrived, so earlier messages have arrived or are lost. Sends an Append if entries are
        missing.
        """
        progress.paused = False
        progress.needs_empty_append = progress.match < self._node.log.last_index

    def needs_append(self, progress: Progress) -> bool:
        """Returns whether there is something to send to that follower now."""
        log = self._node.log
        if progress.state == ProgressState.PROBE:
            return not progress.paused
        return progress.needs_empty_append or progress.next <= log.last_index or progress.sent_commit < log.commit

    # --- sending ---------------------------------------------------------------------------------------------------

    def send_heartbeats(self, context: bytes, *, voters_only: bool = False) -> None:
        """Sends a heartbeat to all members, or to the voters only."""
        node = self._node
        voters = node.memberships.current.voters
        for member, progress in self.peers.items():
            if member != node.node_id and (not voters_only or member in voters):
                # Never past the follower's match index: its log may differ after that (R11).
                commit = min(progress.match, node.log.commit)
                node.send(Heartbeat(node.node_id, member, node.term, commit, context))

    def send_appends(self) -> None:
        """Sends Appends to all followers that can get one now."""
        chunks: EntryChunks = {}
        self.has_more = False
        for member, progress in self.peers.items():
            if member != self._node.node_id:
                self._send_to(member, progress, chunks)
        if self.departing:
            self._remove_departed()

    def _send_to(self, member: int, progress: Progress, chunks: EntryChunks) -> None:
        if progress.state == ProgressState.PROBE:
            if not progress.paused:
                self._send_append(member, progress, chunks)
        elif progress.state == ProgressState.REPLICATE:
            log = self._node.log
            turn_limit = progress.inflights.size + self._node.config.max_inflight_bytes
            while progress.next <= log.last_index and not progress.inflights.full():
                if progress.inflights.size >= turn_limit:
                    self.has_more = True
                    return
                if not self._send_append(member, progress, chunks):
                    return
            if progress.needs_empty_append or progress.sent_commit < log.commit:
                self._send_append(member, progress, chunks, quiet=not progress.needs_empty_append)

    def _send_append(self, member: int, progress: Progress, chunks: EntryChunks, *, quiet: bool = False) -> bool:
        """Sends the next entries, up to the limits of the window and of one message; possibly none. `quiet`: no response is
        needed.
        """
        node, log = self._node, self._node.log
        prev_index = progress.next - 1
        try:
            prev_term = log.term(prev_index)
            entries, size = ((), 0) if progress.inflights.full() else self._chunk(progress.next, chunks)
        except CompactedLogError:
            self._send_snapshot(member, progress)
            return False
        node.send(Append(node.node_id, member, node.term, prev_index, prev_term, log.commit, entries, quiet))
        progress.on_append_sent(prev_index + len(entries), size, log.commit)
        return True

    def _chunk(self, first: int, chunks: EntryChunks) -> tuple[tuple[Entry, ...], int]:
        if first not in chunks:
            log = self._node.log
            entries: tuple[Entry, ...] = ()
            if first <= log.last_index:
                entries = tuple(log.slice(first, log.last_index + 1, self._node.config.max_append_bytes))
            chunks[first] = entries, sum([len(entry[3]) for entry in entries])
        return chunks[first]

    def _send_snapshot(self, member: int, progress: Progress) -> None:
        """Announces a snapshot of the applied state. Waits if the follower is silent, or if nothing is applied yet."""
        node = self._node
        if not progress.active or node.log.applied == 0:
            progress.paused = True
            return
        snapshot = SnapshotMetadata(node.log.applied, node.log.term(node.log.applied), node.memberships.at(node.log.applied))
        progress.become_snapshot(snapshot)
        node.send(InstallSnapshot(node.node_id, member, node.term, snapshot))

    def check(self) -> None:
        """Asserts the invariants."""
        for progress in self.peers.values():
            progress.check()
            assert progress.match <= self._node.log.last_index, progress

    # --- departing members -----------------------------------------------------------------------------------------

    def _remove_departed(self) -> None:
        for member, index in list(self.departing.items()):
            if self.peers[member].match >= index and self.peers[member].sent_commit >= index:
                self._remove(member)

    def remove_departing(self) -> None:
        """Forgets the departing members whose removal is committed. Called once in an election timeout."""
        for member, index in list(self.departing.items()):
            if index <= self._node.log.commit:
                self._remove(member)

    def _remove(self, member: int) -> None:
        del self.departing[member]
        del self.peers[member]
