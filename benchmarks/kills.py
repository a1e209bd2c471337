"""Measures how long a job of torchrun pauses when its processes are killed -9, with c10d and with raftkv (needs torch).

    python -m benchmarks.kills --times 3 --write

Three agents with one worker each train on this machine, with default settings. First a worker is killed, then an agent and its worker,
then the agent of rank 0 and its worker. With c10d, that agent also serves the rendezvous, and workers have a store of their own: in the
one that agents share by default, torch 2.13.0 keeps the addresses of killed workers, and new ones fail when they connect to them.
"""

import argparse
import math
import os
import re
import signal
import statistics
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from benchmarks.section import write_section
from raftkv.clock import SystemClock
from raftkv.testing.ports import Ports
from raftkv.testing.processes import Process, ProcessEndedError
from raftkv_chaos.rigs.raftkv import RaftkvCluster

AGENTS = 3
LIMIT_S = 180.0
POLL_S = 0.02
DOCUMENT = Path(__file__).parent.parent / "docs" / "reference/training-benchmarks.md"
WORKER = str(Path(__file__).with_name("killed_worker.py"))
CLOCK = SystemClock()
TARGETS = {"c10d": "c10d", "raftkv": "raftkv", "preloaded": "raftkv, preloaded workers"}


class Event(NamedTuple):
    """A line of killed_worker.py."""

    at: float
    rank: int
    pid: int


class Pause(NamedTuple):
    """Seconds from a kill until the last new worker has started, and until all have trained a step."""

    started: float
    trained: float


class Agent:
    """A torchrun with one worker."""

    def __init__(self, folder: Path, number: int, arguments: Sequence[str], environment: Mapping[str, str]) -> None:
        command = [sys.executable, "-m", "torch.distributed.run", "--nnodes", f"1:{AGENTS}", "--max-restarts", "10"]
        command += ["--local-addr", "127.0.0.1", *arguments]
        self.process = Process(f"agent {number}", command, log=folder / f"{number}.log", environment=environment)
        self.process.start()

    def events(self, kind: str) -> list[Event]:
        """The output of its workers, in order."""
        lines = re.findall(rf"^{kind} (\S+) rank (\d+) pid (\d+)$", self.process.log.read_text(), re.MULTILINE)
        return [Event(float(at), int(rank), int(pid)) for at, rank, pid in lines]

    def kill_worker(self) -> None:
        """Sends SIGKILL to the worker that started last."""
        os.kill(self.events("started")[-1].pid, signal.SIGKILL)

    def kill(self) -> None:
        """Kills the agent and its worker at the same time."""
        self.process.kill()
        with suppress(ProcessLookupError):  # a preloaded worker ends with its agent
            self.kill_worker()

    def end(self) -> None:
        """Stops the agent, which stops its worker."""
        if self.process.running:
            with suppress(ProcessEndedError):
                self.process.terminate()


def wait_for_step(agents: Sequence[Agent], after: float) -> Pause | None:
    """Waits until the workers of these agents train in a new world. None: an agent has ended instead. Infinite: it exceeds the limit."""
    while True:
        trained = [event.at for agent in agents for event in agent.events("trained")[-1:] if event.at > after]
        if len(trained) == len(agents):
            started = max(agent.events("started")[-1].at for agent in agents)
            return Pause(started - after, max(trained) - after)
        if any(agent.process.ended_within(POLL_S) for agent in agents):
            return None
        if CLOCK.now() > after + LIMIT_S:
            return Pause(math.inf, math.inf)


def pauses(agents: Sequence[Agent]) -> list[Pause | None]:
    """Kills a worker, an agent with its worker, and the agent of rank 0 with its worker, unless the job does not recover before."""
    if wait_for_step(agents, CLOCK.now()) is None:
        raise RuntimeError(agents[0].process.log_tail())
    found: list[Pause | None] = []
    left = sorted(agents, key=lambda agent: agent.events("started")[-1].rank)
    for kill, survivors in ((left[-1].kill_worker, left), (left[-1].kill, left[:-1]), (left[0].kill, left[1:-1])):
        if not found or (found[-1] is not None and found[-1].trained < LIMIT_S):
            killed_at = CLOCK.now()
            kill()
            found.append(wait_for_step(survivors, killed_at))
        else:
            found.append(found[-1])
    return found


@contextmanager
def job(target: str, folder: Path) -> Iterator[list[Agent]]:
    """Starts the agents, and for raftkv a cluster of three nodes."""
    with ExitStack() as stack:
        if target == "c10d":
            ports = Ports()
            stack.callback(ports.release)
            options = ["--rdzv-backend", "c10d", "--rdzv-endpoint", f"127.0.0.1:{ports.take()}"]
        else:
            cluster = stack.enter_context(RaftkvCluster(folder / "cluster", size=3))
            options = ["--rdzv-backend", "raftkv", "--rdzv-endpoint", ",".join(cluster.endpoints)]
        agents: list[Agent] = []
        environment = {"TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"} if target == "c10d" else {}
        for number in range(AGENTS):
            arguments = [*options, "--rdzv-id", "bench"]
            if target == "c10d":
                arguments += ["--rdzv-conf", f"is_host={int(not number)}"]
            if target == "preloaded":
                arguments += ["--rdzv-conf", "preload=torch;torch._dynamo", "-m", "raftkv.preloaded"]
            agents.append(Agent(folder, number, [*arguments, WORKER], environment))
            stack.callback(agents[-1].end)
        yield agents


def measure(target: str, times: int) -> list[tuple[str, str]]:
    """For each kill: the median seconds until new workers have started, and until they have trained a step."""
    runs = []
    for _ in range(times):
        with tempfile.TemporaryDirectory() as folder, job(target, Path(folder)) as agents:
            runs.append(pauses(agents))
    return [_medians([pause for pause in seen if pause is not None]) for seen in zip(*runs, strict=True)]


def _medians(seen: Sequence[Pause]) -> tuple[str, str]:
    if not seen:
        return "the job ends", "the job ends"
    medians = (statistics.median(column) for column in zip(*seen, strict=True))
    started, trained = (f"{median:.1f}" if median < LIMIT_S else f"more than {LIMIT_S:.0f}" for median in medians)
    return started, trained


def main() -> None:
    """Prints a table, and with --write inserts it into docs/reference/training-benchmarks.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=1, help="number of jobs for the median")
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=list(TARGETS))
    parser.add_argument("--write", action="store_true", help="insert the table into docs/reference/training-benchmarks.md")
    options = parser.parse_args()
    heading = "Seconds from `kill -9` until the new workers have started, and until they have trained their first step"
    lines = [
        f"{heading}; {'a single run' if options.times == 1 else f'the median of {options.times}'}; {os.cpu_count()} CPUs, load {os.getloadavg()[0]:.1f} at the beginning.",
        "",
        f"| killed | {' | '.join(f'{TARGETS[target]}: started | first step' for target in options.targets)} |",
        f"|---|{'---|---|' * len(options.targets)}",
    ]
    columns = [measure(target, options.times) for target in options.targets]
    for row, name in enumerate(("a worker", "an agent and its worker", "the agent of rank 0 and its worker")):
        lines.append(f"| {name} | {' | '.join(' | '.join(column[row]) for column in columns)} |")
    print("\n".join(lines))
    if options.write:
        write_section(DOCUMENT, "kills", "\n".join(lines))


if __name__ == "__main__":
    main()
