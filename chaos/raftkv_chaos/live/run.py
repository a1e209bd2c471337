"""One run, from an empty cluster to the verdicts.

    start ─ read the empty store ─ initial state ─ load and faults ─ end all faults ─ last write ─ watches reach it
    ─ read all nodes' histories ─ check

If the run is interrupted, the recorded part is checked and reported. All processes that it started are ended in any case.
"""

import asyncio
import signal
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from raftkv.client import Client
from raftkv.clock import Clock
from raftkv.pb import kv
from raftkv_chaos.live.ballast import Ballast
from raftkv_chaos.live.change_recorder import ChangeRecorder, Changes, read_history
from raftkv_chaos.live.cluster import LiveCluster
from raftkv_chaos.live.committed_log import FIRST, CommittedLog
from raftkv_chaos.live.compactions import locate_compactions
from raftkv_chaos.live.errors import LiveError
from raftkv_chaos.live.figures import RunStatistics, measure
from raftkv_chaos.live.nemesis import LiveNemesis, last_write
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

    @property
    def validity(self) -> Validity:
        """The worst of all verdicts. An interrupted run without a violation is unknown."""
        found = {verdict.validity for verdict in self.verdicts.values()}
        if Validity.VIOLATION in found:
            return Validity.VIOLATION
        return Validity.UNKNOWN if Validity.UNKNOWN in found or self.interrupted or not found else Validity.OK


