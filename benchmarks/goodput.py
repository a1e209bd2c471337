"""Measures how many of its steps a job of torchrun makes with one fault a minute, with c10d and with raftkv (needs torch).

    python -m benchmarks.goodput --write                                    33 minutes
    python -m benchmarks.goodput --faults 3 --interval 20 --targets stay    a short run

Two nodes train and a third is a spare. In turn, a node is killed, gets SIGTERM, or its worker hangs, always halfway between two
checkpoints. The first agent is never hit, because it serves c10d's rendezvous.

The jobs of a group run at the same time, because their steps need little CPU. Restarts need more, so each job has its own part of
the interval: its fault comes at the start of that part, and a new spare replaces a node that has ended at its end. Agents and preloaded
workers are forked from one process, so the imports of a new spare, which would have a machine of its own, slow no job down.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from itertools import cycle, islice, pairwise
from pathlib import Path
from typing import NamedTuple

from benchmarks import kills
from benchmarks.goodput_account import Account, account, worlds_in
from benchmarks.kills import CLOCK, DOCUMENT, LIMIT_S
from benchmarks.section import write_section
from raftkv.client import BlockingClient
from raftkv.clock import unix_time
from raftkv.preloaded.server import PreloadedServer, worker_behind
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.torchrun import PRELOADED, TORCHRUN, Torchrun, TorchrunJob, rendezvous_flags

WORKER = str(Path(__file__).with_name("goodput_worker.py"))
TARGETS = {"c10d": "c10d", "plain": "raftkv, the same script"} | kills.TARGETS
TARGETS |= {"save": "raftkv, survivors save", "stay": "raftkv, survivors stay"}
IMPORTING = ("c10d", "plain", "raftkv")
"""The targets without preloaded workers."""
GROUPS = (IMPORTING[:2], IMPORTING[2:], TARGETS.keys() - IMPORTING)
"""The imports of more than two jobs would delay each other's recovery, and any would delay that of preloaded workers."""
MODULES = (
    "torch._dynamo",
    "torch.distributed.launcher",
    "raftkv.torch._launch.handler",
    "raftkv.torch.checkpoint",
    "raftkv.torch.worlds",
)
FAULTS = ("kill", "notice", "hang")
HANG_S = 3
"""The limit for a step: `hang_timeout` with raftkv, the timeout of the collective with c10d."""
STEP_S = 0.1
SAVE_EVERY = 50
SETTLE_S = 6
"""From the start of the last job to the first fault."""


class Folders(NamedTuple):
    """None: a temporary one."""

    checkpoints: Path | None
    logs: Path | None


class Result(NamedTuple):
    """Of one target."""

    accounts: list[Account]
    """One for the interval of each fault."""
    skipped_faults: int
    """Those that were due while the job had not recovered."""


