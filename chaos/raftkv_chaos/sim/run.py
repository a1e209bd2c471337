"""One run of the simulator: the seed determines the cluster, its clients and the faults.

    safety     clients work under faults; Raft's invariants are checked after every step
    liveness   the faults end; first a quorum must recover by itself, then all nodes, also over slow links
    verdict    the clients' histories are compared with the committed log

A seed gives the same run on every machine and with every hash seed, until the code changes. `SeedResult.trace` is a checksum of all
events and their times.
"""

import asyncio
import gc
import random
import threading
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from traceback import format_exception, walk_tb
from typing import Any

from raftkv_chaos.faults import ClockFault
from raftkv_chaos.schedule import KINDS, Schedule
from raftkv_chaos.sim.activities import Activities, Pair
from raftkv_chaos.sim.checks.access_checker import AccessChecker
from raftkv_chaos.sim.checks.convergence import (
    MAX_RECOVERY_ELECTION_TIMEOUTS,
    MIN_RECOVERY_S,
    OFF_OR_HANGING,
    POWERED_OFF,
    Convergence,
)
from raftkv_chaos.sim.checks.divergence import check_divergence_is_noticed
from raftkv_chaos.sim.checks.empty_majority import check_empty_majority
from raftkv_chaos.sim.checks.health import Health
from raftkv_chaos.sim.checks.judge import Verdicts, judge
from raftkv_chaos.sim.checks.majority_clients import check_majority_clients
from raftkv_chaos.sim.checks.memory import check_memory_at_random
from raftkv_chaos.sim.checks.reference import judge_api
from raftkv_chaos.sim.checks.slow_links import check_slow_links
from raftkv_chaos.sim.checks.translation import CommittedLogReader
from raftkv_chaos.sim.checks.violation import Violation, ViolationError
from raftkv_chaos.sim.clients.api import ApiClient, ApiTraffic
from raftkv_chaos.sim.clients.appends import Appender
from raftkv_chaos.sim.clients.client import SimClient
from raftkv_chaos.sim.clients.explorer import Explorer
from raftkv_chaos.sim.clients.keys import KeyClient
from raftkv_chaos.sim.clients.leases import BoundLeaseholder, Leaseholder
from raftkv_chaos.sim.clients.load import LOAD_CLIENTS, WireClient
from raftkv_chaos.sim.clients.locks import Campaigner, Holder, Holdings, Locker, QueueWorker
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.clients.recipes import Sharer
from raftkv_chaos.sim.clients.requests import RequestMaker
from raftkv_chaos.sim.clients.users import Administrator, ClientWithUser, Operator, RealUser, SharedKnowledge, Successor, User
from raftkv_chaos.sim.clients.watches import WatchClient, Watcher
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.faulty_peer import send_impossible_messages
from raftkv_chaos.sim.knobs import (
    API,
    CLIENT,
    DURATION_S,
    LOAD,
    STORE,
    USERS,
    WIRE_CLIENTS,
    Setup,
    TrainingTraffic,
    draw_setup,
    needs_connections,
)
from raftkv_chaos.sim.machine.logs import Journal, captured_logs, with_leaders, with_node_numbers
from raftkv_chaos.sim.machine.loop import VirtualLoop
from raftkv_chaos.sim.machine.passwords import seeded_secrets
from raftkv_chaos.sim.machine.process import simulated_processes
from raftkv_chaos.sim.machine.python_time import simulated_time
from raftkv_chaos.sim.nemesis import SimNemesis
from raftkv_chaos.sim.recorder import SimRecorder
from raftkv_chaos.sim.scripts.runner import ScriptRunner
from raftkv_chaos.sim.swarm import BiasedRandom
from raftkv_chaos.sim.thresholds import REPLICATED, lowered
from raftkv_chaos.sim.training import TenantRows, drill, end_load, judge_training, make_clients, tenant_rows
from raftkv_jepsen.history import Event, Operation

MIN_ACKNOWLEDGED = 25
"""A run with fewer acknowledged operations is void. A swarm and scripts record few, so they need one, and this many entries."""
WIND_DOWN_S = 3.0
"""The time for clients to finish, and for the last watch responses."""
FINISH_S = 40.0
"""The bound for programs to finish their last operation."""
MAX_END_S = 900.0
"""The bound for all phases after the faults, which is more than the sum of their own bounds."""

CANCEL_ROUNDS = 5
"""The number of times that remaining tasks are cancelled."""
CLOSE_TIMEOUT_S = 60.0

_one_at_a_time = threading.Lock()
"""A simulation changes global state of the process, so only one thread at a time may run one."""

