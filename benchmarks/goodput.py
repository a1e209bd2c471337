"""Measures how many of its steps a job of torchrun makes with one fault a minute, with c10d and with raftkv (needs torch).

    python -m benchmarks.goodput --write                                      13 minutes
    python -m benchmarks.goodput --faults 3 --interval 30 --targets raftkv    a short run

Two nodes train and a third is a spare. In turn, a node is killed, gets SIGTERM, or its worker hangs, always halfway between two
checkpoints. The first agent is never hit, because it serves c10d's rendezvous. The first interval has no fault, and is the baseline.

The jobs of all targets run at the same time, because their steps need little CPU. Restarts need more, so each job has its own part of
the interval: its fault comes at the start of that part, and a new spare replaces a node that has ended near its end.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from itertools import cycle, islice, pairwise
from pathlib import Path

from benchmarks.kills import CLOCK, DOCUMENT, LIMIT_S, TARGETS
from benchmarks.section import write_section
from raftkv.client import BlockingClient
from raftkv.testing.ports import Ports
from raftkv.testing.processes import Process
from raftkv_chaos.rigs.raftkv import RaftkvCluster

WORKER = str(Path(__file__).with_name("goodput_worker.py"))
FAULTS = ("kill", "notice", "hang")
HANG_S = 3
"""The limit for a step: `hang_timeout` with raftkv, the timeout of the collective with c10d."""
STEP_S = 0.1
SAVE_EVERY = 50
SPARE_START_S = 6
"""The time that a new agent gets for its imports before the next fault."""


class Job(ExitStack):
    """The agents of one run, and for raftkv a cluster of three nodes."""

    def __init__(self, target: str) -> None:
        super().__init__()
        self._target = target
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._agents: list[Process] = []
        if target == "c10d":
            self._endpoints = f"127.0.0.1:{self.enter_context(Ports()).take()}"
        else:
            self._endpoints = ",".join(self.enter_context(RaftkvCluster(self._folder / "cluster", size=3)).endpoints)

    def fill(self, agents: int) -> None:
        """Starts agents until this many run."""
        for _ in range(agents - sum(agent.running for agent in self._agents)):
            name = f"agent-{len(self._agents)}"
            environment = {"OMP_NUM_THREADS": "1", "TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"}  # see kills.py
            agent = Process(name, self._command(), log=self._folder / f"{name}.log", environment=environment)
            agent.start()
            self.callback(_kill, agent)
            self._agents.append(agent)

    def _command(self) -> list[str]:
        backend, conf, preloaded = "raftkv", f"hang_timeout={HANG_S},restart_hung=true", []
        if self._target == "c10d":
            backend, conf = "c10d", f"keep_alive_interval=1,is_host={int(not self._agents)}"
        elif self._target == "preloaded":
            conf, preloaded = f"{conf},preload=torch;raftkv.client.blocking", ["-m", "raftkv.preloaded"]
        command = [sys.executable, "-m", "torch.distributed.run", "--nnodes=2", "--max-restarts=100", "--local-addr=127.0.0.1"]
        command += [f"--rdzv-backend={backend}", f"--rdzv-endpoint={self._endpoints}", "--rdzv-id=goodput"]
        return [
            *command,
            f"--rdzv-conf=last_call_timeout=1,{conf}",
            *preloaded,
            WORKER,
            str(self._folder / "step"),
            *map(str, (HANG_S, STEP_S, SAVE_EVERY)),
        ]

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
        """Raises TimeoutError, ProcessEndedError."""
        deadline = CLOCK.now() + LIMIT_S
        while not self.step():
            if CLOCK.now() > deadline:
                raise TimeoutError(f"{self._target}: no step within {LIMIT_S:g} s")
            self.wait(0.2)
            self._agents[0].check_running()

    def inject(self, fault: str) -> None:
        """Hits a node that trains; none if the job has not recovered from the last fault."""
        self.wait((SAVE_EVERY // 2 - self.step()) % SAVE_EVERY * STEP_S)
        for agent in self._agents[1:]:
            if _steps(agent) and (worker := _steps(agent)[-1][1]) in _descendants(agent.pid):
                if fault == "kill":
                    _kill(agent)
                elif fault == "notice":
                    os.kill(agent.pid, signal.SIGTERM)
                else:
                    os.kill(worker, signal.SIGUSR2)
                return
        print(f"{self._target}: no {fault}, because the job has not recovered", file=sys.stderr)

    def print_causes(self) -> None:
        """Prints the cluster's own account of the rounds and of the lost time, the first start included."""
        if self._target == "c10d":
            return
        with BlockingClient(self._endpoints) as client:
            history = client.rendezvous("goodput").history()
        lost = ", ".join(f"{field.name} {seconds:.1f} s" for field, seconds in history.lost_by_cause.ListFields())
        print(f"{self._target}: {lost}", *(ended.reason for ended in history.rounds), sep="\n  ", file=sys.stderr)


