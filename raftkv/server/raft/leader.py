"""A node that leads: it orders, replicates and commits proposals, and serves reads (paper 5.3, 5.4; thesis 3, 4, 6)."""

from collections import deque
from collections.abc import Iterable

from raftkv.errors import ProposalDroppedError, ReadDroppedError, TransferDroppedError
from raftkv.server.raft.membership import InvalidChangeError, apply_change, decode_change
from raftkv.server.raft.messages import (
    NO_NODE,
    AppendReply,
    Entry,
    EntryKind,
    HeartbeatReply,
    Propose,
    ReadIndex,
    ReadIndexReply,
    TimeoutNow,
)
from raftkv.server.raft.node import Handlers, NodeState, Proposals, RoleTransitions
from raftkv.server.raft.progress import Progress, ProgressState
from raftkv.server.raft.quorum import is_quorum
from raftkv.server.raft.reading import ReadOnly
from raftkv.server.raft.ready import RaftRole, ReadState
from raftkv.server.raft.replication import Replication

DISK_STALL_ELECTION_TIMEOUTS = 5
"""Election timeouts in which no pending entry has reached this node's disk, after which a leader steps down. One is enough if the other
disks have committed that entry.
"""
MAX_DEFERRED_BYTES: int = 64 * 1024 * 1024
"""Of forwarded proposals that wait until the leader can append them. Further ones are dropped, and time out."""


