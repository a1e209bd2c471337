"""A worker process in a round of a training job, and its heartbeats.

    agent (a Participant, or torchrun's handler) --joins the round, starts--> workers (one Worker each)

torchrun passes the worker's job, node and rank in environment variables; `client.job()` reads them.

The training loop reports each finished step, and the client sends the latest one to the leader about once a second:

    training loop     done(41) done(42) done(43) ...     takes a lock and reads the clock, nothing else
    client's loop            |-- step 43, 0.31 s each --> the leader, which returns the next interval and the worker's scores

A lost heartbeat does no harm, because the next one contains the same and more. The training loop may run in any thread.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from types import TracebackType
from typing import Self

from raftkv.client.jobs.calls import (
    HEARTBEAT,
    LOOK,
    JobClient,
    barrier_request,
    change,
    discard_checkpoint,
    latest_checkpoint,
    wait_at_barrier,
)
from raftkv.client.jobs.config import JobConfig
from raftkv.client.jobs.preemption import Preemption
from raftkv.client.jobs.signals import DEFAULT_SIGNALS
from raftkv.client.jobs.stacks import stack_of
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.errors import ConfigError, RaftKVError, RoundOverError, UnimplementedError
from raftkv.pb import rendezvous as pb

TIMEOUT_S = 5.0
FIRST_HEARTBEAT_S = 0.2
"""The first heartbeat is sent early, because it starts the detection of hangs."""


class StepTimer:
    """Measures the steps since the last heartbeat. Any thread may call its methods."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._lock = threading.Lock()
        self._step: int | None = None
        self._finished_at = now()
        self._steps = 0
        self._step_s = 0.0
        self._work_s = 0.0
        self._sections: list[pb.Section] = []
        """Of the open pauses."""

    def done(self, step: int, work_seconds: float | None) -> None:
        """A step is finished. The first one is not timed, because its start is unknown."""
        with self._lock:
            now = self._now()
            if self._step is not None and step > self._step and not self._sections:
                took = now - self._finished_at
                self._steps += step - self._step
                self._step_s += took
                self._work_s += took if work_seconds is None else work_seconds * (step - self._step)
            self._step, self._finished_at = step, now

    def pause(self, section: "pb.Section" = pb.STEP) -> None:
        """The time from now on belongs to no step."""
        with self._lock:
            self._sections.append(section)

    def go_on(self, section: "pb.Section" = pb.STEP) -> None:
        """Ends the pause. The next step starts now."""
        with self._lock:
            self._sections.remove(section)
            self._finished_at = self._now()

    def fill(self, request: pb.HeartbeatRequest) -> bool:
        """Writes the measurements to a heartbeat and resets them. Returns False if there are none yet."""
        with self._lock:
            request.section = max(self._sections, default=pb.STEP) or (pb.STARTUP if self._step is None else pb.STEP)
            if self._step is None:
                return False
            request.step, request.paused = self._step, bool(self._sections)
            if self._steps:
                request.step_seconds = self._step_s / self._steps
                request.work_seconds = self._work_s / self._steps
            self._steps, self._step_s, self._work_s = 0, 0.0, 0.0
            return True


