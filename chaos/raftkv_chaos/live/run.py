"""One run, from its start to the verdicts. `Run` has the steps, and `LocalRun` a cluster of its own on this machine.

    start ─ load and faults ─ end all faults ─ last write ─ watches reach it ─ compare the members ─ stop ─ check

If the run is interrupted, the recorded part is checked and reported. All processes that it started are ended in any case.
"""

import asyncio
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from raftkv._runtime.clock import Clock
from raftkv.errors import RaftKVError
from raftkv.pb import kv
from raftkv_chaos.live.access import Access
from raftkv_chaos.live.ballast import Ballast
from raftkv_chaos.live.change_recorder import ChangeRecorder, Changes, read_history
from raftkv_chaos.live.cluster import LiveCluster
from raftkv_chaos.live.committed_log import FIRST, CommittedLog
from raftkv_chaos.live.compactions import locate_compactions
from raftkv_chaos.live.crashes import CrashMonitor, ServerCrash
from raftkv_chaos.live.errors import LiveError
from raftkv_chaos.live.figures import FaultSpan, RunStatistics, measure
from raftkv_chaos.live.large_values import LargeValues
from raftkv_chaos.live.nemesis import LiveNemesis
from raftkv_chaos.live.overload import NoisyClient, Overload, ThrottledDisk
from raftkv_chaos.live.plan import NEMESES, draw
from raftkv_chaos.live.recorder import STORE, HistoryRecorder
from raftkv_chaos.live.target import Target
from raftkv_chaos.live.verdicts import Evidence, add_create_revisions, add_lease_deletions, judge, read
from raftkv_chaos.live.workloads import WORKLOADS, Horizon, WorkloadContext
from raftkv_chaos.live.workloads.compaction import HISTORY as COMPACTION
from raftkv_chaos.live.workloads.watches import HISTORY as WATCH
from raftkv_chaos.live.workloads.watches import Watches
from raftkv_chaos.schedule import Schedule
from raftkv_jepsen.verdict import Finding, Validity, Verdict, judged

CHECK_TIMEOUT_S = 120.0
LAST_WRITE_TIMEOUT_S = 30.0
CONVERGENCE_TIMEOUT_S = 20.0
WIND_DOWN_S = 1.2
PROGRESS_INTERVAL_S = 5.0
STALL_CHECK_INTERVAL_S = 0.1
LEADER_POLL_INTERVAL_S = 0.5

Worker = asyncio.Task[None]


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The options of the command line."""

    target: Target
    folder: Path
    nodes: int = 3
    seconds: float = 60.0
    workloads: Sequence[str] = tuple(WORKLOADS)
    nemeses: Sequence[str] = tuple(NEMESES)
    seed: int = 0
    rate: float = 100.0
    server_options: Sequence[str] = ()
    schedule: Schedule | None = None
    """Replaces the seed's schedule."""
    namespaces: bool = False
    """Whether each node has a network namespace; otherwise proxies are used."""
    initial_bytes: int = 0
    """The size of the data that is written before the load begins."""
    large_values: bool = False
    access: Access | None = None
    """The cluster of a game day; `nemeses` are then the operator's commands."""


@dataclass(slots=True)
class RunOutcome:
    """The results of a run."""

    options: RunOptions
    schedule: Schedule
    verdicts: dict[str, Verdict] = field(default_factory=dict)
    figures: RunStatistics | None = None
    skipped: dict[str, str] = field(default_factory=dict)
    interrupted: bool = False
    longest_stall_s: float = 0.0
    """The longest time for which the driver's own process was suspended."""
    crashes: list[ServerCrash] = field(default_factory=list)

    @property
    def validity(self) -> Validity:
        """The worst of all verdicts. An interrupted run without a violation is unknown."""
        found = {verdict.validity for verdict in self.verdicts.values()}
        if Validity.VIOLATION in found:
            return Validity.VIOLATION
        return Validity.UNKNOWN if Validity.UNKNOWN in found or self.interrupted or not found else Validity.OK