def _steps(agent: Process) -> list[tuple[int, int]]:
    return [(int(step), int(pid)) for step, pid in re.findall(r"step (\d+) pid (\d+)\.", agent.log.read_text())]


def _descendants(pid: int) -> list[int]:
    with suppress(OSError):  # it has just ended
        children = [int(child) for task in Path(f"/proc/{pid}/task").glob("*/children") for child in task.read_text().split()]
        return children + [each for child in children for each in _descendants(child)]
    return []


def _kill(agent: Process) -> None:
    started = _descendants(agent.pid) if agent.running else []
    agent.end()
    for pid in started:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def measure(targets: Sequence[str], faults: Sequence[str], interval_s: float) -> list[list[int]]:
    """For each target: the new steps in the interval after each fault; an empty name is no fault."""
    turn_s = interval_s / len(targets)
    with ExitStack() as stack:
        jobs = [stack.enter_context(Job(target)) for target in targets]
        for job in jobs:
            job.fill(2)
            job.wait_for_first_step()
            job.fill(3)
        reached: list[list[int]] = [[] for _ in jobs]
        turn_at = CLOCK.now() + SPARE_START_S
        for fault in [*faults, ""]:
            for job, steps in zip(jobs, reached, strict=True):
                job.wait(turn_at - CLOCK.now())
                steps.append(job.step())
                if fault:
                    job.inject(fault)
                    job.wait(turn_at + max(turn_s / 2, turn_s - SPARE_START_S) - CLOCK.now())
                    job.fill(3)
                turn_at += turn_s
        for job in jobs:
            job.print_causes()
    return [[after - before for before, after in pairwise(steps)] for steps in reached]


def main() -> None:
    """Prints a table, and with --write inserts it into docs/torch.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--faults", type=int, default=10, help="number of faults (10)")
    parser.add_argument("--interval", type=float, default=60, help="seconds from one fault to the next (60)")
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=list(TARGETS))
    parser.add_argument("--write", action="store_true", help="insert the table into docs/torch.md")
    options = parser.parse_args()
    faults = list(islice(cycle(FAULTS), options.faults))
    kinds = FAULTS[: options.faults]
    lines = [
        f"{len(faults)} faults, {options.interval:g} s apart; {os.cpu_count()} CPUs, load {os.getloadavg()[0]:.1f} at the beginning.",
        "",
        f"| | of the undisturbed steps | seconds lost | {' | '.join(f'for each {kind}' for kind in kinds)} |",
        f"|---|---|---|{'---|' * len(kinds)}",
    ]
    measured = measure(options.targets, ["", *faults], options.interval)
    for target, (undisturbed, *made) in zip(options.targets, measured, strict=True):
        print(f"{target}: {undisturbed} steps undisturbed, then {made}", file=sys.stderr)
        lost_s = [options.interval * (1 - steps / undisturbed) for steps in made]
        means = [f"{sum(lost_s[place :: len(FAULTS)]) / faults.count(kind):.1f}" for place, kind in enumerate(kinds)]
        lines.append(
            f"| {TARGETS[target]} | {100 * sum(made) / undisturbed / len(made):.1f} % | {sum(lost_s):.0f} | {' | '.join(means)} |"
        )
    print("\n".join(lines))
    if options.write:
        write_section(DOCUMENT, "goodput", "\n".join(lines))


if __name__ == "__main__":
    main()