OK, VIOLATION, UNKNOWN, VOID = "ok", "violation", "unknown", "void"


@dataclass(slots=True)
class SeedResult:
    """The result of a seed."""

    seed: int
    verdict: str
    """ok; violation; unknown: a checker reached its limit; void: too few operations were acknowledged."""
    found_by: str = ""
    """The invariant or checker that found the first violation."""
    text: str = ""
    at_s: float = 0.0
    operations: tuple[Operation, ...] = ()
    """Those that show the violation."""
    trace: str = ""
    counts: dict[str, int] = field(default_factory=dict)
    figures: dict[str, float] = field(default_factory=dict)
    injected: dict[str, int] = field(default_factory=dict)
    """The number of times that each fault took effect, and that each failpoint was reached."""
    setup: Setup | None = None
    history: list[Event] = field(default_factory=list)
    """Only with `keep`."""
    log: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    """The committed requests, only with `keep`."""
    node_logs: str = ""
    messages: str = ""
    """The log lines of all processes, and the messages of Raft; only with `keep`."""
    overlaps: dict[Pair, int] = field(default_factory=dict)
    """How often two long activities overlapped on a node."""
    arcs: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    """The jumps between lines in each file of the server, only from raftkv_chaos.sim.coverage."""
    clients: list[str] = field(default_factory=list)
    """Kind and number of those that took part."""

    def __str__(self) -> str:
        line = f"seed {self.seed}: {self.verdict}"
        return f"{line}  {self.found_by}: {self.text}" if self.found_by else f"{line}  {self.text}".rstrip()


def run_seed(
    seed: int,
    *,
    kinds: Sequence[str] = KINDS,
    nodes: int | None = None,
    duration_s: float = DURATION_S,
    schedule: Schedule | None = None,
    keep: bool = False,
    checkers: bool = True,
    clients: frozenset[int] | None = None,
    workload: str = STORE,
    overlaps: bool = False,
) -> SeedResult:
    """Runs one seed.

    Args:
        seed: determines everything that the other arguments do not.
        nodes: the number of nodes; None for the seed's.
        duration_s: virtual seconds under faults.
        kinds: the kinds of faults (raftkv_chaos.schedule.KINDS); empty for a run without faults.
        schedule: replaces the seed's schedule.
        keep: return the history, the committed log, the log lines and the messages, too.
        checkers: check the history, not only the invariants.
        clients: the numbers of the clients that take part; None for all.
        workload: one of raftkv_chaos.sim.knobs.WORKLOADS.
        overlaps: count the activities that overlap.
    """
    setup = draw_setup(seed, kinds=kinds, nodes=nodes, duration_s=duration_s, workload=workload)
    if schedule is not None:
        setup = replace(setup, schedule=schedule, connected=setup.connected or needs_connections(schedule))
    loop = VirtualLoop()
    journal = Journal(loop) if keep else None
    run = _Run(seed, setup, clients, journal)
    loop.on_busy_loop = run.on_busy_loop
    replicated = {name: value for name, value in setup.thresholds.items() if name in REPLICATED}
    with _one_at_a_time, captured_logs(journal), _without_garbage_collection(), lowered({**setup.limits, **replicated}):
        with lowered(setup.thresholds), seeded_secrets(seed), simulated_time(loop), simulated_processes():
            runner = asyncio.Runner(loop_factory=lambda: loop)
            try:
                runner.run(run.simulate(overlaps=overlaps))
            finally:
                run.close(runner)
        return run.result(checkers=checkers)


@contextmanager
def simulation(loop: VirtualLoop, seed: int) -> Iterator[None]:
    """Within the block, nodes and clients on this loop see no real time or randomness, and their logs are dropped."""
    with (
        _one_at_a_time,
        captured_logs(None),
        _without_garbage_collection(),
        seeded_secrets(seed),
        simulated_time(loop),
        simulated_processes(),
    ):
        yield


