"""Measures how many of its steps a job of torchrun makes with one fault a minute, with c10d and with raftkv (needs torch).

    python -m benchmarks.goodput --write                                    one run of each target, 24 minutes
    python -m benchmarks.goodput --faults 3 --times 3 --results runs.jsonl  three shorter ones, 9 minutes each
    python -m benchmarks.goodput --times 0 --results runs.jsonl --write     only the tables, of all runs in that file
    python -m benchmarks.goodput --faults 3 --interval 20 --targets stay    a short run

Two nodes train and a third is a spare. In turn, a node is killed, gets SIGTERM, or its worker hangs, always halfway between two
checkpoints. The first agent is never hit, because it serves c10d's rendezvous.

The jobs of a group run at the same time, because their steps need little CPU. Restarts need more, so each job has its own part of
the interval: its fault comes at the start of that part, and a new spare replaces a node that has ended at its end. Agents and preloaded
workers are forked from one process, so the imports of a new spare, which would have a machine of its own, slow no job down.
Only the agents of `option` start their own preloader, as the user's do. A pause follows its part, in which its new spare does the imports.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, chdir, closing, suppress
from itertools import cycle, islice, pairwise
from pathlib import Path
from typing import NamedTuple

from benchmarks.goodput_account import account, worlds_in
from benchmarks.goodput_tables import HANG_S, TARGETS, Run, append_runs, read_runs, tables
from benchmarks.kills import CLOCK, LIMIT_S
from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv._runtime.clock import unix_time
from raftkv.client import BlockingClient
from raftkv.preloaded.proxies import worker_behind
from raftkv.preloaded.server import PreloadedServer
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.torchrun import PRELOADED, TORCHRUN, Torchrun, TorchrunJob, descendants, rendezvous_flags

WORKER = str(Path(__file__).with_name("goodput_worker.py"))
UNCHANGED = ("c10d", "plain", "option")
"""The targets whose script uses nothing of raftkv."""
IMPORTING = ("c10d", "plain", "raftkv")
"""The targets without preloaded workers."""
GROUPS = (IMPORTING, TARGETS.keys() - IMPORTING)
"""Imports would delay the recovery of preloaded workers."""
OPTION = "preload=torch;torch.distributed.checkpoint;torch._dynamo"
"""The slow imports of the unchanged script."""
EXTRA_SHARE = 2 / 15
"""Of the interval, 8 s of a minute: for the slower recovery of c10d, and for the pause after `option`."""
MODULES = (
    "torch._dynamo",
    "torch.distributed.launcher",
    "raftkv.torch._launch.handler",
    "raftkv.torch.checkpoint",
    "raftkv.torch.worlds",
)
FAULTS = ("kill", "notice", "hang")
STEP_S = 0.1
SAVE_EVERY = 50
SETTLE_S = 6
"""From the start of the last job to the first fault."""


class Folders(NamedTuple):
    """None: a temporary one."""

    checkpoints: Path | None
    logs: Path | None


class Plan(NamedTuple):
    """The faults of each job."""

    faults: list[str]
    interval_s: float
    setting: str
    """As in `Run`."""


class Job(ExitStack):
    """The agents of one target."""

    def __init__(self, target: str, endpoints: str, folders: Folders) -> None:
        super().__init__()
        self.target = target
        self._skipped = 0
        self._endpoints = f"127.0.0.1:{self.enter_context(Ports()).take()}" if target == "c10d" else endpoints
        logs = folders.logs or Path(self.enter_context(tempfile.TemporaryDirectory()))
        (logs / target).mkdir(parents=True)  # fails if it has the steps of an earlier run
        checkpoints = self.enter_context(tempfile.TemporaryDirectory(dir=folders.checkpoints))
        torchrun = [*PRELOADED, *TORCHRUN, "--nnodes=2", "--max-restarts=100", "--local-addr=127.0.0.1"]
        torchrun += rendezvous_flags(target, self._endpoints, "c10d" if target == "c10d" else "raftkv")
        program = [] if target in {*IMPORTING, *UNCHANGED} else [*PRELOADED]
        program += [WORKER, checkpoints, "c10d" if target in UNCHANGED else target, *map(str, (HANG_S, STEP_S, SAVE_EVERY))]
        environment = os.environ | {"TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"}  # see kills.py
        self._job = self.enter_context(TorchrunJob(logs / target, torchrun, program, environment, "last_call_timeout=1"))

    @property
    def _agents(self) -> list[Torchrun]:
        return [*self._job.agents.values()]

    def fill(self, agents: int) -> None:
        """Starts agents until this many run."""
        for _ in range(agents - len(self._job.running())):
            conf = f"hang_timeout={HANG_S},save_timeout=60,restart_hung=true"
            if self.target == "plain":
                conf = ""
            elif self.target == "option":
                conf = OPTION
            elif self.target == "c10d":
                conf = f"keep_alive_interval=1,is_host={int(not self._agents)}"
            self.callback(_kill, self._job.add(conf=conf))

    def step(self) -> int:
        """The highest step that was trained."""
        return max((step for agent in self._agents for step, _ in _steps(agent)), default=0)

    def wait(self, seconds: float) -> None:
        """Lets the job run. If it ends, it makes no more steps, and the other jobs go on."""
        until = CLOCK.now() + seconds
        if self._agents[0].ended_within(max(0.0, seconds)):
            print(f"{self.target}: the first agent has ended", file=sys.stderr)
            time.sleep(max(0.0, until - CLOCK.now()))

    def wait_for_first_step(self) -> None:
        """Raises TimeoutError, ProcessEndedError, and RuntimeError if a process could not be forked."""
        deadline = CLOCK.now() + LIMIT_S
        while not self.step():
            if CLOCK.now() > deadline:
                raise TimeoutError(f"{self.target}: no step within {LIMIT_S:g} s\n{self._agents[0].log.read_text()[-3000:]}")
            self.wait(0.2)
            self._agents[0].check_running()
        self._check_preloading()

    def _check_preloading(self) -> None:
        if refusals := self._agents[0].said(".*(?:starts without preloaded|as new processes|are not forked).*"):
            raise RuntimeError(refusals[0])

    def inject(self, fault: str) -> None:
        """Hits a node that trains; none if the job has not recovered from the last fault."""
        self.wait((SAVE_EVERY // 2 - self.step()) % SAVE_EVERY * STEP_S)
        for agent in self._agents[1:]:
            if agent.running and _steps(agent) and (worker := _steps(agent)[-1][1]) in _processes(agent):
                if fault == "kill":
                    _kill(agent)
                elif fault == "notice":
                    os.kill(agent.pid, signal.SIGTERM)
                else:
                    os.kill(worker, signal.SIGUSR2)
                return
        self._skipped += 1
        print(f"{self.target}: no {fault}, because the job has not recovered", file=sys.stderr)

    def result(self, plan: Plan, times: Sequence[float]) -> Run:
        """Of the spans between these times."""
        self._check_preloading()  # the first round of `option` was only its trial
        worlds = worlds_in(self._job.output())
        accounts = [account(worlds, begin, end, SAVE_EVERY) for begin, end in pairwise(times)]
        lines = (f"{fault}: {each}" for fault, each in zip(plan.faults, accounts, strict=True))
        print(f"{self.target}:", *lines, sep="\n  ", file=sys.stderr)
        return Run(self.target, plan.setting, plan.faults, accounts, self._skipped)

    def print_causes(self) -> None:
        """Prints the cluster's own account of the rounds and of the lost time, the first start included."""
        if self.target == "c10d":
            return
        with BlockingClient(self._endpoints) as client:
            history = client.rendezvous(self.target).history()
        lost = ", ".join(f"{field.name} {seconds:.1f} s" for field, seconds in history.lost_by_cause.ListFields())
        print(f"{self.target}: {lost}", *(ended.reason for ended in history.rounds), sep="\n  ", file=sys.stderr)


