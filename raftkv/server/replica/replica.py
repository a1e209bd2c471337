"""One replica: drives raft/ with a disk, a network and a clock, and applies committed entries to the state machine.

Everything that happens in one turn of the event loop (requests, messages, a finished sync) is handled together at the end of
that turn:

    turn:  offer proposals, begin a read round
           Ready -> send messages, submit the rest to the disk
           apply committed entries, answer proposals
           serve reads whose index is applied

So there is one message for each peer, one batch on the disk and one pass of applying in each turn, for any number of requests.
Turns go on while the disk syncs; at most one sync is in progress, and everything that depends on it is sent when it is done.

All methods run on the event loop's thread. The replica only uses the interfaces Clock, Engine, StorageExecutor and
PeerTransport, so the simulator runs this very code.
"""

from asyncio import AbstractEventLoop, Future, TaskGroup, TimerHandle
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any

from raftkv._net.tracing import TraceContext
from raftkv._net.wire import bytes_field, varint
from raftkv._runtime.clock import Clock
from raftkv.errors import (
    ProposalDroppedError,
    ReadDroppedError,
    RemovedMemberError,
    StoppedError,
    StorageError,
    TooManyRequestsError,
    UnavailableError,
)
from raftkv.pb.command import RequestId
from raftkv.pb.rpc import Member, ResponseHeader
from raftkv.server.encoding.tags import HEADER, HEADER_REVISION, HEADER_TERM
from raftkv.server.peer.rpc import PeerRequest, PeerResponse, PeerRpc
from raftkv.server.peer.transport import PeerTransport
from raftkv.server.raft.messages import NO_NODE, EntryKind, InstallSnapshot, Message, Propose
from raftkv.server.raft.ready import Persist, Ready
from raftkv.server.replica.applier import Applier
from raftkv.server.replica.components import ReplicaComponents, ReplicaSettings
from raftkv.server.replica.disk_maintenance import DiskMaintenance
from raftkv.server.replica.flow_control import FlowControl, messages_in_flight
from raftkv.server.replica.job_rules_marker import JobRulesMarker
from raftkv.server.replica.known_commands import KnownCommands
from raftkv.server.replica.leader.conf_change_queue import ConfChangeQueue
from raftkv.server.replica.leader.forwarded_proposals import drop_invalid_proposals
from raftkv.server.replica.leader.unapplied_entries import UnappliedEntries
from raftkv.server.replica.leader_client import LeaderClient
from raftkv.server.replica.leader_priority import LeaderPriority
from raftkv.server.replica.leader_tracker import LeaderTracker
from raftkv.server.replica.membership_notifier import MembershipNotifier
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.proposals import Proposals
from raftkv.server.replica.read_index import ReadIndexWaiters
from raftkv.server.replica.read_scheduler import ReadScheduler
from raftkv.server.replica.request_tracer import RequestTracer
from raftkv.server.replica.snapshots import IncomingSnapshot, OutgoingSnapshots
from raftkv.server.replica.state_work import StateWork
from raftkv.server.replica.storage_writer import StorageWriter
from raftkv.server.reply import Reply
from raftkv.server.state import ApplyResult
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.command import CLAIM
from raftkv.server.state.mvcc.read_view import ReadView
from raftkv.server.state.mvcc.store import MvccStore
from raftkv.server.storage.engine import LOST_DATA_ADVICE
from raftkv.server.threshold import Threshold
from raftkv.server.watch import Hub, HubDependencies

MAX_OFFER_BYTES: Threshold = 1024 * 1024
"""The size of the proposals that are offered to Raft at once. The rest follows in the same turn."""
MANY_WATCHERS: Threshold = 100
"""With more watchers, sending them events takes about as long as everything else in a turn."""