class Run(ABC):
    """The steps of a run. A subclass provides the cluster and its faults."""

    def __init__(self, options: RunOptions, access: Access, clock: Clock, log: Callable[[str], None]) -> None:
        self._options = options
        self._access = access
        self._clock = clock
        self._print = log
        self._rng = Random(options.seed)  # noqa: S311  (nothing secret: reproducible)
        self._recorder = HistoryRecorder(options.folder / "history", clock)
        self._change_recorder = ChangeRecorder(access, self._recorder.now)
        self._horizon = Horizon(lambda: self._change_recorder.revision)
        self._watches = Watches()
        self._names = {endpoint: endpoint for endpoint in access.endpoints}
        self._logs: dict[str, Path] = {}
        self._histories_of_nodes: dict[str, Changes] = {}
        self._contexts: list[WorkloadContext] = []
        self._spans: list[FaultSpan] = []
        self._load_span = (0.0, 0.0)
        self._last = 0
        self._verdicts: dict[str, Verdict] = {}
        self.outcome = RunOutcome(options, Schedule((), options.seconds))

    @abstractmethod
    async def _start(self, tasks: asyncio.TaskGroup) -> None:
        """Returns when the cluster is ready for the load. Raises LiveError."""

    @abstractmethod
    async def _cause_faults(self) -> None:
        """Returns when the load should end."""

    async def _heal(self) -> None:  # noqa: B027  (optional)
        """Called after the load, before the last write."""

    async def _compare_members(self, last: int) -> None:  # noqa: B027  (optional)
        """Called when the log has been recorded up to its `last` revision."""

    @abstractmethod
    async def _stop(self) -> None:
        """Called in any case, after all tasks have ended."""

    async def run(self) -> RunOutcome:
        """Runs all steps and returns the results."""
        try:
            await self._run_steps()
        finally:
            await self._stop()
            on_signals(None)
            self._recorder.close()
        self._judge()
        return self.outcome

    async def _run_steps(self) -> None:
        """The steps are a task of their own, which a signal can cancel."""
        try:
            async with asyncio.TaskGroup() as tasks:
                steps = tasks.create_task(self._steps(tasks))
                on_signals(lambda: self._interrupt(steps))
                await asyncio.wait([steps])
                raise _StepsFinished
        except BaseExceptionGroup as group:  # not `except*`, which would wrap the LiveError in another group
            error: BaseException | None = group.subgroup(LiveError)
            while isinstance(error, BaseExceptionGroup):
                error = error.exceptions[0]
            if error is not None:
                raise LiveError(str(error)) from group
            if failures := group.split(_StepsFinished)[1]:
                raise failures from None

    def _interrupt(self, steps: Worker) -> None:
        self._print_line("interrupted: checking what was recorded")
        self.outcome.interrupted = True
        steps.cancel()

    def _new_rng(self) -> Random:
        return Random(self._rng.getrandbits(64))  # noqa: S311  (nothing secret: reproducible)

    def _print_line(self, text: str) -> None:
        with suppress(OSError):  # Ctrl-C also ends the reader of a pipe, and the run must still clean up
            self._print(f"{self._recorder.now():7.2f} s  {text}")

    # --- the steps

    async def _steps(self, tasks: asyncio.TaskGroup) -> None:
        await self._start(tasks)
        for endpoint in self._access.endpoints:
            tasks.create_task(self._change_recorder.follow(endpoint))
        tasks.create_task(self._follow_leader())
        tasks.create_task(self._measure_stalls())
        traffic, watches = self._start_workers(tasks)
        await self._inject_faults(traffic)
        await self._heal()
        await self._settle(watches)

    def _start_workers(self, tasks: asyncio.TaskGroup) -> tuple[list[Worker], list[Worker]]:
        """Starts the workers, and returns those that send requests and those that watch."""
        traffic: list[Worker] = []
        watches: list[Worker] = []
        for name in self._options.workloads:
            spec = WORKLOADS[name]
            manual, rate = self._options.target.manual_progress, spec.rate * self._options.rate
            context = WorkloadContext(
                self._recorder, self._access, self._new_rng(), rate, self._horizon, manual_progress=manual
            )
            self._contexts.append(context)
            workload = self._watches if name == WATCH else spec.create()
            workers = [tasks.create_task(workload(context, number)) for number in range(spec.workers)]
            (watches if name == WATCH else traffic).extend(workers)
        return traffic, watches

    async def _inject_faults(self, traffic: list[Worker]) -> None:
        """Injects the faults under load, and stops the load after they have ended."""
        begin = self._recorder.now()
        try:
            async with asyncio.TaskGroup() as tasks:
                progress = tasks.create_task(self._print_progress(begin))
                await self._cause_faults()
                progress.cancel()
        finally:
            self._load_span = (begin, self._recorder.now())
            for context in self._contexts:
                context.ending.set()
        if traffic:
            _, unfinished = await asyncio.wait(traffic, timeout=WIND_DOWN_S)
            for worker in unfinished:
                worker.cancel()

    async def _write_last(self) -> int:
        """Returns the revision of a write; 0, with a finding, if none succeeds in time. An operator's fault may simply go on."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_WRITE_TIMEOUT_S), self._access.client() as client:
                while True:
                    with suppress(RaftKVError):
                        return (await client.put(f"{self._access.prefix}last", f"seed {self._options.seed}")).header.revision
                    await asyncio.sleep(LEADER_POLL_INTERVAL_S)
        validity = Validity.UNKNOWN if self._access.prefix else Validity.VIOLATION
        self._add_finding(
            "healing", "last write", f"no write succeeded within {LAST_WRITE_TIMEOUT_S:g} s after the faults", validity
        )
        return 0

    async def _settle(self, watches: list[Worker]) -> None:
        """A write must succeed, and all watches must report it. A second write ends the log after all that they have seen."""
        if not (last := await self._write_last()):
            return
        self._verdicts.setdefault("healing", judged([], {"last write": last}))
        self._print_line(f"the load has ended; the last write has revision {last}")
        self._watches.progress.final = last
        if watches:
            await asyncio.wait(watches, timeout=CONVERGENCE_TIMEOUT_S)
            self._recorder.note(WATCH, "receive", "recorder", "watch", {"kind": "final", "revision": last})
        for watch in watches:
            watch.cancel()
        if (last := await self._write_last()) and await self._change_recorder.reach(last, CONVERGENCE_TIMEOUT_S):
            await self._compare_members(last)
            self._last = last

    def _add_finding(self, name: str, kind: str, text: str, validity: Validity = Validity.VIOLATION) -> None:
        self._verdicts[name] = Verdict(validity, [Finding(kind, text)])

    # --- background tasks

    async def _print_progress(self, begin: float) -> None:
        """Prints the progress."""
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL_S)
            elapsed = self._recorder.now() - begin
            counts = self._recorder.counts
            responses = f"{counts['ok']} responses, {counts['fail'] + counts['info']} errors"
            self._print_line(
                f"{elapsed:.0f} of {self._options.seconds:g} s, revision {self._change_recorder.revision}, {responses}"
            )

    async def _follow_leader(self) -> None:
        """Records the leader of each term, by the name of its endpoint if that has responded, and otherwise by its id."""
        names: dict[int, str] = {}
        led_term = 0
        while True:
            polls = (client.status(timeout=2 * LEADER_POLL_INTERVAL_S) for client in self._access.members.values())
            polled = zip(self._names.values(), await asyncio.gather(*polls, return_exceptions=True), strict=True)
            found = {name: status for name, status in polled if not isinstance(status, BaseException)}
            names |= {status.header.member_id: name for name, status in found.items()}
            term, leader = max(((each.raftTerm, each.leader) for each in found.values() if each.leader), default=(0, 0))
            if term > led_term:
                led_term, name = term, names.get(leader, f"{leader:x}")
                self._recorder.leader(name, term)
                self._print_line(f"{name} leads in term {term}")
            await asyncio.sleep(LEADER_POLL_INTERVAL_S)

    async def _measure_stalls(self) -> None:
        """Measures how long this process is suspended, because it cannot be distinguished from a pause of the cluster."""
        while True:
            before = self._clock.now()
            await asyncio.sleep(STALL_CHECK_INTERVAL_S)
            self.outcome.longest_stall_s = max(
                self.outcome.longest_stall_s, self._clock.now() - before - STALL_CHECK_INTERVAL_S
            )

    # --- the checks

    def _judge(self) -> None:
        """Runs the checkers. If the log is incomplete, only those that need none run, and the result is at best unknown."""
        folder = self._options.folder / "history"
        store = read(self._recorder.path(STORE))
        outcome = self.outcome
        not_run = self._options.target.skipped_workloads.items()
        outcome.skipped |= {name: reason for name, reason in not_run if name not in self._options.workloads}
        if store is None:
            self._add_finding("traffic", "void", "no request was sent", Validity.UNKNOWN)
            outcome.verdicts = self._verdicts
            return
        begin, end = self._load_span if self._load_span[1] else (0.0, self._recorder.now())
        outcome.figures = measure(store, self._spans, begin, end)
        if not self._last:
            compacted, reached = self._change_recorder.compacted, self._change_recorder.revision
            cause = f", and another client compacted at {compacted}" if compacted > reached else ""
            text = f"the log ends early, at revision {reached}{cause}: only the checks that need no log have run"
            self._add_finding("log", "unfinished", text, Validity.UNKNOWN)
        if self._change_recorder.difference:
            self._add_finding("changes", "another history", self._change_recorder.difference)
        self._print_line("checking")
        outcome.verdicts = {**self._verdicts, **judge(self._evidence(folder, outcome.figures))}
        for name in self._options.workloads if self._last else ():
            outcome.verdicts.setdefault(name, Verdict(Validity.UNKNOWN, [Finding("void", "only 0 responses")]))

    def _evidence(self, folder: Path, figures: RunStatistics) -> Evidence:
        compactions = read(self._recorder.path(COMPACTION))
        located = [] if compactions is None else locate_compactions(compactions.operations, self._last)
        committed = CommittedLog(self._change_recorder.changes, self._last, located, shared=bool(self._access.prefix))
        committed.write(folder / "log.jsonl")
        add_create_revisions(folder / "lock.jsonl", committed)
        add_lease_deletions(folder / "lease.jsonl", self._lease_ends())
        return Evidence(
            folder,
            committed,
            self._histories_of_nodes,
            self._horizon.compacted + 1,
            figures.longest_gap_s,
            self._logs,
            self._options.target.forbidden_output,
            self._options.target.known_violations,
            CHECK_TIMEOUT_S,
            self._clock,
        )

    def _lease_ends(self) -> dict[int, float]:
        """Returns by lease id the time at which a watch reported the deletion of its key."""
        return {
            int(event.kv.key.rpartition(b"/")[2]): self._change_recorder.arrivals[revision]
            for revision, events in self._change_recorder.changes.items()
            for event in events
            if event.type == kv.Event.DELETE and event.kv.key.startswith(f"{self._access.prefix}lease/".encode())
        }


class LocalRun(Run):
    """A run that starts its cluster, and injects the faults of a schedule."""

    def __init__(self, options: RunOptions, clock: Clock, log: Callable[[str], None]) -> None:
        self.cluster = cluster = LiveCluster(
            options.target,
            options.folder / "nodes",
            size=options.nodes,
            clock=clock,
            rng=Random(f"cluster {options.seed}"),  # noqa: S311  (nothing secret: reproducible)
            options=options.server_options,
            namespaces=options.namespaces,
        )
        super().__init__(options, Access(cluster.endpoints), clock, log)
        self._names = {node.endpoint: node.name for node in cluster.nodes}
        self._logs = {node.name: node.log for node in cluster.nodes}
        self._monitors = [CrashMonitor(node, options.target.forbidden_output, self._recorder.now) for node in cluster.nodes]
        self._ballast = Ballast(cluster.endpoints, self._new_rng())
        self._large_values = LargeValues(cluster.endpoints, Random(f"large values {options.seed}"))  # noqa: S311  (as above)
        self._overload = Overload(cluster, self._ballast, self._recorder.now, compacted=COMPACTION in options.workloads)
        self._nemesis = LiveNemesis(cluster, self._recorder, self._new_rng(), self._print_line, self._overload)
        self._spans, self.outcome.skipped = self._nemesis.spans, self._nemesis.skipped
        drawn = draw(options.seed, options.nemeses, nodes=options.nodes, seconds=options.seconds)
        self.outcome.schedule = options.schedule or drawn

    async def _start(self, tasks: asyncio.TaskGroup) -> None:
        for monitor in self._monitors:
            tasks.create_task(monitor.follow())
        await self.cluster.start(tasks)
        self._print_line(f"{self._options.nodes} nodes of {self._options.target.name} respond")
        async with self._access.client() as client:
            found = await client.range(b"\0", from_key=True)
        if found.count or found.header.revision != FIRST - 1:  # the history would be that of another cluster
            raise LiveError(f"the store is not empty: {found.count} keys at revision {found.header.revision}")
        if self._options.initial_bytes:
            self._print_line(f"writing an initial state of {self._options.initial_bytes / 2**20:.0f} MiB")
            await self._ballast.load(self._options.initial_bytes)

    async def _cause_faults(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._nemesis.run(self.outcome.schedule))
            writer = tasks.create_task(self._large_values.run()) if self._options.large_values else None
            await asyncio.sleep(self._options.seconds)
            if writer:
                writer.cancel()

    async def _heal(self) -> None:
        if any(isinstance(fault, NoisyClient | ThrottledDisk) for fault in self.outcome.schedule.faults):
            self._verdicts["overload"] = self._overload.verdict(self._spans, self.outcome.longest_stall_s)
        if unresponsive := await self._nemesis.heal():
            self._add_finding("healing", "silent node", f"{', '.join(unresponsive)} did not respond after all faults had ended")

    async def _compare_members(self, last: int) -> None:
        first = max(FIRST, self._horizon.compacted + 1)
        for endpoint, name in self._names.items():
            self._histories_of_nodes[name] = await read_history(self._access, endpoint, first, last, CONVERGENCE_TIMEOUT_S)
        if self._options.large_values:
            self._verdicts["large values"] = await self._large_values.verdict()
        if self._ballast.written_bytes or self._options.large_values:
            self._verdicts["ballast"] = await self._ballast.verdict(last)

    async def _stop(self) -> None:
        try:
            for monitor in self._monitors:
                monitor.poll()
                self.outcome.crashes += monitor.crashes
        finally:
            self.cluster.stop()


def on_signals(handler: Callable[[], object] | None) -> None:
    """Handles Ctrl-C, SIGTERM and, unless it is ignored as under nohup, SIGHUP. None restores the defaults."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if handler is None:
            loop.remove_signal_handler(number)
        elif number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            loop.add_signal_handler(number, handler)


class _StepsFinished(Exception):  # noqa: N818  (an end, not an error)
    """Raised when all steps are finished, to cancel the other tasks."""