class Run:
    """The components and steps of a run."""

    def __init__(self, options: RunOptions, clock: Clock, log: Callable[[str], None]) -> None:
        self._options = options
        self._clock = clock
        self._print = log
        self._rng = Random(options.seed)  # noqa: S311  (nothing secret: reproducible)
        self._recorder = HistoryRecorder(options.folder / "history", clock)
        self.cluster = LiveCluster(
            options.target,
            options.folder / "nodes",
            size=options.nodes,
            clock=clock,
            rng=self._new_rng(),
            options=options.server_options,
            namespaces=options.namespaces,
        )
        self._ballast = Ballast(self.cluster.endpoints, self._new_rng())
        self._overload = Overload(self.cluster, self._ballast, self._recorder.now, compacted=COMPACTION in options.workloads)
        self._nemesis = LiveNemesis(self.cluster, self._recorder, self._new_rng(), self._print_line, self._overload)
        self._change_recorder = ChangeRecorder(self.cluster.endpoints, self._recorder.now)
        self._horizon = Horizon(lambda: self._change_recorder.revision)
        self._watches = Watches()
        self._histories_of_nodes: dict[str, Changes] = {}
        self._contexts: list[WorkloadContext] = []
        self._load_span = (0.0, 0.0)
        self._last = 0
        self._verdicts: dict[str, Verdict] = {}
        drawn = draw(options.seed, options.nemeses, nodes=options.nodes, seconds=options.seconds)
        self.outcome = RunOutcome(options, options.schedule or drawn)

    async def run(self) -> RunOutcome:
        """Runs all steps and returns the results."""
        try:
            await self._run_steps()
        finally:
            self.cluster.stop()
            self._recorder.close()
        self._judge()
        return self.outcome

    async def _run_steps(self) -> None:
        """The steps are a task of their own, which a signal can cancel."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.TaskGroup() as tasks:
                steps = tasks.create_task(self._steps(tasks))
                for number in (signal.SIGINT, signal.SIGTERM):
                    loop.add_signal_handler(number, self._interrupt, steps)
                await asyncio.wait([steps])
                tasks.create_task(_finish_steps())
        except BaseExceptionGroup as group:  # not `except*`, which would wrap the LiveError in another group
            if live := group.subgroup(LiveError):
                raise LiveError(str(_first(live))) from group
            if failures := group.split(_StepsFinished)[1]:
                raise failures from None
        finally:
            for number in (signal.SIGINT, signal.SIGTERM):
                loop.remove_signal_handler(number)

    def _interrupt(self, steps: Worker) -> None:
        self._print_line("interrupted: checking what was recorded")
        self.outcome.interrupted = True
        steps.cancel()

    def _new_rng(self) -> Random:
        return Random(self._rng.getrandbits(64))  # noqa: S311  (nothing secret: reproducible)

    def _print_line(self, text: str) -> None:
        self._print(f"{self._recorder.now():7.2f} s  {text}")

    # --- the steps

    async def _steps(self, tasks: asyncio.TaskGroup) -> None:
        await self.cluster.start(tasks)
        self._print_line(f"{self._options.nodes} nodes of {self._options.target.name} respond")
        await self._check_empty()
        tasks.create_task(self._change_recorder.follow())
        if self._options.initial_bytes:
            self._print_line(f"writing an initial state of {self._options.initial_bytes / 2**20:.0f} MiB")
            await self._ballast.load(self._options.initial_bytes)
        tasks.create_task(self._measure_stalls())
        traffic, watches = self._start_workers(tasks)
        await self._inject_faults(traffic)
        if any(isinstance(fault, NoisyClient | ThrottledDisk) for fault in self.outcome.schedule.faults):
            self._verdicts["overload"] = self._overload.verdict(self._nemesis.spans, self.outcome.longest_stall_s)
        await self._settle(watches)

    async def _check_empty(self) -> None:
        """The store must be empty, otherwise the history would be that of another cluster."""
        async with Client(self.cluster.endpoints) as client:
            found = await client.range(b"\0", from_key=True)
        if found.count or found.header.revision != FIRST - 1:
            raise LiveError(f"the store is not empty: {found.count} keys at revision {found.header.revision}")

    def _start_workers(self, tasks: asyncio.TaskGroup) -> tuple[list[Worker], list[Worker]]:
        """Starts the workers, and returns those that send requests and those that watch."""
        traffic: list[Worker] = []
        watches: list[Worker] = []
        for name in self._options.workloads:
            spec = WORKLOADS[name]
            manual, rate = self._options.target.manual_progress, spec.rate * self._options.rate
            context = WorkloadContext(
                self._recorder, self.cluster.endpoints, self._new_rng(), rate, self._horizon, manual_progress=manual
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
                nemesis = tasks.create_task(self._nemesis.run(self.outcome.schedule))
                progress = tasks.create_task(self._print_progress(begin))
                await asyncio.sleep(self._options.seconds)
                await nemesis
                progress.cancel()
        finally:
            self._load_span = (begin, self._recorder.now())
            for context in self._contexts:
                context.ending.set()
        if traffic:
            _, unfinished = await asyncio.wait(traffic, timeout=WIND_DOWN_S)
            for worker in unfinished:
                worker.cancel()

    async def _settle(self, watches: list[Worker]) -> None:
        """Ends all faults. Then a write must succeed, and all watches and nodes must report it."""
        unresponsive = await self._nemesis.heal()
        if unresponsive:
            self._add_finding("healing", "silent node", f"{', '.join(unresponsive)} did not respond after all faults had ended")
        last = await last_write(self.cluster.endpoints, f"seed {self._options.seed}", LAST_WRITE_TIMEOUT_S)
        if last is None:
            self._add_finding(
                "healing", "last write", f"no write succeeded within {LAST_WRITE_TIMEOUT_S:g} s after all faults had ended"
            )
            return
        self._verdicts.setdefault("healing", judged([], {"last write": last}))
        self._print_line(f"all faults ended; the last write has revision {last}")
        self._watches.progress.final = last
        if watches:
            await asyncio.wait(watches, timeout=CONVERGENCE_TIMEOUT_S)
            self._recorder.note(WATCH, "receive", "recorder", "watch", {"kind": "final", "revision": last})
        self._last = max(last, self._watches.progress.newest)
        if not await self._change_recorder.reach(self._last, CONVERGENCE_TIMEOUT_S):
            self._add_finding(
                "healing",
                "history",
                f"no watch reported revision {self._last} within {CONVERGENCE_TIMEOUT_S:g} s",
                Validity.UNKNOWN,
            )
        await self._read_histories()
        if self._ballast.written_bytes:
            self._verdicts["ballast"] = await self._ballast.verdict(last)

    async def _read_histories(self) -> None:
        """Reads the uncompacted history from each node."""
        first = max(FIRST, self._horizon.compacted + 1)
        for node in self.cluster.nodes:
            self._histories_of_nodes[node.name] = await read_history(node.endpoint, first, self._last, CONVERGENCE_TIMEOUT_S)

    def _add_finding(self, name: str, kind: str, text: str, validity: Validity = Validity.VIOLATION) -> None:
        self._verdicts[name] = Verdict(validity, [Finding(kind, text)])

    # --- background tasks

    async def _print_progress(self, begin: float) -> None:
        """Prints the progress."""
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL_S)
            elapsed = self._recorder.now() - begin
            self._print_line(f"{elapsed:.0f} of {self._options.seconds:g} s, revision {self._change_recorder.revision}")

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
        """Runs the checkers. After an interruption the log is incomplete, so what it cannot settle is unknown."""
        folder = self._options.folder / "history"
        store = read(self._recorder.path(STORE))
        outcome = self.outcome
        not_run = self._options.target.skipped_workloads.items()
        outcome.skipped = {name: reason for name, reason in not_run if name not in self._options.workloads}
        outcome.skipped |= self._nemesis.skipped
        if store is None:
            self._add_finding("traffic", "void", "no request was sent", Validity.UNKNOWN)
            outcome.verdicts = self._verdicts
            return
        begin, end = self._load_span if self._load_span[1] else (0.0, self._recorder.now())
        outcome.figures = measure(store, self._nemesis.spans, begin, end)
        if self._last:
            self._print_line("checking")
            outcome.verdicts = {**self._verdicts, **judge(self._evidence(folder, outcome.figures))}
        else:
            self._add_finding(
                "log", "unfinished", "the run ended before all nodes had reported the last revision", Validity.UNKNOWN
            )
            outcome.verdicts = self._verdicts

    def _evidence(self, folder: Path, figures: RunStatistics) -> Evidence:
        last = min(self._last, self._change_recorder.revision)
        compactions = read(self._recorder.path(COMPACTION))
        committed = CommittedLog(
            self._change_recorder.changes, last, [] if compactions is None else locate_compactions(compactions.operations, last)
        )
        committed.write(folder / "log.jsonl")
        add_create_revisions(folder / "lock.jsonl", committed)
        add_lease_deletions(folder / "lease.jsonl", self._lease_ends())
        return Evidence(
            folder,
            committed,
            self._histories_of_nodes,
            self._horizon.compacted + 1,
            figures.longest_gap_s,
            {node.name: node.process.log for node in self.cluster.nodes},
            self._options.target.forbidden_output,
            self._options.target.known_violations,
            CHECK_TIMEOUT_S,
            self._clock,
        )

    def _lease_ends(self) -> dict[int, float]:
        """Returns by lease id the time at which a watch reported the deletion of its key."""
        return {
            int(event.kv.key.rpartition(b"/")[2]): self._change_recorder.position.arrivals[revision]
            for revision, events in self._change_recorder.changes.items()
            for event in events
            if event.type == kv.Event.DELETE and event.kv.key.startswith(b"lease/")
        }


class _StepsFinished(Exception):  # noqa: N818  (an end, not an error)
    """Raised when all steps are finished, to cancel the other tasks."""


async def _finish_steps() -> None:
    raise _StepsFinished


def _first(group: BaseExceptionGroup[LiveError]) -> BaseException:
    """The first error in a group of groups."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