class Replica:
    """A member of the cluster."""

    def __init__(  # noqa: PLR0915 (one statement for each component)
        self, settings: ReplicaSettings, components: ReplicaComponents, loop: AbstractEventLoop, tasks: TaskGroup
    ) -> None:
        self.settings = settings
        self.machine = components.machine
        self.failed: Future[None] = loop.create_future()
        """Gets the exception after which this node must stop."""
        self.metrics = ReplicaMetrics()
        self.request_tracer = RequestTracer(components.clock, node_id=settings.node_id, slow_s=settings.slow_request_s)
        """Logs slow requests, and records traced ones."""
        self.on_turn_end: Callable[[], None] = lambda: None
        """Called when the responses of a turn are complete: at its end, and before events are sent to many watchers."""
        self.rng = components.rng
        """A random source that differs at every start."""
        self._raft, self._clock = components.raft, components.clock
        self._loop = loop
        self._peers: PeerTransport
        self._engine = components.engine
        self._stopped = self._turn_due = self._shares_values = False
        self._header_start = ResponseHeader(cluster_id=settings.cluster_id, member_id=settings.node_id).SerializeToString()
        """The fields of every response header that never change."""
        self._header_at, self._header = (0, 0), b""
        """The last result of `encoded_header`, for this revision and term."""
        self._turn_start: list[Callable[[], None]] = []
        """Called at the beginning of the next turn."""
        self._leadership = LeaderTracker(
            components.raft, components.machine, loop, node_id=settings.node_id, metrics=self.metrics, wake=self.wake
        )
        self._ticker: TimerHandle | None = None
        self._ticked_at = components.clock.now()
        self._leaderless_ticks = 0
        # Numbers must be unique across restarts, because entries and responses with earlier ones may still arrive.
        first_number = components.rng.getrandbits(43) << 20
        limits = {"limit": settings.max_pending, "timeout_s": settings.timeout_s}
        self._proposals = Proposals(settings.node_id, first_number, **limits)  # type: ignore[arg-type] # int and float
        self._reads = ReadIndexWaiters(settings.node_id, first_number, **limits)  # type: ignore[arg-type] # as above
        self.peer_rpc = PeerRpc(settings.node_id, components.clock, first_number, wake=self.wake)
        """RPC between nodes."""
        self.known_commands = KnownCommands(components.machine, self.peer_rpc)
        self._marker = JobRulesMarker(components, settings, self._proposals, self.known_commands)
        self.flow_control = FlowControl(components.raft, tick_s=settings.tick_s)
        self.priority = LeaderPriority(
            components.raft, self.peer_rpc, components.clock, node_id=settings.node_id, priority=settings.leader_priority
        )
        self._leader_client = LeaderClient(self.peer_rpc, components.clock, lambda: self.leader, timeout_s=settings.timeout_s)
        self.unapplied = UnappliedEntries(components.raft, components.machine)
        """For decisions of the leader."""
        self._conf_changes = ConfChangeQueue(components, self._proposals, self.unapplied, settings)
        self._changing_members = False
        """Whether membership changes were in progress at the last turn."""
        self._history_scheduler = ReadScheduler(loop, components.clock, failed=self.fail)
        """Reads history for watchers, or loads a snapshot while they wait."""
        self.watches = Hub(
            HubDependencies(
                store=components.machine.store,
                loop=loop,
                rng=components.rng,
                head=self.encoded_header,
                slices=self._history_scheduler.answer,
                failed=self.fail,
            )
        )
        """Sends changes to watchers."""
        self._writer = StorageWriter(
            components.engine,
            components.log,
            components.overlay,
            components.storage,
            loop,
            clock=components.clock,
            metrics=self.metrics,
            synced=self._synced,
            written=self._written,
            failed=self.fail,
        )
        self._components = components
        self._work = self._new_work()
        self._outgoing = OutgoingSnapshots(components, loop, tasks, rpc=self.peer_rpc, wake=self.wake, flush=self._writer.flush)
        self._incoming = IncomingSnapshot(
            components, self._writer, self._history_scheduler, loop, rpc=self.peer_rpc, wake=self.wake, metrics=self.metrics
        )
        self.maintenance = DiskMaintenance(components, loop, flush=self._writer.flush, failed=self.fail, metrics=self.metrics)
        """Backups and defragmentation."""
        self._compacted_at = components.log.start[0]
        self._membership_notifier = MembershipNotifier(
            components.machine, self.peer_rpc, loop, node_id=settings.node_id, removed_from_cluster=self.removed_from_cluster
        )

    def _new_work(self) -> StateWork:
        applier = Applier(
            self._components,
            self._proposals,
            self.settings,
            answer=self._answer,
            changed=self.watches.add,
            metrics=self.metrics,
            request_tracer=self.request_tracer,
        )
        return StateWork(
            self._components, applier, self._loop, changed=self._writer.linger, failed=self.fail, metrics=self.metrics
        )

    # --- life --------------------------------------------------------------------------------------------------

    def start(self, peers: PeerTransport) -> None:
        """Starts to take part in the cluster."""
        self._peers = peers
        self._outgoing.peers = peers
        self._membership_notifier.peers = peers
        self._membership_notifier.notify()
        self._ticker = self._loop.call_later(self.settings.tick_s, self._tick)
        self._work.version_gc.wake()
        if self._raft.membership.voters == (self.settings.node_id,):
            self._raft.campaign()  # this node alone is the majority
        self.wake()

    def stop(self) -> None:
        """Stops. Fails waiting requests, and writes applied changes to the disk."""
        if self._stopped:
            return
        self._stopped = True
        if self._ticker is not None:
            self._ticker.cancel()
        self._proposals.stop()
        self._reads.stop()
        self._leader_client.stop()
        self.peer_rpc.stop()
        self._outgoing.stop()
        self._incoming.stop()
        self._work.stop(StoppedError)
        self.watches.hold()
        self._history_scheduler.stop()
        self._writer.stop(flush=not self.failed.done())

    def fail(self, error: BaseException) -> None:
        """Stops the node because its disk or its code has failed."""
        if not self.failed.done():
            self.failed.set_exception(error)
        self.stop()

    # --- state -------------------------------------------------------------------------------------------------

    @property
    def clock(self) -> Clock:
        """The monotonic clock of this node."""
        return self._clock

    @property
    def store(self) -> MvccStore:
        """The key-value store, for reading."""
        return self.machine.store

    @property
    def members(self) -> Mapping[int, Member]:
        """All members, as of the last applied entry."""
        return self.machine.members

    @property
    def leader(self) -> int:
        """The leader that this node knows, or NO_NODE."""
        return self._raft.leader

    @property
    def leaderless_timeouts(self) -> int:
        """For how many whole election timeouts this node has known no leader. Clients distinguish a partition from an election by it."""
        return int(self._leaderless_ticks * self.settings.tick_s / self.settings.election_timeout_s)

    @property
    def is_leader(self) -> bool:
        """Whether this node leads."""
        return self._raft.leader == self.settings.node_id

    @property
    def has_committed_as_leader(self) -> bool:
        """Whether this node leads and has committed an entry of its term. No earlier entry outside its log can be committed then."""
        return self.is_leader and self._raft.commit_term == self._raft.term

    @property
    def has_state(self) -> bool:
        """False on a new member until its first snapshot is loaded: it knows neither keys nor users."""
        return self.machine.applied_index > 0

    @property
    def is_learner(self) -> bool:
        """Whether this node was added as a learner. A member that is to vote serves clients while it catches up
        (`pending_voters`).
        """
        member = self.machine.members.get(self.settings.node_id)
        return member is not None and member.isLearner

    @property
    def is_voter(self) -> bool:
        """Whether this node counts in the quorum, as far as it has applied the log."""
        return self.settings.node_id in self.machine.membership.voters

    @property
    def term(self) -> int:
        """The current term."""
        return self._raft.term

    @property
    def commit_index(self) -> int:
        """The last index that this node knows to be committed."""
        return self._raft.commit

    @property
    def last_index(self) -> int:
        """The index of the last entry in this node's log. Not for the hot path."""
        return self._raft.status().last_index

    @property
    def pending_proposals(self) -> int:
        """The number of writes without a response yet."""
        return len(self._proposals)

    @property
    def pending_reads(self) -> int:
        """The number of linearizable reads that wait for their read index."""
        return len(self._reads)

    @property
    def read_index_waiters(self) -> ReadIndexWaiters:
        """The waiting reads, for metrics."""
        return self._reads

    @property
    def outgoing_snapshots(self) -> OutgoingSnapshots:
        """Snapshots that are being sent to followers."""
        return self._outgoing

    @property
    def incoming_snapshots(self) -> IncomingSnapshot:
        """The snapshot that this node receives."""
        return self._incoming

    @property
    def log_entries(self) -> int:
        """The number of committed entries that are not compacted."""
        return self._raft.commit - self._compacted_at

    def match_indexes(self) -> dict[int, int]:
        """On the leader: the match index of each other member. Not for the hot path."""
        return {member: peer.match_index for member, peer in self._raft.status().peers.items()}

    def fill_header(self, header: ResponseHeader) -> None:
        """Sets the fields of a response header that describe this node. The caller sets the revision."""
        header.cluster_id = self.settings.cluster_id
        header.member_id = self.settings.node_id
        header.raft_term = self._raft.term

    def encoded_header(self, revision: int) -> bytes:
        """The encoded header field of a response. All responses have it as their first field."""
        term = self._raft.term
        if (revision, term) != self._header_at:
            header = self._header_start
            if revision:
                header += HEADER_REVISION + varint(revision)
            if term:
                header += HEADER_TERM + varint(term)
            self._header_at, self._header = (revision, term), bytes_field(HEADER, header)
        return self._header

    # --- requests ----------------------------------------------------------------------------------------------

    def propose(
        self,
        body: bytes,
        request_id: RequestId | None = None,
        auth_info: AuthInfo | None = None,
        *,
        encoded: bool = False,
        caller: object = None,
    ) -> Reply[Any]:
        """Proposes a command (an encoded body field of command.Command).

        The reply gets the response, with its header set, when the command is applied here. `auth_info`: the caller
        (Call.auth_info); None: the node itself, or any client if authentication is disabled. `encoded`: the response may be an
        encoded message, which is what a service needs for its client. `caller`: see RequestTracer.describe.

        Raises:
            TooManyRequestsError: too many requests wait.
            StoppedError: the node is stopping.
        """
        if self._stopped:
            raise StoppedError
        if self._raft.commit - self.machine.applied_index > self.settings.max_apply_gap:
            raise TooManyRequestsError
        trace = None if self.request_tracer.recorder is None else self.request_tracer.context()
        reply = self._proposals.add(
            body, self._clock.now(), request_id=request_id, auth_info=auth_info, trace=trace, encoded=encoded, caller=caller
        )
        if self._marker.pending:
            self._marker.hold_back(body)
        self.wake()
        return reply

    def propose_internal(self, body: bytes) -> Reply[Any]:
        """As `propose`, for proposals of the node itself, even when those of clients are rejected. The caller must limit them."""
        if self._stopped:
            raise StoppedError
        reply = self._proposals.add(body, self._clock.now(), internal=True)
        self.wake()
        return reply

    def append_internal(self, body: bytes) -> Reply[Any]:
        """As `propose_internal`, on the leader, for a decision that depends on all earlier entries (`unapplied`): the command becomes
        the next entry of the log, even if the writes of clients wait for room, or the reply fails at once.
        """
        reply = self.propose_internal(body)
        proposal = self._proposals.take_newest()
        try:
            self._proposals.bind([proposal], self._raft.append_urgent(proposal.data), self._clock.now())
        except ProposalDroppedError as error:
            self._proposals.reject(proposal, UnavailableError(f"raftkv: {error}"))
        return reply

    def call_leader(self, kind: int, body: bytes) -> Reply[bytes]:
        """Sends an RPC to the leader, which may be this node (raftkv.server.peer.rpc). Repeats it when the leader changes, so
        the request must be safe to repeat.
        """
        return self._leader_client.call(kind, body)

    def propose_conf_change(self, body: bytes) -> Reply[Any]:
        """As `propose`, for a membership change. The leader makes one after the other, when it is allowed."""
        if self._stopped:
            raise StoppedError
        reply = self._proposals.add_conf_change(body, self._clock.now())
        self.wake()
        return reply

    def read(self, work: Callable[[], Any], rows: int = 0, caller: object = None) -> Reply[Any]:
        """A linearizable read: calls `work` when the local state contains everything that is committed now.

        The reply gets the result of `work`, which runs in slices if it returns a generator. `rows`: see ReadScheduler.answer.
        """
        if self._stopped:
            raise StoppedError
        reply: Reply[Any] = Reply()
        since = self._clock.now()
        trace = None if self.request_tracer.recorder is None else self.request_tracer.context()
        if trace is not None:
            work = self.request_tracer.traced_read(work, trace, since)
        self._reads.add(lambda: self._serve_read(work, reply, rows, since, trace, caller=caller), reply, since)
        self.wake()
        return reply

    def confirm_leader(self, source: int, term: int) -> Reply[Any]:
        """A linearizable read of nothing, on the leader, for a node that sent its request in `term`. If leader and follower alone form a
        quorum, the request itself proves leadership, so no heartbeat round is needed.

        It neither waits for the reads of clients nor counts towards their limit. The caller must limit its calls.
        """
        if self._stopped:
            raise StoppedError
        reply: Reply[Any] = Reply()
        index = self._raft.read_index_without_round(source, term)
        if index is not None and index <= self.machine.applied_index:
            reply.set_result(None)
        else:
            self._reads.add_internal(reply, self._clock.now(), index)
            self.wake()
        return reply

    def read_local(self, work: Callable[[], Any], rows: int = 0) -> Reply[Any]:
        """A serializable read: calls `work` with the local state as it is."""
        reply: Reply[Any] = Reply()
        trace = None if self.request_tracer.recorder is None else self.request_tracer.context()
        if trace is not None:
            work = self.request_tracer.traced_read(work, trace, self._clock.now())
        self._work.reads.answer(work, reply, rows)
        return reply

    def read_bounded(self, work: Callable[[], Any], max_staleness_s: float, rows: int = 0, caller: object = None) -> Reply[Any]:
        """A read of local state that contains everything that was committed `max_staleness_s` ago.

        It compares no clocks: a completed read round proves that the state is as recent as the beginning of the round.
        """
        if self._clock.now() - self._reads.fresh_at <= max_staleness_s:
            return self.read_local(work, rows)
        return self.read(work, rows, caller)

    def view_at(self, index: int) -> Reply[ReadView]:
        """A frozen view of the state right after this entry, which the caller must release. Fails if later ones are applied."""
        if self._stopped or self._incoming.installing or not self.has_state:
            raise UnavailableError("raftkv: this member has no state now")
        reply = self._work.applier.views.add(index, self._clock.now() + self.settings.timeout_s)
        self._or_fail(self._work.applier.serve_views)
        return reply

    def _serve_read(
        self, work: Callable[[], Any], reply: Reply[Any], rows: int, since: float, trace: TraceContext | None, *, caller: object
    ) -> None:
        """Reads the state. Logs the read if the wait was long."""
        began = self._clock.now()
        if began - since > self.request_tracer.slow_s:
            self.request_tracer.waited(since, began, trace, caller)
        self._work.reads.answer(work, reply, rows)

    async def wait_for_gc(self) -> None:
        """Returns when all compacted versions are deleted from the tables."""
        await self._work.version_gc.done()

    async def transfer_leadership(self, target: int = NO_NODE) -> None:
        """Transfers leadership to `target`, or to the voter with the longest log, and returns when the new leader is known.
        Returns at once if there is no other voter.

        Raises:
            TransferDroppedError: this node lost leadership meanwhile.
        """
        await self._leadership.transfer_leadership(target)

    # --- from the network (TransportHandler) ------------------------------------------------------------------------

    def receive(self, message: Message) -> None:
        if self._stopped:
            return
        if type(message) is Propose:
            if self._conf_changes.arrived(message):
                self.wake()
                return
            message = drop_invalid_proposals(message)
        if self._changing_members:
            self._conf_changes.record_contact(message.source)
        self._raft.step(message)
        if self._raft.has_ready():
            self.wake()

    def rpc_received(self, message: PeerRequest | PeerResponse) -> None:
        self.peer_rpc.received(message)

    def removed_from_cluster(self) -> None:
        """Another member reports that this node was removed. Ids are never reused, so that is final, whichever member reports
        it.
        """
        if not self._stopped:
            self.stop()
            self.failed.set_exception(RemovedMemberError(self.settings.node_id))

    def roster(self) -> tuple[Iterable[Member], Iterable[int]]:
        return self.machine.members.values(), self.machine.removed

    def peer_disconnected(self, node_id: int) -> None:
        if not self._stopped:
            self._connection_lost(node_id)
            self._raft.peer_disconnected(node_id)
            self.wake()

    def peer_down(self, node_id: int) -> None:
        if not self._stopped and node_id == self.leader:
            self._raft.leader_down()
            self.wake()

    def peer_unreachable(self, node_id: int) -> None:
        if not self._stopped:
            self._connection_lost(node_id)
            self._raft.report_unreachable(node_id)

    def _connection_lost(self, node_id: int) -> None:
        self.known_commands.forget(node_id)
        self.peer_rpc.lost(node_id)

    async def receive_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        await self._incoming.receive(message, frames)

    # --- turns ----------------------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Schedules a turn at the end of the loop's current iteration."""
        if not self._turn_due:
            self._turn_due = True
            self._loop.call_soon(self._turn)

    def at_next_turn(self, work: Callable[[], None]) -> None:
        """Calls `work` at the beginning of the next turn, which includes what it requests."""
        self._turn_start.append(work)
        self.wake()

    def _turn(self) -> None:
        self._turn_due = False
        if self._stopped:
            return
        try:
            self.request_tracer.begin_turn()
            if self._turn_start:
                self._run_turn_start()
            self._offer()
            self._changing_members = self._conf_changes.waiting
            if self._changing_members:
                self._conf_changes.step()
            self._begin_read()
            if self._raft.has_ready():
                self._handle(self._ready())
            self._apply()
            if self._marker.pending and self._marker.step():
                self.wake()
            if self._leadership.moved():
                self._leader_client.leader_changed()
                self.request_tracer.leader_known()
                self.known_commands.poll()
            if self.peer_rpc.waiting:
                self._peers.send(self.peer_rpc.take())
            self.on_turn_end()
            if self._raft.has_ready() or self._can_apply():
                self.wake()
        except BaseException as error:  # noqa: BLE001 (a bug or a broken disk: the node must stop)
            self.fail(error)

    def _run_turn_start(self) -> None:
        first, self._turn_start = self._turn_start, []
        for work in first:
            work()

    def _offer(self) -> None:
        """Offers the queued proposals. A follower forwards only as many as its connection to the leader takes."""
        if not self._proposals.queued:
            return
        forwards = not self.is_leader
        room = self._peers.room(self.leader, self.wake) if forwards else 1
        while self._proposals.queued and room > 0:
            batch = self._proposals.take_queued(MAX_OFFER_BYTES)
            if not batch:
                return
            try:
                term = self._raft.propose([(EntryKind.NORMAL, proposal.data) for proposal in batch])
            except ProposalDroppedError:
                self._proposals.put_back(batch)  # the next tick retries it
                return
            self._proposals.bind(batch, term, self._clock.now())
            if forwards and self._proposals.queued:
                room -= sum([len(proposal.data) for proposal in batch])
                self.wake()  # the connection may take all of it at once

    def _begin_read(self) -> None:
        if not self._reads.waiting:
            return
        context = self._reads.begin(self._clock.now())
        try:
            self._raft.read_index(context)
        except ReadDroppedError:
            self._reads.give_up(context)

    def _ready(self) -> Ready:
        now = self._clock.now()
        self.flow_control.resize_windows(now)
        ready = self._raft.ready()
        self.flow_control.sent(now)
        return ready

    def _handle(self, ready: Ready) -> None:
        if ready.messages:
            self._send(ready.messages)
        if ready.persist is not None:
            self._persist(ready.persist)
        for context in ready.dropped_reads:
            self._reads.give_up(context)
        applied = self.machine.applied_index
        for context, index in ready.reads:
            self._reads.confirmed(context, index, applied)
        if ready.committed:
            self.request_tracer.committed(ready.committed)
            self._work.applier.extend(ready.committed)

    def _send(self, messages: list[Message]) -> None:
        snapshots = [message for message in messages if isinstance(message, InstallSnapshot)]
        for message in snapshots:
            self._outgoing.send(message)
        if snapshots:
            messages = [message for message in messages if not isinstance(message, InstallSnapshot)]
        self._peers.send(messages)

    def _persist(self, persist: Persist) -> None:
        if persist.entries:
            self.request_tracer.appended(persist.entries)
        if persist.snapshot is not None:
            self._work.stop(lambda: UnavailableError("raftkv: installing a snapshot"))
            self._proposals.replaced(persist.snapshot.term)
            self.watches.hold()
            self._incoming.install(persist, lambda: self._or_fail(lambda: self._resume(persist)))
        elif not self._writer.persist(persist):
            self._synced(persist)

    def _resume(self, persist: Persist) -> None:
        """Continues with the state that was loaded from the snapshot of `persist`."""
        assert persist.snapshot is not None
        self._compacted_at = persist.snapshot.index
        self._work = self._new_work()
        self._work.version_gc.wake()
        self.watches.resume()
        self._reads.applied(persist.snapshot.index)
        self._membership_notifier.notify()
        self._synced(persist)

    def _or_fail(self, work: Callable[[], None]) -> None:
        """Runs a callback of the event loop. The loop would only log its exceptions, but the node must not continue in an
        inconsistent state.
        """
        try:
            work()
        except BaseException as error:  # noqa: BLE001 (as in a turn)
            self.fail(error)

    def _synced(self, persist: Persist) -> None:
        if not self._stopped:
            self._or_fail(lambda: self._persisted(persist))

    def _persisted(self, persist: Persist) -> None:
        self._raft.persisted(persist)
        if persist.entries:
            self.request_tracer.synced(persist.entries)
        if persist.messages:
            self._send(persist.messages)
        if self._raft.has_ready() or self._proposals.queued:
            self.wake()

    def _written(self) -> None:
        if self._work.applier.busy:
            self.wake()

    def _can_apply(self) -> bool:
        """Whether committed entries wait, and the disk keeps up with the rows of earlier ones. If not, `_written` continues."""
        applier = self._work.applier
        if applier.busy and applier.waits_for_disk:
            self._writer.hurry()
            return False
        return applier.busy

    def _apply(self) -> None:
        if not self._work.applier.busy or not self._work.applier.run():
            return
        if self.watches.watchers > MANY_WATCHERS:
            self.on_turn_end()  # send the responses before the events, which take long
        self.watches.publish()
        applied = self.machine.applied_index
        self._raft.applied_to(applied)
        self._reads.applied(applied)
        self._writer.linger()
        self._work.version_gc.wake()
        if self.machine.members is not self._membership_notifier.notified:
            self._membership_notifier.notify()
        self._compact_log_if_long(applied)

    def _answer(self, outcome: ApplyResult, proposal: int) -> None:
        waiting = self._proposals.applied(proposal)
        if waiting is None:
            return
        reply = waiting.reply
        if outcome.error is not None:
            reply.set_exception(outcome.error)
        elif outcome.plain_revision and waiting.encoded:
            reply.set_result(self.encoded_header(outcome.plain_revision) + (outcome.txn_fields or b""))
        elif outcome.pieces and waiting.encoded:
            rest: Any = outcome.response
            self.fill_header(rest.header)
            reply.set_result([*outcome.pieces, rest.SerializeToString()])
        else:
            response: Any = outcome.build_response()
            if response is not None:
                self.fill_header(response.header)
            reply.set_result(response)
        if waiting.trace is not None or self._work.applier.at - waiting.since > self.request_tracer.slow_s:
            self.request_tracer.answered(waiting, self.machine.applied_index, self._work.applier.at)

    def _compact_log_if_long(self, applied: int) -> None:
        settings, stored = self.settings, self._components.log
        has_many_entries = applied - self._compacted_at >= settings.snapshot_count + settings.catch_up_entries
        if not has_many_entries and stored.size_bytes() < 2 * settings.catch_up_bytes:
            return
        wanted = max(applied - settings.catch_up_entries, min(applied, stored.start_within(settings.catch_up_bytes)))
        index = self._outgoing.compaction_limit(wanted, self.match_indexes)
        if index > self._compacted_at:
            self._compacted_at = self._raft.compact(index)
            self._writer.compact_log(self._compacted_at)

    def _tick(self) -> None:
        self._ticker = self._loop.call_later(self.settings.tick_s, self._tick)
        self._or_fail(self._advance_time)

    def _advance_time(self) -> None:
        now = self._clock.now()
        if now - self._ticked_at > 2 * self.settings.tick_s and self.is_leader:
            self.metrics.late_heartbeats += 1
        self._ticked_at = now
        if 0 < self._raft.lost_index <= self._raft.commit:
            raise StorageError(
                f"this member has committed another entry {self._raft.lost_index} than its leader: the other members were started "
                "from older copies of their directories, and this one has writes that they lack. Keep its directory, from which "
                "`raftkv snapshot restore DIRECTORY --salvage` recovers the keys, and start the member with an empty one and "
                "--initial-cluster-state auto"
            )
        if self._raft.lost_index:
            raise StorageError(
                f"this member has acknowledged entry {self._raft.lost_index} to its leader, but its log lacks that entry: its data "
                f"directory is an older copy, or its disk has lost synced writes. {LOST_DATA_ADVICE}"
            )
        self._raft.tick()
        self.metrics.proposals_failed += self._proposals.expire(now)
        self._reads.wanted_rounds = messages_in_flight(self.flow_control.quorum_latency_s)
        self._reads.expire(now)
        self._work.applier.views.expire(now)
        self.peer_rpc.expire()
        self._leaderless_ticks = 0 if self.leader else self._leaderless_ticks + 1
        self._leader_client.retry()
        self.known_commands.poll()
        if not self._shares_values and self._is_upgrade_finished():
            self._shares_values = True
            self._engine.allow_shared_values()
        self.wake()

    def _is_upgrade_finished(self) -> bool:
        """Whether all members report this version, so that none goes back to 0.9. A member that lags may not know all of them."""
        machine = self.machine
        is_current = self.settings.node_id in machine.members and machine.applied_term == self._raft.term
        return is_current and self.known_commands.by_all(CLAIM, is_in_log=False)