def _steps(agent: Torchrun) -> list[tuple[int, int]]:
    return [(int(step), int(pid)) for step, pid in re.findall(r"step (\d+) at \S+ pid (\d+);", agent.log.read_text())]


def _processes(agent: Torchrun) -> list[int]:
    """The agent first, and then its workers and its preloader."""
    own = worker_behind(agent.pid)
    return [own, *map(worker_behind, descendants(own))]


def _kill(agent: Torchrun) -> None:
    for pid in _processes(agent) if agent.running else []:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    agent.end()


def measure(targets: Sequence[str], plan: Plan, folders: Folders) -> list[Run]:
    """Runs the jobs of these targets at the same time."""
    extra_s = EXTRA_SHARE * plan.interval_s
    turn_s = (plan.interval_s - extra_s * len({"c10d", "option"}.intersection(targets))) / len(targets)
    with ExitStack() as stack:
        scratch = stack.enter_context(tempfile.TemporaryDirectory())  # also for what killed agents leave
        # The imports read these. Workers are forked only if their agents pass on the same values.
        os.environ.update(OMP_NUM_THREADS="1", TORCHINDUCTOR_CACHE_DIR=scratch, TMPDIR=scratch)
        stack.enter_context(chdir(scratch))  # a preloader would import the checkout's raftkv, and not the compiled one
        stack.enter_context(closing(PreloadedServer(MODULES)))
        cluster = stack.enter_context(RaftkvCluster(Path(stack.enter_context(tempfile.TemporaryDirectory())), size=3))
        jobs = [stack.enter_context(Job(target, ",".join(cluster.endpoints), folders)) for target in targets]
        for job in jobs:
            job.fill(2)
            job.wait_for_first_step()
            job.fill(3)
        turns: list[list[float]] = [[] for _ in jobs]
        turn_at = CLOCK.now() + SETTLE_S
        for fault in [*plan.faults, ""]:
            for job, times in zip(jobs, turns, strict=True):
                job.wait(turn_at - CLOCK.now())
                times.append(unix_time())
                turn_at += turn_s + extra_s * (job.target == "c10d")
                if fault:
                    job.inject(fault)
                    job.wait(turn_at - CLOCK.now())
                    job.fill(3)
                turn_at += extra_s * (job.target == "option")
        for job in jobs:
            job.print_causes()
        return [job.result(plan, times) for job, times in zip(jobs, turns, strict=True)]


