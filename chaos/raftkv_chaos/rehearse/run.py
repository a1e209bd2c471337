"""One run of the program: a job of real torchrun agents on this machine.

The workers wait after the step that the plan names until their fault has reached them. So the speed of the machine does not
change what a run does.
"""

import os
import signal
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from raftkv._runtime.clock import SystemClock, unix_time
from raftkv.errors import JobNotFoundError
from raftkv.pb import rendezvous as pb
from raftkv_chaos.rehearse.mirror import Mirror, RealPathError
from raftkv_chaos.rehearse.testbed import FORKED_PYTHON, Testbed
from raftkv_chaos.rehearse.trace import RELEASE, Event, Fault, Feature, Kind, Plan, Trace
from raftkv_chaos.rigs.torchrun import TORCHRUN, Torchrun, TorchrunJob, rendezvous_flags

POLL_S = 0.05
EXIT_WAIT_S = 30.0
CLOCK = SystemClock()


@dataclass(frozen=True, slots=True)
class Options:
    """The options of the command."""

    program: list[str]
    directory: Path
    nodes: int = 2
    workers_per_node: int = 1
    steps: int = 12
    at: int | None = None
    timeout_s: float = 600
    writable: tuple[str, ...] = ()
    readable: tuple[str, ...] = ()


class _FailedError(Exception):
    """The job cannot reach its last step."""


