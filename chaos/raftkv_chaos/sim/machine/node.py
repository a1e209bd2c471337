"""A simulated machine: its disk persists, and the node on it can be started and stopped repeatedly.

    down --start--> up --crash, stop--> down --start--> ...      a node that was removed from the cluster never returns
                     |--its disk or its code fails--> down

Each start creates a new clock, storage thread, replica, tasks and services, composed as in a real node. None of them survives the
stop.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from raftkv import __version__
from raftkv._cluster.config import ServerConfig
from raftkv._net.tracing import Sampling
from raftkv.server.http2.options import Hooks
from raftkv.server.http2.protocol import GrpcProtocol
from raftkv.server.http2.server_context import ServerContext
from raftkv.server.node.component_settings import server_options
from raftkv.server.node.node import load_directory_ids
from raftkv.server.raft.messages import Message
from raftkv.server.raft.raft import Raft
from raftkv.server.replica.auto_compaction import PeriodicCompactor, RevisionCompactor, run_auto_compaction
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.replica.components import ReplicaSettings, load_components
from raftkv.server.replica.corruption import CorruptionChecker, disarm_removed_members
from raftkv.server.replica.leader.job_timers import JobTimers
from raftkv.server.replica.leader.primary_lessor import LeaseSettings, PrimaryLessor
from raftkv.server.replica.leader.quorum_coordinator import QuorumCoordinator
from raftkv.server.replica.leader.recorded_responses import limit_recorded_responses
from raftkv.server.replica.peer_prober import PeerProber
from raftkv.server.replica.pending_quorum_calls import PendingQuorumCalls
from raftkv.server.replica.publish import publish
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.auth import LogIssuer
from raftkv.server.rpc.authentication import Authentication
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.health import HealthService
from raftkv.server.rpc.kv import Limits
from raftkv.server.rpc.method import RpcMethod
from raftkv.server.rpc.quota_limiter import QuotaLimiter
from raftkv.server.rpc.services import services
from raftkv.server.rpc.tracing_interceptor import traced
from raftkv.server.rpc.watch import WatchSettings
from raftkv.server.state.auth.tokens import SimpleTokenProvider
from raftkv.server.state.jobs import rules
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc import sliced_work
from raftkv.server.watch.backlog_limit import BacklogLimit
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.knobs import Knobs
from raftkv_chaos.sim.machine.disk import SimEngine, SimStorage, no_failpoint
from raftkv_chaos.sim.machine.machine_time import START_UNIX_S, MachineTime, PowerLossError
from raftkv_chaos.sim.machine.network import SimNetwork
from raftkv_chaos.sim.machine.passwords import SimPasswords
from raftkv_chaos.sim.machine.sockets import CURRENT_HOST, Host
from raftkv_chaos.sim.machine.spans import DroppedSpans

CLUSTER_ID = 77
ALL_WRITES = 1 << 30
CANCEL_INTERVAL_S = 0.001
STEP_S = 0.00003
"""The least duration of a callback."""
SLICE_S = 0.001
"""The duration of a slice of rows, as on a real node: with a lowered threshold, one row stands for many."""
MAX_UPTIME_S = 1e5
WALL_CLOCK_ERRORS_S = (0.0, 3.0, 3600.0)
"""The initial errors of wall clocks, in seconds."""


class ProcessTasks(asyncio.TaskGroup):
    """The tasks of a process. They are cancelled when it stops, without waiting for them."""

    def __init__(self, loop: asyncio.AbstractEventLoop, host: Host, failed: Callable[[BaseException], None]) -> None:
        super().__init__()
        self._eventloop = loop
        self._context = copy_context()
        self._context.run(CURRENT_HOST.set, host)
        self._on_failure = failed
        self._running: dict[asyncio.Task[Any], None] = {}
        self._stopped = False

    def create_task[T](
        self, coro: Coroutine[Any, Any, T], *, name: str | None = None, context: Any = None, eager_start: bool | None = None
    ) -> asyncio.Task[T]:
        """Starts a task on this machine."""
        assert not eager_start
        task = self._eventloop.create_task(coro, name=name, context=context or self._context.copy())
        self._running[task] = None
        task.add_done_callback(self._on_task_end)
        return task

    def create_handler[T](self, coro: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task whose error fails only its call."""
        task = self.create_task(coro)
        task.remove_done_callback(self._on_task_end)
        task.add_done_callback(self._running.pop)
        return task

    def kill(self) -> None:
        """Cancels all tasks, repeatedly: a cancelled task may try to clean up with requests that no server answers."""
        self._stopped = True
        if self._running:
            for task in list(self._running):
                task.cancel()
            self._eventloop.call_later(CANCEL_INTERVAL_S, self.kill)

    def _on_task_end(self, task: asyncio.Task[Any]) -> None:
        self._running.pop(task, None)
        if not task.cancelled() and (error := task.exception()) is not None and not self._stopped:
            self._on_failure(error)