class Leader:
    """The leader of one term."""

    def __init__(self, node: NodeState, transitions: RoleTransitions) -> None:
        self.role = RaftRole.LEADER
        self._node = node
        self._transitions = transitions
        self.replication = Replication(node)
        self._read_only = ReadOnly(node.config.max_pending_reads)
        self._uncommitted: deque[tuple[int, int]] = deque()  # (last index, bytes) of each append
        self._uncommitted_bytes = 0
        self._deferred: deque[tuple[Proposals, int]] = deque()  # forwarded proposals, with their bytes
        self._deferred_bytes = 0
        self._first_index = node.log.last_index + 1
        """The first entry of this term. Nothing counts as committed before this entry is (R1, R14, R19)."""
        self._heartbeat_elapsed = 0
        self._quorum_elapsed = 0
        self._transfer_elapsed = 0
        self._disk_elapsed = 0
        self._overtaken_elapsed = 0
        self._stable = node.log.stable
        self.transfer_target = NO_NODE
        self.needs_flush = True
        self.handlers: Handlers = {
            AppendReply: self._on_append_reply,
            HeartbeatReply: self._on_heartbeat_reply,
            Propose: self._on_propose,
            ReadIndex: self._on_read_index,
        }

    def start(self, entries: tuple[bytes, ...]) -> None:
        """Appends the entries that commit the term, which also announces the leader."""
        self._append([(EntryKind.NORMAL, data) for data in entries], sum(map(len, entries)))

    # --- time ------------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        config = self._node.config
        self._quorum_elapsed += 1
        if self._quorum_elapsed >= config.election_ticks and not self._check_quorum():
            return
        if self._disk_stalled():
            self._node.disk_resignations += 1
            self._resign()
            return
        if self.transfer_target != NO_NODE:
            self._transfer_elapsed += 1
            if self._transfer_elapsed >= config.election_ticks:
                self._abort_transfer()
        if self._deferred:  # they may have waited for the state machine
            self.needs_flush = True
        self._heartbeat_elapsed += 1
        if self._heartbeat_elapsed >= config.heartbeat_ticks:
            self._heartbeat_elapsed = 0
            self.replication.send_heartbeats(self._read_only.heartbeat_context())

    def _check_quorum(self) -> bool:
        """Steps down if no quorum was heard from for an election timeout (thesis 6.2). Returns whether the node still leads."""
        self._quorum_elapsed = 0
        self.replication.remove_departing()
        active = self.replication.count_active()
        if not self._node.config.check_quorum or is_quorum(active, self._node.memberships.current.voters):
            return True
        self._transitions.become_follower(self._node.term, NO_NODE)
        return False

    def _disk_stalled(self) -> bool:
        """Returns whether this node's disk has stopped working, or is much slower than the others. Its followers would still commit without
        it, but it could apply nothing, and so renew no leases, send no snapshots, and all new entries would stay in its memory.
        """
        node = self._node
        if node.log.stable != self._stable or node.log.stable == node.log.last_index:
            self._stable = node.log.stable
            self._disk_elapsed = self._overtaken_elapsed = 0
        self._disk_elapsed += 1
        if node.log.commit > node.log.stable:
            self._overtaken_elapsed += 1
        alone = node.memberships.current.voters == (node.node_id,)
        ticks = node.config.election_ticks
        return (self._overtaken_elapsed >= ticks or self._disk_elapsed > DISK_STALL_ELECTION_TIMEOUTS * ticks) and not alone

    def in_leader_lease(self) -> bool:
        return True

    # --- proposals -------------------------------------------------------------------------------------------------

    def propose(self, proposals: Proposals) -> None:
        size = sum([len(data) for _, data in proposals])
        if self._deferred:
            raise ProposalDroppedError("forwarded proposals have waited for longer")
        self._check_can_propose(size)
        changes = [data for kind, data in proposals if kind]
        if changes:
            self._check_changes(changes)
        self._append(proposals, size)

    def append_urgent(self, data: bytes) -> None:
        """Appends an entry, however many bytes wait."""
        self._check_stays_leader()
        self._append([(EntryKind.NORMAL, data)], len(data))

    def _on_propose(self, message: Propose) -> None:
        """Forwarded proposals wait here while the leader cannot append them, because their sender may not repeat them in this term."""
        size = sum([len(data) for _, data in message.proposals])
        if message.source not in self.replication.peers:
            self._node.ignore("proposals from a node that is not a member")
        elif self._deferred and self._deferred_bytes + size > MAX_DEFERRED_BYTES:
            self._node.ignore("forwarded proposals that cannot be accepted now")
        else:
            self._deferred.append((message.proposals, size))
            self._deferred_bytes += size
            self._append_deferred()

    def _append_deferred(self) -> None:
        while self._deferred:
            proposals, size = self._deferred[0]
            try:
                self._check_can_propose(size)
            except ProposalDroppedError:
                return
            self._deferred.popleft()
            self._deferred_bytes -= size
            self._append_forwarded(proposals, size)

    def _append_forwarded(self, proposals: Proposals, size: int) -> None:
        """Leaves out the membership changes that are not possible now."""
        changes = [data for kind, data in proposals if kind]
        try:
            self._check_changes(changes)
        except ProposalDroppedError:
            self._node.ignore("forwarded membership change that cannot be made now")
            proposals = [proposal for proposal in proposals if not proposal[0]]
        self._append(proposals, size)

    def _check_stays_leader(self) -> None:
        """Raises ProposalDroppedError if nothing can be proposed now."""
        node = self._node
        if self.transfer_target != NO_NODE:
            raise ProposalDroppedError(f"leadership is being transferred to node {self.transfer_target}")
        if node.node_id not in node.memberships.current.voters:
            raise ProposalDroppedError("this leader is being removed")

    def _check_can_propose(self, size: int) -> None:
        """Raises ProposalDroppedError if nothing can be proposed now, or not that many bytes."""
        node = self._node
        self._check_stays_leader()
        if self._uncommitted_bytes and self._uncommitted_bytes + size > node.config.max_uncommitted_bytes:
            raise ProposalDroppedError(f"{self._uncommitted_bytes} bytes are not committed yet")
        if node.log.applies_too_slowly(node.config.max_uncommitted_bytes):
            raise ProposalDroppedError("too many committed entries are not applied yet")

    def _check_changes(self, changes: list[bytes]) -> None:
        """Raises ProposalDroppedError unless there is no change, or one that is allowed now (thesis 4.1, and raft-dev, July
        2015; R14, R15).
        """
        if not changes:
            return
        node = self._node
        if len(changes) > 1 or node.memberships.current_index > node.log.commit:
            raise ProposalDroppedError("another membership change is not committed yet")
        if node.log.commit < self._first_index:
            raise ProposalDroppedError("this leader has not committed in its term yet")
        try:
            apply_change(node.memberships.current, decode_change(changes[0]))
        except InvalidChangeError as error:
            raise ProposalDroppedError(str(error)) from error

    def _append(self, proposals: Proposals, size: int) -> None:
        node = self._node
        term = node.term
        entries = [Entry(index, term, kind, data) for index, (kind, data) in enumerate(proposals, node.log.last_index + 1)]
        if not entries:
            return
        node.log.append(entries, size)
        self._uncommitted.append((entries[-1].index, size))
        self._uncommitted_bytes += size
        self.needs_flush = True
        for entry in [entry for entry in entries if entry[2]]:
            node.memberships.append(entry)
            self.replication.update_membership(active=True)

    # --- replication -----------------------------------------------------------------------------------------------

    def _on_append_reply(self, reply: AppendReply) -> None:
        progress = self._active_progress(reply.source)
        if progress is None:
            return
        if self.replication.on_append_reply(reply):
            self._advance_commit()
            self._maybe_send_timeout_now()
        self.needs_flush = self.needs_flush or self.replication.needs_append(progress)

    def _on_heartbeat_reply(self, reply: HeartbeatReply) -> None:
        progress = self._active_progress(reply.source)
        if progress is None:
            return
        if not self._is_extra_heartbeat(reply, progress):
            self.replication.on_heartbeat_reply(progress)
        self.needs_flush = self.needs_flush or self.replication.needs_append(progress)
        if reply.context:
            progress.read_round = max(progress.read_round, self._read_only.acknowledged_round(reply.context))
            self._serve_confirmed_reads()

    def _is_extra_heartbeat(self, reply: HeartbeatReply, progress: Progress) -> bool:
        """Whether a read round, not a tick, sent this heartbeat to a probed voter. A slow link has many rounds in flight, and each
        would repeat the probe with its entries.
        """
        if not progress.paused or reply.source not in self._node.memberships.current.voters:
            return False
        return self._read_only.acknowledged_round(reply.context) > progress.read_round

    def _active_progress(self, source: int) -> Progress | None:
        progress = self.replication.peers.get(source)
        if progress is None or source == self._node.node_id:
            self._node.ignore("response from a node that is not a member")
            return None
        progress.active = True
        return progress

    def persisted(self) -> None:
        """Everything in this node's log is on its disk."""
        self.replication.persisted()
        self._advance_commit()

    def _advance_commit(self) -> None:
        """Commits the entries of this term that a quorum has on disk (paper 5.4.2)."""
        log = self._node.log
        index = self.replication.quorum_match_index()
        if index <= log.commit or index < self._first_index:
            return
        log.commit_to(index)
        self.needs_flush = True
        while self._uncommitted and self._uncommitted[0][0] <= index:
            self._uncommitted_bytes -= self._uncommitted.popleft()[1]
        memberships = self._node.memberships
        if self._node.node_id not in memberships.current.voters and memberships.current_index <= index:
            self._step_down_removed()

    def _step_down_removed(self) -> None:
        """Called when the removal of this leader is committed: replicates that, and hands leadership over (thesis 4.2.2)."""
        self.replication.send_appends()
        self._resign()

    def _resign(self) -> None:
        """Steps down, and lets the voter with the longest log campaign at once."""
        node, peers = self._node, self.replication.peers
        others = [voter for voter in node.memberships.current.voters if voter != node.node_id]
        best = max(others, key=lambda voter: (peers[voter].match, -voter))
        node.send(TimeoutNow(node.node_id, best, node.term))
        self._transitions.become_follower(node.term, NO_NODE)

    def report_unreachable(self, node_id: int) -> None:
        """Called when messages to that node may be lost: searches for its match index again."""
        progress = self.replication.peers.get(node_id)
        if progress is not None and progress.state == ProgressState.REPLICATE:
            progress.become_probe()
            self.needs_flush = True

    def peer_disconnected(self, node_id: int) -> None:
        """The connection to that node closed, so messages on it may be lost."""
        self.report_unreachable(node_id)

    def report_snapshot(self, node_id: int, *, ok: bool) -> None:
        """The snapshot for that node was streamed, or failed. Sends nothing more until the node responds."""
        progress = self.replication.peers.get(node_id)
        if progress is not None and progress.state == ProgressState.SNAPSHOT:
            if not ok:
                progress.pending_snapshot = 0
            progress.become_probe()
            progress.paused = True

    # --- reads -----------------------------------------------------------------------------------------------------

    def read_index(self, context: bytes) -> None:
        if not self._read_only.add(self._node.node_id, context):
            raise ReadDroppedError(f"read {context!r}: {len(self._read_only)} reads are pending")
        self.needs_flush = True

    def _on_read_index(self, message: ReadIndex) -> None:
        node = self._node
        if message.source not in self.replication.peers:
            node.ignore("read request from a node that is not a member")
        elif (index := self.read_index_without_round(message.source)) is not None:
            self._send_read_index(message.source, message.context, index)
        elif self._read_only.add(message.source, message.context):
            self.needs_flush = True
        else:
            node.ignore("forwarded read while too many are pending")
            self._send_read_index(message.source, message.context, None)

    def read_index_without_round(self, source: int) -> int | None:
        """Returns the read index for a request that node `source` sent in this term, if leader and follower alone form a quorum:
        then the request itself proves leadership, because neither had elected another node before. Returns None if a heartbeat
        round is needed.
        """
        node = self._node
        voters = node.memberships.current.voters
        if node.log.commit < self._first_index or not is_quorum(len({source, node.node_id}.intersection(voters)), voters):
            return None
        return node.log.commit

    def _start_round(self) -> None:
        """Starts one heartbeat round for all reads of this turn, once this leader has committed an entry of its term (R19)."""
        node = self._node
        if not self._read_only.waiting or node.log.commit < self._first_index:
            return
        context = self._read_only.start_round(node.log.commit)
        own = self.replication.peers.get(node.node_id)
        if own is not None:
            own.read_round = self._read_only.latest_round
        if node.memberships.current.voters != (node.node_id,):
            self.replication.send_heartbeats(context, voters_only=True)
        self._serve_confirmed_reads()

    def _serve_confirmed_reads(self) -> None:
        for confirmed in self._read_only.advance(self.replication.quorum_read_round()):
            for source, context in confirmed.reads:
                self._send_read_index(source, context, confirmed.commit)

    def _send_read_index(self, source: int, context: bytes, index: int | None) -> None:
        node = self._node
        if source == node.node_id and index is not None:
            node.reads.append(ReadState(context, index))
        else:
            node.send(ReadIndexReply(node.node_id, source, node.term, context, index or 0, reject=index is None))

    # --- leadership ------------------------------------------------------------------------------------------------

    def transfer_leadership(self, target: int) -> None:
        """Stops taking proposals, and hands over to `target` once that has the whole log (thesis 3.10)."""
        node = self._node
        if target == node.node_id:
            self._abort_transfer()
            return
        if target not in node.memberships.current.voters:
            raise TransferDroppedError(f"node {target} is no voter")
        if target != self.transfer_target:
            self.transfer_target = target
            self._transfer_elapsed = 0
            self.needs_flush = True
            self._maybe_send_timeout_now()

    def _abort_transfer(self) -> None:
        self.transfer_target = NO_NODE
        self.needs_flush = True

    def _maybe_send_timeout_now(self) -> None:
        node, target = self._node, self.transfer_target
        if target != NO_NODE and self.replication.peers[target].match == node.log.last_index:
            node.send(TimeoutNow(node.node_id, target, node.term))

    # --- turns -----------------------------------------------------------------------------------------------------

    def flush(self) -> None:
        self._append_deferred()
        self.replication.send_appends()
        self.needs_flush = self.replication.has_more
        self._start_round()

    def on_exit(self) -> None:
        own_reads: Iterable[bytes] = [read.context for read in self._read_only.pending() if read.source == self._node.node_id]
        self._node.dropped_reads += own_reads