def main() -> None:
    """Prints the tables, and with --write inserts them into benchmarks/results/training.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--faults", type=int, default=10, help="number of faults (10)")
    parser.add_argument("--interval", type=float, default=60, help="seconds from one fault to the next (60)")
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=list(TARGETS))
    parser.add_argument("--times", type=int, default=1, help="number of runs of each target (1)")
    parser.add_argument("--results", type=Path, help="a file to which each run is added; the tables are of all runs in it")
    parser.add_argument("--checkpoints", type=Path, help="folder for the checkpoints, 400 MB for each target (a temporary one)")
    parser.add_argument("--logs", type=Path, help="a new folder in which to keep the logs of the agents")
    parser.add_argument("--write", action="store_true", help="insert the tables into benchmarks/results/training.md")
    options = parser.parse_args()
    place = "" if options.checkpoints is None else f"; checkpoints in {options.checkpoints}"
    setting = f"{options.faults} faults, {options.interval:g} s apart{place}; {os.cpu_count()} CPUs."
    plan = Plan(list(islice(cycle(FAULTS), options.faults)), options.interval, setting)
    runs = read_runs(options.results) if options.results else []
    if options.times and runs and runs[0].setting != setting:
        parser.error(f"the runs in {options.results} have another setting: {runs[0].setting} Use the same flags or a new file")
    if options.times < 1 and not runs:
        parser.error("--times 0 needs --results with earlier runs")
    for number in range(options.times):
        logs = options.logs / f"run-{number + 1}" if options.logs and options.times > 1 else options.logs
        for together in GROUPS:
            if group := [target for target in options.targets if target in together]:
                measured = measure(group, plan, Folders(*(each and each.absolute() for each in (options.checkpoints, logs))))
                runs += measured
                if options.results:
                    append_runs(options.results, measured)
    text = tables(runs)
    print(text)
    if options.write:
        write_section(TRAINING_RESULTS, "goodput", text)


if __name__ == "__main__":
    main()