class Environment:
    """The objects that all nodes of a run share."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        network: SimNetwork,
        *,
        on_step: Callable[[NodeInstance], None],
        on_send: Callable[[Message, NodeInstance], None],
        on_exit: Callable[[NodeInstance, BaseException], None],
        on_failpoint: Callable[[NodeInstance, str], None],
        training: bool = False,
    ) -> None:
        """`on_exit` is called when a node exits by itself, `on_failpoint` at each failpoint. With `training`, nodes also serve
        jobs, lighthouses and quotas.
        """
        self.loop = loop
        self.network = network
        self.on_step = on_step
        self.sent = on_send
        self.on_exit = on_exit
        self.on_failpoint = on_failpoint
        self.training = training
        self.cluster_id = CLUSTER_ID
        self.ahead_s = 0.0
        """The largest lead of any clock over virtual time, caused by the duration of work."""


class NodeInstance:
    """A node's process, from a start to the next stop."""

    def __init__(self, environment: Environment, machine: SimMachine, knobs: Knobs, rng: random.Random) -> None:
        """Raises StorageError if the disk has no valid data."""
        self._environment = environment
        self.number = machine.number
        self.member_id = machine.member_id
        self.engine = machine.engine
        self.knobs = knobs
        self.stopped = False
        loop = environment.loop
        uptime_s = rng.uniform(0.0, MAX_UPTIME_S)
        self.time = MachineTime(loop, on_step=self._on_step, step_s=STEP_S, clock_read_s=knobs.clock_read_s, uptime_s=uptime_s)
        self.time.name = f"node {self.number}"
        self.storage = SimStorage(loop, self.time, random.Random(rng.getrandbits(64)), knobs.disk_latency_s)
        self.tasks = ProcessTasks(loop, Host(self.number, self.time), self._on_failure)
        self.time.create_task = self.tasks.create_handler
        self.on_stop: list[Callable[[], None]] = []
        """Called when the process stops, by clients that wait for a response."""
        raft_rng, replica_rng = random.Random(rng.getrandbits(64)), random.Random(rng.getrandbits(64))
        config = knobs.raft(self.member_id)
        components = load_components(self.engine, self.storage, self.time, config, raft_rng=raft_rng, rng=replica_rng)
        self.machine, self.raft = components.machine, components.raft
        settings = _settings(environment.cluster_id, machine, knobs, START_UNIX_S + loop.time() + machine.ahead_s)
        self.replica = Replica(settings, components, self.time, self.tasks)  # type: ignore[arg-type] # the part of a loop that it uses
        self.replica.failed.add_done_callback(self._on_replica_failure)
        self.replica.watches.backlog_limit = BacklogLimit(knobs.watch_backlog_bytes)
        self.directories = load_directory_ids(self.member_id, components, self.replica.fail)
        self.primary_lessor = PrimaryLessor(
            self.replica,
            self.time,
            self.time,  # type: ignore[arg-type] # as above
            LeaseSettings(election_timeout_s=knobs.election_timeout_s, checkpoint_interval_s=knobs.checkpoint_interval_s),
        )
        self.training = _TrainingServices(self.replica, self.time, self.primary_lessor)
        self.methods = _methods(self.replica, self.time, knobs, replica_rng, training=self.training)
        self._http2: ServerContext | None = None

    def start(self) -> None:
        """Starts the replica and its tasks."""
        self.engine.at = self.on_failpoint
        self.engine.on_row = self._on_row
        self.engine.is_loading = lambda: self.replica.incoming_snapshots.installing
        self.primary_lessor.start()
        if self._environment.training:
            self.training.start()
        self.replica.start(self._environment.network.join(self.member_id, self))
        for task in self._background_tasks():
            self.tasks.create_task(task)

    def _background_tasks(self) -> Iterator[Coroutine[Any, Any, None]]:
        """Those of a real node (raftkv.server.node.process)."""
        replica, knobs = self.replica, self.knobs
        yield publish(replica, f"n{self.number}", [f"http://n{self.number}:2379"])
        yield limit_recorded_responses(replica)
        yield disarm_removed_members(replica)
        checker = CorruptionChecker(replica)
        yield checker.initial_check()
        yield checker.periodic_check(2 * knobs.corrupt_check_s, knobs.corrupt_check_s)
        if knobs.probes:
            prober = PeerProber(replica, self.time, self.time.now, __version__)
            yield prober.run()
            if any(knobs.leader_priorities):
                yield replica.priority.run(prober.reaches_quorum)
        if knobs.retained_s:
            yield run_auto_compaction(replica, PeriodicCompactor(knobs.retained_s, lambda: replica.store.revision, self.time))
        elif knobs.retained_revisions:
            yield run_auto_compaction(replica, RevisionCompactor(knobs.retained_revisions, lambda: replica.store.revision))

    def accept_client(self) -> asyncio.Protocol:
        """Returns the server's side of a new HTTP/2 connection, which takes this machine for the running event loop."""
        caller = asyncio.get_running_loop()
        asyncio._set_running_loop(self.time)  # type: ignore[arg-type] # the part of a loop that it uses
        try:
            if self._http2 is None:
                self._http2 = ServerContext(list(self.methods.values()), server_options(ServerConfig()), Hooks())
                self.replica.on_turn_end = self._http2.flusher.run
            return GrpcProtocol(self._http2, _ignore)
        finally:
            asyncio._set_running_loop(caller)

    def kill(self, *, finish: int = 0) -> None:
        """Stops the process at once. The disk still completes the first `finish` waiting writes."""
        if self.stopped:
            return
        self.stopped = True
        self.engine.at = no_failpoint
        self._environment.ahead_s = max(self._environment.ahead_s, self.time.most_spent_s, self.time.spent_s)
        self.time.kill()
        self.storage.kill(finish=finish)
        self.primary_lessor.stop()
        self.replica.failed.cancel()
        for cancel in self.on_stop:
            cancel()
        self.tasks.kill()

    def on_failpoint(self, point: str) -> None:
        """Called at each failpoint. Raises PowerLossError if the process is stopped there."""
        if not self.stopped:
            self._environment.on_failpoint(self, point)
        if self.stopped:
            raise PowerLossError

    def on_send(self, message: Message) -> None:
        """Called before a message is sent."""
        self._environment.sent(message, self)

    def _on_row(self, _size: int) -> None:
        if not self.storage.in_job:
            self.time.spent_s += SLICE_S / sliced_work.SLICE_ROWS

    def _on_step(self) -> None:
        if not self.stopped:
            spent_s = self.time.spent_s
            self._environment.on_step(self)
            self.time.spent_s = spent_s  # what the checks read costs the node nothing

    def _on_replica_failure(self, failed: asyncio.Future[None]) -> None:
        if failed.cancelled() or self.stopped:
            return
        error = failed.exception()
        assert error is not None, "a failed replica has an exception"
        self._on_failure(error)

    def _on_failure(self, error: BaseException) -> None:
        if not self.stopped and not isinstance(error, PowerLossError):
            self._environment.on_exit(self, error)