class Steps:
    """The heartbeats of one worker, for `async with`."""

    def __init__(self, calls: JobClient, session: Callable[[], CallDispatcher], about: pb.HeartbeatRequest) -> None:
        """`about`: identifies the worker."""
        self._calls = calls
        self._dispatcher = session
        self._about = about
        self._stopwatch: StepTimer | None = None
        self._closed = False
        self._due = asyncio.Event()
        """Set to send the next heartbeat early."""
        self._sending = asyncio.Lock()
        self._opened_with: CallDispatcher | None = None
        self._thread = threading.get_ident()
        """Of the training loop."""
        self._stepped = False
        self._has_sections = False
        """Whether the cluster knows them. Otherwise it would take a heartbeat before the first step for a step."""
        self.scores = pb.HeartbeatResponse(relative_score=1.0, individual_score=1.0)
        """The leader's last response: the speed of this worker relative to the others and to its own past."""
        self.over = False
        """Whether the round has ended; then no more heartbeats are sent."""

    async def open(self) -> None:
        """Starts the heartbeats."""
        dispatcher = self._dispatcher()
        self._opened_with = dispatcher
        self._stopwatch = StepTimer(dispatcher.loop.time)
        dispatcher.background.start(self._send_heartbeats(), f"steps of {self._about.node}")

    async def close(self) -> None:
        """Stops the heartbeats. The last one reports that no time limit applies to this worker any more."""
        if self._closed or self._opened_with is None or self._opened_with.inherited:
            return
        self._closed = True
        self._due.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * TIMEOUT_S):
                while not self.over and not await self._heartbeat():  # noqa: ASYNC110 (a retry)
                    await asyncio.sleep(FIRST_HEARTBEAT_S)

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def done(self, step: int, *, work_seconds: float | None = None) -> None:
        """Reports a finished step. Returns at once; any thread may call it.

        Args:
            step: Its number, which must increase.
            work_seconds: The part of the step in which this worker did not wait for others. Without it the whole step counts, and
                then stragglers cannot be distinguished from the workers that wait for them.
        """
        self._watch().done(step, work_seconds)
        if not self._stepped:
            self._stepped, self._thread = True, threading.get_ident()
            self._send_soon()

    def paused(self) -> AbstractContextManager[None]:
        """For work between steps that may take long, such as an evaluation. Its time is not measured, and only
        `hang_timeout_ms` applies.
        """
        return self._section(pb.STEP)

    def restoring(self) -> AbstractContextManager[None]:
        """For loading a checkpoint: `restore_timeout_ms` applies."""
        return self._section(pb.RESTORING)

    def saving(self) -> AbstractContextManager[None]:
        """For saving a checkpoint: `save_timeout_ms` applies, also to workers that wait for this one."""
        return self._section(pb.SAVING)

    @contextmanager
    def _section(self, section: "pb.Section") -> Iterator[None]:
        watch = self._watch()
        watch.pause(section)
        if section == pb.RESTORING:
            self._send_soon()
        try:
            yield
        finally:
            watch.go_on(section)
            if section == pb.RESTORING:
                self._send_soon()

    def _send_soon(self) -> None:
        if self._opened_with is not None and not self._closed:
            self._opened_with.loop.call_soon_threadsafe(self._due.set)

    def _watch(self) -> StepTimer:
        if self._stopwatch is None or self._opened_with is None:
            raise RaftKVError("the steps are not open: use them in `async with`")
        self._opened_with.check_process("the steps")
        return self._stopwatch

    async def _send_heartbeats(self) -> None:
        pause_s = FIRST_HEARTBEAT_S
        while not self.over:
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._due.wait()
            self._due.clear()
            if self._closed:
                return
            has_stack = self.scores.send_stack
            pause_s = max(FIRST_HEARTBEAT_S, (self.scores.again_ms or 1000) / 1000) if await self._heartbeat() else 1.0
            if self.scores.send_stack and not has_stack:
                pause_s = FIRST_HEARTBEAT_S

    async def _heartbeat(self) -> bool:
        """Returns False if it has to be repeated."""
        request = pb.HeartbeatRequest()
        request.CopyFrom(self._about)
        request.memory.CopyFrom(self.scores.memory)
        stepped = self._watch().fill(request)
        if self._closed:
            request.section, request.paused = pb.UNWATCHED, True
        elif self.scores.send_stack:
            request.stack, request.in_collective = stack_of(self._thread)
        try:
            async with self._sending:  # the last heartbeat must not overtake another one
                if not stepped and not self._has_sections:
                    self._has_sections = await _has_current_rules(self._calls, request.job, TIMEOUT_S)
                if stepped or self._has_sections:
                    self.scores = await self._calls.call(HEARTBEAT, request, timeout=TIMEOUT_S)
        except RoundOverError:
            self.over = True
        except RaftKVError as error:
            return not error.retryable
        return True


async def _has_current_rules(calls: JobClient, job: str, timeout: float | None = None) -> bool:
    status = (await calls.call(LOOK, pb.LookRequest(job=job), timeout=timeout)).standing
    return bool(status.rules) or status.phase == pb.NO_JOB


# --- the worker

JOB, NODE = "RAFTKV_JOB", "RAFTKV_NODE"
TOKEN, _OLD_TOKEN = "RAFTKV_WORLD_TOKEN", "RAFTKV_TOKEN"
"""The second name is that of earlier versions. `raftkv lock` sets it to a fencing token, which a worker under a lock would take
for its round's.
"""
ROUND, RESTARTS = "RAFTKV_ROUND", "RAFTKV_RESTARTS"
_LOCAL_RANK, _LOCAL_WORLD_SIZE = "LOCAL_RANK", "LOCAL_WORLD_SIZE"
"""Set by torchrun."""