class Job(ExitStack):
    """The agents of one target."""

    def __init__(self, target: str, endpoints: str, folders: Folders) -> None:
        super().__init__()
        self._target = target
        self._skipped = 0
        self._endpoints = f"127.0.0.1:{self.enter_context(Ports()).take()}" if target == "c10d" else endpoints
        logs = folders.logs or Path(self.enter_context(tempfile.TemporaryDirectory()))
        (logs / target).mkdir(parents=True)  # fails if it has the steps of an earlier run
        checkpoints = self.enter_context(tempfile.TemporaryDirectory(dir=folders.checkpoints))
        torchrun = [*PRELOADED, *TORCHRUN, "--nnodes=2", "--max-restarts=100", "--local-addr=127.0.0.1"]
        torchrun += rendezvous_flags(target, self._endpoints, "c10d" if target == "c10d" else "raftkv")
        program = [] if target in IMPORTING else [*PRELOADED]
        program += [WORKER, checkpoints, "c10d" if target == "plain" else target, *map(str, (HANG_S, STEP_S, SAVE_EVERY))]
        environment = os.environ | {"TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"}  # see kills.py
        self._job = self.enter_context(TorchrunJob(logs / target, torchrun, program, environment, "last_call_timeout=1"))

    @property
    def _agents(self) -> list[Torchrun]:
        return [*self._job.agents.values()]

    def fill(self, agents: int) -> None:
        """Starts agents until this many run."""
        for _ in range(agents - len(self._job.running())):
            conf = f"hang_timeout={HANG_S},save_timeout=60,restart_hung=true"
            if self._target == "plain":
                conf = ""
            elif self._target == "c10d":
                conf = f"keep_alive_interval=1,is_host={int(not self._agents)}"
            self.callback(_kill, self._job.add(conf=conf))

    def step(self) -> int:
        """The highest step that was trained."""
        return max((step for agent in self._agents for step, _ in _steps(agent)), default=0)

    def wait(self, seconds: float) -> None:
        """Lets the job run. If it ends, it makes no more steps, and the other jobs go on."""
        until = CLOCK.now() + seconds
        if self._agents[0].ended_within(max(0.0, seconds)):
            print(f"{self._target}: the first agent has ended", file=sys.stderr)
            time.sleep(max(0.0, until - CLOCK.now()))

    def wait_for_first_step(self) -> None:
        """Raises TimeoutError, ProcessEndedError, and RuntimeError if a process could not be forked."""
        deadline = CLOCK.now() + LIMIT_S
        while not self.step():
            if CLOCK.now() > deadline:
                raise TimeoutError(f"{self._target}: no step within {LIMIT_S:g} s\n{self._agents[0].log.read_text()[-3000:]}")
            self.wait(0.2)
            self._agents[0].check_running()
        if refusals := re.findall(".*starts without preloaded modules.*", self._agents[0].log.read_text()):
            raise RuntimeError(refusals[0])

    def inject(self, fault: str) -> None:
        """Hits a node that trains; none if the job has not recovered from the last fault."""
        self.wait((SAVE_EVERY // 2 - self.step()) % SAVE_EVERY * STEP_S)
        for agent in self._agents[1:]:
            if agent.running and _steps(agent) and (worker := _steps(agent)[-1][1]) in _workers(agent):
                if fault == "kill":
                    _kill(agent)
                elif fault == "notice":
                    os.kill(agent.pid, signal.SIGTERM)
                else:
                    os.kill(worker, signal.SIGUSR2)
                return
        self._skipped += 1
        print(f"{self._target}: no {fault}, because the job has not recovered", file=sys.stderr)

    def result(self, times: Sequence[float]) -> Result:
        """Of the spans between these times."""
        worlds = worlds_in(self._job.output())
        return Result([account(worlds, begin, end, SAVE_EVERY) for begin, end in pairwise(times)], self._skipped)

    def print_causes(self) -> None:
        """Prints the cluster's own account of the rounds and of the lost time, the first start included."""
        if self._target == "c10d":
            return
        with BlockingClient(self._endpoints) as client:
            history = client.rendezvous(self._target).history()
        lost = ", ".join(f"{field.name} {seconds:.1f} s" for field, seconds in history.lost_by_cause.ListFields())
        print(f"{self._target}: {lost}", *(ended.reason for ended in history.rounds), sep="\n  ", file=sys.stderr)


def _steps(agent: Torchrun) -> list[tuple[int, int]]:
    return [(int(step), int(pid)) for step, pid in re.findall(r"step (\d+) at \S+ pid (\d+);", agent.log.read_text())]


def _workers(agent: Torchrun) -> list[int]:
    with suppress(OSError):  # it has just ended
        tasks = Path(f"/proc/{worker_behind(agent.pid)}/task").glob("*/children")
        return [worker_behind(int(child)) for task in tasks for child in task.read_text().split()]
    return []


def _kill(agent: Torchrun) -> None:
    for pid in [worker_behind(agent.pid), *_workers(agent)] if agent.running else []:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    agent.end()


def measure(targets: Sequence[str], faults: Sequence[str], interval_s: float, folders: Folders) -> list[Result]:
    """Runs the jobs of these targets at the same time."""
    turn_s = interval_s / len(targets)
    with ExitStack() as stack:
        # The imports read both. Workers are forked only if their agents pass on the same values.
        os.environ.update(OMP_NUM_THREADS="1", TORCHINDUCTOR_CACHE_DIR=stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(closing(PreloadedServer(MODULES)))
        cluster = stack.enter_context(RaftkvCluster(Path(stack.enter_context(tempfile.TemporaryDirectory())), size=3))
        jobs = [stack.enter_context(Job(target, ",".join(cluster.endpoints), folders)) for target in targets]
        for job in jobs:
            job.fill(2)
            job.wait_for_first_step()
            job.fill(3)
        turns: list[list[float]] = [[] for _ in jobs]
        turn_at = CLOCK.now() + SETTLE_S
        for fault in [*faults, ""]:
            for job, times in zip(jobs, turns, strict=True):
                job.wait(turn_at - CLOCK.now())
                times.append(unix_time())
                turn_at += turn_s
                if fault:
                    job.inject(fault)
                    job.wait(turn_at - CLOCK.now())
                    job.fill(3)
        for job in jobs:
            job.print_causes()
        return [job.result(times) for job, times in zip(jobs, turns, strict=True)]


def tables(measured: dict[str, Result], faults: Sequence[str]) -> list[str]:
    """The lines of two tables: by fault, and by what the time was spent on."""
    kinds = list(dict.fromkeys(faults))
    by_fault = [
        [
            "",
            "of the undisturbed steps",
            "seconds lost",
            *(f"for each {kind}" for kind in kinds),
            "steps repeated: mean",
            "most",
            "undisturbed step, ms",
        ]
    ]
    by_part = [["seconds lost", "limit for a step", "between worlds", "imports", "restoring", "repeated steps", "rest"]]
    notes = []
    for target, (accounts, skipped) in measured.items():
        if skipped:
            notes += ["", f"{TARGETS[target]}: {skipped} of the faults were left out, because the job had not recovered."]
        lost_s, repeated = sum(each.lost for each in accounts), [sum(each.repeated_steps) for each in accounts]
        means = [
            sum(each.lost for each in accounts[place :: len(FAULTS)]) / faults.count(kind) for place, kind in enumerate(kinds)
        ]
        share = 1 - lost_s / sum(each.span for each in accounts)
        figures = [f"{each:.1f}" for each in (*means, sum(repeated) / len(faults))]
        by_fault.append(
            [
                TARGETS[target],
                f"{100 * share:.1f} %",
                f"{lost_s:.0f}",
                *figures,
                str(max(repeated)),
                f"{1000 * accounts[0].step:.0f}",
            ]
        )
        limits_s = HANG_S * faults.count("hang")
        parts = [
            limits_s,
            sum(each.between_worlds for each in accounts) - limits_s,
            sum(each.imports for each in accounts),
            sum(each.restoring for each in accounts),
            sum(repeated) * accounts[0].step,
        ]
        by_part.append([TARGETS[target], *(f"{each:z.1f}" for each in (*parts, lost_s - sum(parts)))])
    return [*_table(by_fault), "", *_table(by_part), *notes]


def _table(rows: list[list[str]]) -> list[str]:
    head, *body = (f"| {' | '.join(row)} |".replace("|  |", "| |") for row in rows)
    return [head, f"|{'---|' * len(rows[0])}", *body]


def main() -> None:
    """Prints the tables, and with --write inserts them into docs/reference/training-benchmarks.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--faults", type=int, default=10, help="number of faults (10)")
    parser.add_argument("--interval", type=float, default=60, help="seconds from one fault to the next (60)")
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=list(TARGETS))
    parser.add_argument("--checkpoints", type=Path, help="folder for the checkpoints, 400 MB for each target (a temporary one)")
    parser.add_argument("--logs", type=Path, help="a new folder in which to keep the logs of the agents")
    parser.add_argument("--write", action="store_true", help="insert the tables into docs/reference/training-benchmarks.md")
    options = parser.parse_args()
    faults = list(islice(cycle(FAULTS), options.faults))
    folders = Folders(options.checkpoints, options.logs)
    place = "" if options.checkpoints is None else f"; checkpoints in {options.checkpoints}"
    head = f"{len(faults)} faults, {options.interval:g} s apart{place}; {os.cpu_count()} CPUs."
    measured: dict[str, Result] = {}
    for together in GROUPS:
        if group := [target for target in options.targets if target in together]:
            measured.update(zip(group, measure(group, faults, options.interval, folders), strict=True))
    for target, (accounts, _) in measured.items():
        print(
            f"{target}:",
            *(f"{fault}: {each}" for fault, each in zip(faults, accounts, strict=True)),
            sep="\n  ",
            file=sys.stderr,
        )
    text = "\n".join([head, "", *tables(measured, faults)])
    print(text)
    if options.write:
        write_section(DOCUMENT, "goodput", text)


if __name__ == "__main__":
    main()