def _settings(cluster_id: int, machine: SimMachine, knobs: Knobs, unix_s: float) -> ReplicaSettings:
    return ReplicaSettings(
        cluster_id=cluster_id,
        node_id=machine.member_id,
        started_unix_s=unix_s,
        tick_s=knobs.tick_s,
        election_timeout_s=knobs.election_timeout_s,
        leader_priority=knobs.leader_priorities[(machine.number - 1) % len(knobs.leader_priorities)],
        snapshot_count=knobs.snapshot_count,
        catch_up_entries=knobs.catch_up_entries,
        max_jobs=rules.MAX_JOBS,
        max_pending=knobs.max_pending,
        max_apply_gap=knobs.max_pending,
        timeout_s=5.0 + 2 * knobs.election_timeout_s,
    )


class _TrainingServices:
    """The components for training jobs. Their timers stop with the machine's time."""

    def __init__(self, replica: Replica, time: MachineTime, lessor: PrimaryLessor) -> None:
        loop: Any = time  # the part of a loop that they use
        self.jobs = JobTimers(replica, time, loop, is_disconnected=lessor.is_disconnected)
        self.lighthouse = QuorumCoordinator(replica, time, loop, time.now)
        self.pending_calls = PendingQuorumCalls(replica, time, loop)

    def start(self) -> None:
        for part in (self.jobs, self.lighthouse, self.pending_calls):
            part.start()

    def stop(self) -> None:
        for part in (self.jobs, self.lighthouse, self.pending_calls):
            part.stop()