class Run:
    """A job with its own name and files."""

    def __init__(self, testbed: Testbed, options: Options, plan: Plan, on_step: Callable[[int], None]) -> None:
        self._testbed, self._options, self._plan, self._on_step = testbed, options, plan, on_step
        self.folder = Path(tempfile.mkdtemp(prefix="rehearsal-", dir=testbed.folder))
        self._mirror = Mirror(self.folder)
        self._trace = Trace(self.folder)
        self._job = testbed.client.rendezvous(self.folder.name)
        self._nodes = plan.workers // options.workers_per_node
        self._torchrun = self._job_of_torchrun()
        self._disturbed_rounds: set[int] = set()
        """Errors of their workers are effects of the fault."""

    def execute(self, *, saves_before_kill: bool = False) -> Trace:
        """Raises RealPathError. With `saves_before_kill`, a kill waits for a checkpoint, which may be written in the background."""
        plan = self._plan
        self._mirror.build(self._options.directory, plan.hidden)
        replace(plan, program=[self._mirror.argument(each, plan.hidden) for each in plan.program]).write(self.folder)
        try:
            for node in range(self._nodes):
                self._start(node)
            for fault in plan.faults:
                self._cause(Fault(fault), saves_before_kill=saves_before_kill)
            self._wait(self._has_ended)
        except _FailedError as error:
            self._trace.failure = str(error)
        finally:
            self._end()
        return self._trace

    def _job_of_torchrun(self) -> TorchrunJob:
        faults = self._plan.faults
        limit_s = self._options.timeout_s
        last_call_s = 1 if Fault.GROW in faults else limit_s  # only a job that is to grow begins below its largest size
        torchrun = [
            *FORKED_PYTHON[1:],
            *TORCHRUN,
            f"--nnodes={self._nodes - (Fault.SHRINK in faults)}:{self._nodes + (Fault.GROW in faults)}",
            f"--nproc-per-node={self._options.workers_per_node}",
            f"--max-restarts={2 * len(faults)}",
            "--local-addr=127.0.0.1",
            "--no-python",
            *rendezvous_flags(self._job.job, self._testbed.environment["RAFTKV_ENDPOINTS"]),
        ]
        worker = ["-m", f"{__package__}.worker", str(self.folder), str(self._mirror.private(self._options.directory))]
        conf = f"ttl=600,last_call_timeout={last_call_s},shutdown_timeout={limit_s},stay_timeout={limit_s}"
        return TorchrunJob(self.folder, torchrun, [*FORKED_PYTHON, *worker], self._testbed.environment, conf)

    def _start(self, node: int) -> None:
        workers = self._options.workers_per_node
        gpus = self._testbed.gpus[node * workers : (node + 1) * workers]
        variables = {"CUDA_VISIBLE_DEVICES": ",".join(gpus)} if gpus else {}
        self._torchrun.add(f"node-{node}", f"node=node-{node},machine=node-{node}", **variables)

    def _end(self) -> None:
        """The workers die with their agents. The next run needs their memory."""
        self._torchrun.close()
        deadline = CLOCK.now() + EXIT_WAIT_S
        for pid in {event.pid for event in self._trace.events}:
            while Path(f"/proc/{pid}/cwd").exists() and CLOCK.now() < deadline:
                time.sleep(POLL_S)

    # --- faults

    def _cause(self, fault: Fault, *, saves_before_kill: bool) -> None:
        self._wait(lambda: self._is_due(fault) and self._cluster_knows_workers())
        if fault == Fault.KILL and saves_before_kill:
            self._wait(lambda: self._job.latest() is not None)
        first = min(self._waiting(fault), key=lambda event: event.rank)
        self._disturbed_rounds.add(first.round)
        self._trace.fault_times_s[fault] = unix_time()
        (self.folder / fault).touch()
        match fault:
            case Fault.KILL:
                os.kill(first.pid, signal.SIGKILL)
            case Fault.NOTICE:
                self._give_notice(self._torchrun.running())
                for node in range(self._nodes):
                    self._start(node)
            case Fault.GROW:
                self._grow(first.round)
            case Fault.SHRINK:
                self._shrink(first.round)

    def _waiting(self, fault: Fault) -> list[Event]:
        return [event for event in self._trace.of(Kind.WAITING) if event.value == fault]

    def _is_due(self, fault: Fault) -> bool:
        return len(self._waiting(fault)) >= self._plan.workers

    def _cluster_knows_workers(self) -> bool:
        """Tiny steps are faster than the requests with which workers opt in to notices and handovers."""
        status = self._job.look()
        if self._trace.uses(Feature.NOTICES) and not status.stoppable:
            return False
        return not self._trace.uses(Feature.SURVIVORS) or status.handover.token == status.token

    def _give_notice(self, agents: list[Torchrun]) -> None:
        for agent in agents:
            agent.send_signal(signal.SIGTERM)
        self._wait(lambda: not any(agent.running for agent in agents))

    def _grow(self, old_round: int) -> None:
        self._start(self._nodes)
        self._wait(lambda: (status := self._job.look()).round > old_round or status.spares > 0)
        if self._job.look().round == old_round:
            self._disturbed_rounds.clear()
            (self.folder / RELEASE).touch()

    def _shrink(self, old_round: int) -> None:
        """A job that does not accept the smaller size gets its node back."""
        last = self._nodes - 1
        self._give_notice([self._torchrun.agents[f"node-{last}"]])
        (self.folder / RELEASE).touch()  # an agent stops the other workers only when they wait in a collective
        self._wait(lambda: (status := self._job.look()).round > old_round and not status.awaited)
        if self._job.look().phase != pb.GATHERING:
            self._wait(lambda: self._has_refused_size() or self._has_trained_smaller() or self._has_ended())
            if not self._has_refused_size():
                return
        self._return_last_node()

    def _has_refused_size(self) -> bool:
        """The cluster knows that before the workers raise their error, and their agent may stop them in between."""
        return [*self._status().sizes] == [self._nodes]

    def _has_trained_smaller(self) -> bool:
        return any(event.workers < self._plan.workers for event in self._trace.of(Kind.STEP))

    def _return_last_node(self) -> None:
        if not self._torchrun.agents[f"node-{self._nodes - 1}"].running:
            self._start(self._nodes - 1)

    # --- waiting

    def _has_ended(self) -> bool:
        if ended := self._trace.of(Kind.END):
            return len(ended) >= ended[-1].workers
        return not self._torchrun.running() and self._status().outcome == pb.SUCCEEDED

    def _status(self) -> pb.JobStatus:
        with suppress(JobNotFoundError):
            return self._job.look()
        return pb.JobStatus()

    def _wait(self, condition: Callable[[], bool]) -> None:
        timeout_s = self._options.timeout_s
        deadline = CLOCK.now() + timeout_s
        while True:
            had_agents, holds = self._torchrun.running(), condition()
            if self._trace.read():
                deadline = CLOCK.now() + timeout_s
                self._check_events()
            if holds:
                return
            if not had_agents:
                raise _FailedError(
                    self._status().reason or f"torchrun has ended: {self._torchrun.agents['node-0'].log_tail(1)}"
                )
            if CLOCK.now() > deadline:
                self._trace.timed_out = True
                raise _FailedError(f"no progress within {timeout_s:g} s")
            time.sleep(POLL_S)

    def _check_events(self) -> None:
        if refused := self._trace.of(Kind.REAL_PATH):
            raise RealPathError(**refused[0].value)
        if errors := [event for event in self._trace.of(Kind.ERROR) if event.round not in self._disturbed_rounds]:
            if errors[0].workers > self._plan.workers:
                self._trace.error_of_growth = self._trace.error_of_growth or errors[0].value  # the job may return to its size
            elif errors[0].workers < self._plan.workers and self._has_refused_size():
                self._return_last_node()
            else:
                raise _FailedError(errors[0].value)
            self._disturbed_rounds.add(errors[0].round)
            (self.folder / RELEASE).touch()
        if steps := self._trace.of(Kind.STEP):
            self._on_step(steps[-1].value)