@contextmanager
def _without_garbage_collection() -> Iterator[None]:
    """Postpones garbage collection: its time, and the finalizers that it runs, would depend on what else the process does."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()


class _Run:
    """The state of a run."""

    def __init__(self, seed: int, setup: Setup, client_numbers: frozenset[int] | None, journal: Journal | None) -> None:
        self._journal = journal
        self._seed = seed
        self._client_numbers = client_numbers
        self._setup = setup
        self._rng = random.Random(f"raftkv-chaos run {seed}")
        self._violation: Violation | None = None
        self._violation_found: asyncio.Future[None]
        self._cluster: SimCluster
        self._recorder: SimRecorder
        self._lists: SimRecorder
        self._fenced: SimRecorder
        self._nemesis: SimNemesis
        self._access: AccessChecker
        self._clients: list[SimClient] = []
        self._tenant_rows: TenantRows = {}
        self._api = ApiTraffic(seed, RequestMaker(random.Random(f"raftkv-chaos requests {seed}")))
        self._now = 0.0

    # --- the phases ------------------------------------------------------------------------------------------------

    async def simulate(self, *, overlaps: bool) -> None:
        """Runs all phases, or up to the first violation."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._on_loop_error)
        self._violation_found = loop.create_future()
        self._recorder, self._lists, self._fenced = (SimRecorder(loop) for _ in range(3))
        self._cluster = SimCluster(loop, self._setup, self._fork(), self._report, self._journal)
        self._cluster.activities = Activities() if overlaps else None
        self._nemesis = SimNemesis(self._cluster, self._recorder, self._setup.newer, self._fork())
        self._nemesis.schedule_faults(self._setup.schedule)
        phases = loop.create_task(self._phases())
        limit_s = self._setup.schedule.duration_s + MAX_END_S
        await asyncio.wait([phases, self._violation_found], timeout=limit_s, return_when=asyncio.FIRST_COMPLETED)
        self._now = loop.time()
        self._report_error(phases.exception() if phases.done() else ViolationError("liveness", "the run never ends"))
        await self._stop(phases)

    def _fork(self) -> random.Random:
        return random.Random(self._rng.getrandbits(64))

    def _client_rng(self) -> random.Random:
        return BiasedRandom(self._rng.getrandbits(64), self._seed) if self._setup.biased else self._fork()

    async def _phases(self) -> None:
        self._clients = list(self._make_clients())
        loop = asyncio.get_running_loop()
        client_tasks = [loop.create_task(client.run()) for client in self._clients]
        client_tasks.append(loop.create_task(check_memory_at_random(self._cluster, random.Random(self._seed))))
        if self._setup.workload == API:
            client_tasks.append(loop.create_task(send_impossible_messages(self._cluster, self._fork())))
        for task in client_tasks:
            task.add_done_callback(self._on_client_end)
        await asyncio.sleep(self._setup.schedule.duration_s)
        self._nemesis.stop()
        end_load(self._clients)
        bound_s = max(
            MIN_RECOVERY_S,
            MAX_RECOVERY_ELECTION_TIMEOUTS * max(self._setup.knobs.election_timeout_s, self._setup.newer.election_timeout_s),
        )
        outside = OFF_OR_HANGING if self._setup.connected else POWERED_OFF
        convergence = Convergence(self._cluster, bound_s, self._fork(), outside=outside)
        await convergence.check_core()
        if self._setup.training_traffic is not None:
            await convergence.restart_all()
            await drill(self._clients, self._setup.training_traffic, self._cluster)
        for client in self._clients:
            client.stop()
        await convergence.restart_all()
        await self._wait_for_programs()
        await convergence.check_all()
        revision = max(machine.state.store.revision for machine in self._cluster.running())
        await convergence.check_transfer()
        await asyncio.sleep(WIND_DOWN_S)
        for machine in self._cluster.running():
            machine.engine.unreadable.clear()  # for the checks
        for client in self._clients:
            if isinstance(client, Program | WatchClient):
                client.check_end()
        self._tenant_rows = {} if self._setup.training_traffic is None else tenant_rows(self._cluster)
        self._recorder.note("receive", "end", "watch", {"kind": "final", "revision": revision})
        for task in client_tasks:
            task.cancel()
        await self._check_recovered_cluster()

    async def _check_recovered_cluster(self) -> None:
        """Runs the checks that inject a fault of their own."""
        await check_slow_links(self._cluster, random.Random(f"raftkv-chaos slow links {self._seed}"))
        if self._setup.workload == API:
            await check_divergence_is_noticed(self._cluster, self._fork())
        elif self._setup.workload == STORE and self._setup.schedule.faults:
            await check_majority_clients(self._cluster, random.Random(f"raftkv-chaos majority {self._seed}"))
        await check_empty_majority(self._cluster, random.Random(f"raftkv-chaos empty majority {self._seed}"))

    async def _wait_for_programs(self) -> None:
        """Checks that every call of the real client returns in the end."""
        deadline = self._cluster.now() + FINISH_S
        for program in [client for client in self._clients if isinstance(client, Program)]:
            while not program.finished:
                if self._cluster.now() > deadline:
                    text = f"{program.process} still waits for {program.waits_for}, {FINISH_S:.0f} s after the cluster has recovered"
                    program.loop.note_waits()
                    raise ViolationError("program hangs", text)
                await asyncio.sleep(0.1)

    def _make_clients(self) -> Iterator[SimClient]:
        if self._setup.training_traffic is not None:
            clients = self._training_clients(self._setup.training_traffic)
        elif self._setup.workload == USERS:
            clients = self._user_clients()
        elif self._setup.workload == API:
            clients = self._api_clients()
        elif self._setup.workload == CLIENT:
            shared = self._cluster, self._recorder, self._setup.traffic
            clients = (ScriptRunner(1 + each, *shared, self._fork()) for each in range(self._setup.clients))
        else:
            clients = self._store_clients()
        return (client for client in clients if self._client_numbers is None or client.number in self._client_numbers)

    def _training_clients(self, training_traffic: TrainingTraffic) -> Iterator[SimClient]:
        return make_clients(training_traffic, self._cluster, self._recorder, self._setup.traffic, self._client_rng)

    def _user_clients(self) -> Iterator[SimClient]:
        self._access = AccessChecker(self._cluster.invariants)
        shared, traffic = SharedKnowledge(self._access), self._setup.traffic
        kinds: list[type[ClientWithUser]] = [Administrator, *[User] * traffic.key_clients, Operator, Successor, RealUser]
        for number, kind in enumerate(kinds, 1):
            client = kind(number, self._cluster, self._recorder, traffic, self._fork())
            client.shared = shared
            yield client

    def _api_clients(self) -> Iterator[SimClient]:
        kinds: list[type[SimClient]] = [*[ApiClient] * WIRE_CLIENTS[API], *[Explorer] * self._setup.traffic.sharers]
        for number, kind in enumerate(kinds, 1):
            client = kind(number, self._cluster, self._recorder, self._setup.traffic, self._fork())
            if isinstance(client, ApiClient):
                client.api = self._api
            yield client

    def _store_clients(self) -> Iterator[SimClient]:
        traffic = self._setup.traffic
        kinds: list[type[SimClient]] = [KeyClient] * traffic.key_clients + [Appender] * traffic.appenders
        kinds += [WatchClient] * traffic.watchers + [Leaseholder] * traffic.leaseholders
        kinds += [Locker] * traffic.lockers + [Campaigner] * traffic.campaigners
        kinds += [BoundLeaseholder] * traffic.bound_leaseholders + [QueueWorker] * traffic.queue_workers + [Watcher]
        kinds += [Sharer] * traffic.sharers
        holdings = Holdings(self._fenced)
        if self._setup.workload == LOAD:
            kinds += LOAD_CLIENTS
            health = Health(self._cluster)
        for number, kind in enumerate(kinds, 1):
            client = kind(number, self._cluster, self._recorder, traffic, self._client_rng())
            if isinstance(client, Appender):
                client.lists = self._lists
            if isinstance(client, Holder):
                client.holdings = holdings
            if isinstance(client, WireClient):
                client.health = health
            yield client

    async def _stop(self, phases: asyncio.Task[None]) -> None:
        """Stops all machines and cancels the remaining tasks."""
        asyncio.get_running_loop().set_exception_handler(lambda _loop, _context: None)
        self._nemesis.stop()
        for client in self._clients:
            client.busy = False
        for machine in self._cluster.machines.values():
            machine.end(self._cluster.network, power=True)
        for _ in range(CANCEL_ROUNDS):  # cancelled tasks may clean up, and no server responds any more
            others = sorted(asyncio.all_tasks() - {asyncio.current_task()}, key=hash)
            for task in others:
                task.cancel()
            if others:
                await asyncio.wait(others, timeout=1.0)
        await asyncio.sleep(1.0)  # the processes of clients unwind
        await asyncio.gather(phases, return_exceptions=True)

    def close(self, runner: asyncio.Runner) -> None:
        """Closes the event loop. A task that never ends is a violation, unless an earlier one may be its cause."""
        loop = runner.get_loop()
        loop.call_later(CLOSE_TIMEOUT_S, loop.stop)
        try:
            runner.close()
        except RuntimeError:  # the loop has stopped before the tasks
            self._violation = self._violation or Violation("exception", "a cancelled task never ends", self._now)

    # --- violations ------------------------------------------------------------------------------------------------

    def _report(self, error: ViolationError) -> None:
        if self._violation is None:
            self._violation = Violation(error.found_by, error.text, asyncio.get_running_loop().time())
            self._violation_found.set_result(None)

    def on_busy_loop(self, names: str) -> None:
        """Called by the event loop."""
        self._report(ViolationError("busy loop", f"virtual time stands still in {names}"))

    def _on_client_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self._on_loop_error(task.get_loop(), {"exception": task.exception()})

    def _report_error(self, error: BaseException | None) -> None:
        if isinstance(error, ViolationError):
            self._report(error)
        elif error is not None:
            raise error

    def _on_loop_error(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if isinstance(error, ViolationError):
            self._report(error)
        elif error is not None:
            self._cluster.note("exception", "".join(format_exception(error)))
            place = "".join(f" in {frame.f_code.co_qualname}" for frame, _ in list(walk_tb(error.__traceback__))[-1:])
            self._report(ViolationError("exception", f"{type(error).__name__}: {error}{place}"))

    # --- the verdict -----------------------------------------------------------------------------------------------

    def result(self, *, checkers: bool) -> SeedResult:
        """Checks the histories and summarizes the run."""
        result = SeedResult(
            self._seed, OK, trace=self._trace(), counts=self._counts(), figures=self._figures(), setup=self._setup
        )
        result.clients = [f"{client.kind} {client.number}" for client in self._clients]
        result.injected = dict(self._cluster.injected)
        result.overlaps = dict(self._cluster.activities.overlaps) if self._cluster.activities else {}
        verdicts, violations = None, []
        if checkers and self._violation is None and self._setup.training_traffic is not None:
            verdicts = judge_training(
                self._recorder.events, self._cluster.invariants, self._tenant_rows, self._setup.training_traffic
            )
            violations = verdicts.violations
        elif checkers and self._violation is None and self._setup.workload == API:
            violations = list(judge_api(self._cluster, self._api.exchanges))
        elif checkers and self._violation is None and self._setup.workload not in {USERS, CLIENT}:  # checked during the run
            verdicts = self._judge()
            violations = verdicts.violations
        first = self._violation or (violations[0] if violations else None)
        if first is not None:
            result.verdict, result.found_by, result.at_s = VIOLATION, first.found_by, first.at_s
            result.operations = first.operations
            result.text = with_node_numbers(first.text, self._cluster.network.numbers)
        elif self._is_void():
            result.verdict = VOID
        elif verdicts is not None and verdicts.unknown:
            result.verdict, result.text = UNKNOWN, ", ".join(verdicts.unknown)
        if self._journal is not None:
            result.node_logs, result.messages = (
                with_node_numbers("".join(f"{line}\n" for line in lines), self._cluster.network.numbers)
                for lines in (self._journal.lines, self._journal.messages)
            )
            result.history = with_leaders(
                self._recorder.events, self._cluster.invariants.elected, self._cluster.network.numbers
            )
            result.log = [] if self._setup.workload in {API, CLIENT} else self._log()  # the checkers' format lacks options
        return result

    def _is_void(self) -> bool:
        checked = self._access.decisions if self._setup.workload == USERS else self._recorder.acknowledged
        if checked and (self._setup.biased or self._setup.workload == CLIENT):
            checked = max(checked, self._cluster.invariants.last_committed)
        return checked < MIN_ACKNOWLEDGED

    def _judge(self) -> Verdicts:
        drift = max((abs(f.drift) for f in self._setup.schedule.faults if isinstance(f, ClockFault)), default=0.0)
        return judge(
            self._recorder.events,
            self._lists.events,
            self._fenced.events,
            self._cluster.invariants,
            drift=2 * drift,
            ahead_s=self._cluster.environment.ahead_s,
        )

    def _log(self) -> list[tuple[str, dict[str, Any]]]:
        log = CommittedLogReader()
        committed = self._cluster.invariants.committed
        log.read(committed[index] for index in sorted(committed))
        return log.steps

    def _trace(self) -> str:
        history = zlib.crc32(repr(self._recorder.events).encode())
        committed = self._cluster.invariants.committed
        log = zlib.crc32(b"".join(b"%d %d %b" % (index, entry.term, entry.data) for index, entry in sorted(committed.items())))
        return f"{self._cluster.network.trace:08x}{history:08x}{log:08x}"

    def _counts(self) -> dict[str, int]:
        return {
            "acknowledged": self._recorder.acknowledged,
            "events": len(self._recorder.events),
            "committed": self._cluster.invariants.last_committed,
            "messages": self._cluster.network.delivered,
            "elections": self._cluster.invariants.elections,
            "faults": self._nemesis.begun,
            "starts": sum(machine.starts for machine in self._cluster.machines.values()),
        }

    def _figures(self) -> dict[str, float]:
        return {"virtual_s": self._now, "recovery_s": self._cluster.recovery_s, "longest_gap_s": self._recorder.longest_gap_s}