def _methods(
    replica: Replica, time: MachineTime, knobs: Knobs, rng: random.Random, *, training: _TrainingServices
) -> dict[str, RpcMethod]:
    """Returns all gRPC methods of a real node, by path."""
    tokens = SimpleTokenProvider(time.now, 300.0)
    replica.machine.auth.tokens = tokens
    authorizer = Authorizer(replica, tokens)
    quota = BackendQuota(knobs.quota_bytes, lambda: replica.store.size_in_use, _ignore)
    watch = WatchSettings(
        progress_interval_s=knobs.progress_interval_s,
        fragment_bytes=knobs.fragment_bytes,
        election_timeout_s=knobs.election_timeout_s,
    )
    methods = services(
        replica,
        HealthService(),
        quota,
        Limits(),
        authentication=Authentication(authorizer, SimPasswords(), LogIssuer(replica)),
        watch=watch,
        quota_limiter=QuotaLimiter(replica.machine.quotas, time.now),
        lighthouse=training.pending_calls,
        rng=rng,
    )
    if knobs.traced_share:
        spans = replica.request_tracer.recorder = DroppedSpans()
        methods = [traced(method, spans, Sampling(knobs.traced_share, rng)) for method in methods]
    return {method.path: method for method in methods}


def _ignore() -> None:
    """No-op."""


class SimMachine:
    """A machine across restarts of its node."""

    def __init__(self, number: int, member_id: int, knobs: Knobs, rng: random.Random) -> None:
        self.number = number
        self.member_id = member_id
        self.knobs = knobs
        self.engine = SimEngine()
        self.instance: NodeInstance | None = None
        self.rng = rng
        self.joined = True
        """Whether its disk contains the identity of a member."""
        self.blank = False
        """Whether its volume was lost and not yet replaced."""
        self.retired = False
        """Whether it was removed from the cluster."""
        self.damaged = False
        """Whether its disk has lost data for good, so that it must be replaced."""
        self.starts = 0
        self.ahead_s = rng.choice(WALL_CLOCK_ERRORS_S) * rng.uniform(-1, 1)
        self.drift = 0.0
        self.disk_delay_s = 0.0
        self._started_members: set[int] = set()

    @property
    def started_members(self) -> set[int]:
        """Ids of the members whose client URLs the node knows, or knew when it stopped."""
        if self.instance is None:
            return self._started_members
        return {number for number, member in self.instance.replica.members.items() if member.clientURLs}

    @property
    def up(self) -> bool:
        """Whether the node runs or is paused."""
        return self.instance is not None

    @property
    def raft(self) -> Raft:
        """Only while the node runs."""
        assert self.instance is not None, "the node must be running"
        return self.instance.raft

    @property
    def state(self) -> StateMachine:
        """Only while the node runs."""
        assert self.instance is not None, "the node must be running"
        return self.instance.machine

    def start(self, environment: Environment) -> NodeInstance:
        """Starts the node. Raises StorageError if the disk has no valid data."""
        assert self.instance is None, "the node must be stopped"
        instance = NodeInstance(environment, self, self.knobs, self.rng)
        self.starts += 1
        self.instance = instance
        instance.time.wall_clock_error_s = self.ahead_s
        instance.time.drift(self.drift)
        instance.storage.delay_s = self.disk_delay_s
        with suppress(PowerLossError):  # a failpoint may stop it at once
            instance.start()
        return instance

    def end(self, network: SimNetwork, *, power: bool, graceful: bool = False) -> None:
        """Stops the node: gracefully, with SIGKILL, or by a power loss."""
        self._started_members = self.started_members
        instance, self.instance = self.instance, None
        if instance is None:
            return
        if graceful:
            instance.primary_lessor.stop()
            instance.training.stop()
            instance.replica.stop()
        instance.kill(finish=ALL_WRITES if graceful else self.rng.randrange(2))
        network.leave(self.member_id, notify_peers=not power)
        lost = self.engine.crash(self.rng) if power else self.engine.reopen()
        assert isinstance(lost, SimEngine)
        self.engine = lost


def violation_of(error: BaseException) -> ViolationError:
    """Returns the violation that the error carries, or one that reports the failure of the node."""
    if isinstance(error, ViolationError):
        return error
    return ViolationError("node failed", f"{type(error).__name__}: {error}")