@dataclass(frozen=True, slots=True)
class Place:
    """Identifies a worker of a job."""

    job: str
    node: str
    token: int
    """The token of the round."""
    worker: int = 0
    """The worker's number on its node."""
    workers: int = 1
    """The number of workers on the node."""
    round: int = field(default=0, compare=False)
    """The number of the round, the same on all nodes; 0: the agent has not passed it on."""
    restarts: int = field(default=0, compare=False)
    """Rounds of the job that have failed before this one."""

    def environment(self) -> dict[str, str]:
        """The variables that an agent passes to its workers. torchrun adds the worker's number."""
        counts = {ROUND: str(self.round), RESTARTS: str(self.restarts)} if self.round else {}
        return {JOB: self.job, NODE: self.node, TOKEN: str(self.token), _OLD_TOKEN: str(self.token), **counts}


def place_from(environment: Mapping[str, str] = os.environ) -> Place:
    """Reads the variables of this process.

    Raises:
        ConfigError: No agent of raftkv has started this process.
    """
    try:
        return Place(
            environment[JOB],
            environment[NODE],
            int(environment[TOKEN] if TOKEN in environment else environment[_OLD_TOKEN]),
            int(environment.get(_LOCAL_RANK, "0")),
            int(environment.get(_LOCAL_WORLD_SIZE, "1")),
            int(environment.get(ROUND, "0")),
            int(environment.get(RESTARTS, "0")),
        )
    except KeyError as missing:
        raise ConfigError(f"{missing.args[0]} is not set: was this process started by an agent of raftkv?") from None
    except ValueError as error:
        raise ConfigError(f"{TOKEN}, {ROUND}, {RESTARTS}, {_LOCAL_RANK} and {_LOCAL_WORLD_SIZE} are numbers: {error}") from None


class Worker:
    """One worker process of a round. Creating it makes no call."""

    def __init__(self, calls: JobClient, session: Callable[[], CallDispatcher], place: Place | None = None) -> None:
        """Without a `place`, reads the environment."""
        self.place = place = place_from() if place is None else place
        self.config = JobConfig(calls, session, place.job)
        """The job's configuration."""
        self._calls = calls
        self._dispatcher = session
        self._has_current_rules = False

    def steps(self) -> Steps:
        """The heartbeats of the training loop, for `async with`."""
        place = self.place
        about = pb.HeartbeatRequest(
            job=place.job, node=place.node, token=place.token, worker=place.worker, workers=place.workers
        )
        return Steps(self._calls, self._dispatcher, about)

    def preemption(self, signals: Sequence[signal.Signals] = DEFAULT_SIGNALS) -> Preemption:
        """Handles preemption notices, for `async with`: all workers of the round stop after the same step.

        Args:
            signals: Signals to this process that count as a notice; by default SIGTERM, and SIGUSR1 unless the program handles it.
                Only the main thread can handle signals.
        """
        place = self.place
        about = pb.AcknowledgePreemptionRequest(
            job=place.job, node=place.node, token=place.token, worker=place.worker, workers=place.workers
        )
        return Preemption(self._calls, self._dispatcher, about, signals)

    async def progress(self, step: int) -> None:
        """As `Participant.progress`."""
        place = self.place
        kind = pb.ReportRequest.PROGRESS
        request = pb.ReportRequest(job=place.job, node=place.node, token=place.token, kind=kind, step=step)
        await self._calls.call(change("Report"), request)

    async def barrier(self, name: str, *, nodes: Sequence[str] = (), timeout: float | None = None) -> None:
        """As `Participant.barrier`. A node has entered when the first of its workers has."""
        place = self.place
        request = barrier_request(place.job, place.node, name, token=place.token, nodes=nodes, timeout=timeout)
        await wait_at_barrier(self._calls, request)

    async def announce(self, step: int, location: str, data: str = "", *, by_worker: bool = False) -> None:
        """As `Participant.announce`. One worker of a node calls it, when the whole shard of the node is saved.

        With `by_worker`, each worker calls it for its own shard, and the checkpoint is complete when all have.
        """
        place = self.place
        request = pb.AnnounceRequest(job=place.job, node=place.node, token=place.token, step=step, location=location, data=data)
        if by_worker and place.workers > 1:
            request.worker, request.workers = place.worker, place.workers
            self._has_current_rules = self._has_current_rules or await _has_current_rules(self._calls, place.job)
            if not self._has_current_rules:  # the cluster would take this shard for that of the node
                raise UnimplementedError("raftkv: announce(by_worker=True) needs all members of the cluster to be upgraded")
        await self._calls.call(change("Announce"), request)

    async def discard(self, step: int) -> bool:
        """As `Rendezvous.discard`."""
        return await discard_checkpoint(self._calls, self.place.job, step)

    async def latest(self, *, rank: int | None = None) -> pb.Checkpoint | None:
        """As `Rendezvous.latest`."""
        return await latest_checkpoint(self._calls, self.place.job, rank)
