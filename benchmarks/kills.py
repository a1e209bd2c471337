"""Measures how long a job of torchrun pauses when its processes are killed -9, with c10d and with raftkv (needs torch).

    python -m benchmarks.kills --times 3 --write

Three agents with one worker each train on this machine, with default settings. First a worker is killed, then an agent and its worker,
then the agent of rank 0 and its worker. With c10d, that agent also serves the rendezvous, and workers have a store of their own: in the
one that agents share by default, torch 2.13.0 keeps the addresses of killed workers, and new ones fail when they connect to them.
"""

import argparse
import math
import os
import signal
import statistics
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv._runtime.clock import SystemClock
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.torchrun import TORCHRUN, Torchrun, TorchrunJob, rendezvous_flags

AGENTS = 3
LIMIT_S = 180.0
POLL_S = 0.02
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


def events(agent: Torchrun, kind: str) -> list[Event]:
    """The output of an agent's workers, in order."""
    lines = agent.said(rf"(?m)^{kind} (\S+) rank (\d+) pid (\d+)$")
    return [Event(float(at), int(rank), int(pid)) for at, rank, pid in lines]


def wait_for_step(agents: Sequence[Torchrun], after: float) -> Pause | None:
    """Waits until the workers of these agents train in a new world. None: an agent has ended instead. Infinite: it exceeds the limit."""
    while True:
        trained = [event.at for agent in agents for event in events(agent, "trained")[-1:] if event.at > after]
        if len(trained) == len(agents):
            started = max(events(agent, "started")[-1].at for agent in agents)
            return Pause(started - after, max(trained) - after)
        if any(agent.ended_within(POLL_S) for agent in agents):
            return None
        if CLOCK.now() > after + LIMIT_S:
            return Pause(math.inf, math.inf)


def pauses(agents: Sequence[Torchrun]) -> list[Pause | None]:
    """Kills a worker, an agent with its worker, and the agent of rank 0 with its worker, unless the job does not recover before."""
    if wait_for_step(agents, CLOCK.now()) is None:
        raise RuntimeError(agents[0].log_tail())
    found: list[Pause | None] = []
    left = sorted(agents, key=lambda agent: events(agent, "started")[-1].rank)
    kill_worker = partial(os.kill, events(left[-1], "started")[-1].pid, signal.SIGKILL)
    for kill, survivors in ((kill_worker, left), (left[-1].kill, left[:-1]), (left[0].kill, left[1:-1])):
        if not found or (found[-1] is not None and found[-1].trained < LIMIT_S):
            killed_at = CLOCK.now()
            kill()
            found.append(wait_for_step(survivors, killed_at))
        else:
            found.append(found[-1])
    return found


@contextmanager
def job(target: str, folder: Path) -> Iterator[list[Torchrun]]:
    """Starts the agents, and for raftkv a cluster of three nodes."""
    with ExitStack() as stack:
        torchrun = [*TORCHRUN, f"--nnodes=1:{AGENTS}", "--max-restarts=10", "--local-addr=127.0.0.1"]
        environment = dict(os.environ)
        if target == "c10d":
            torchrun += rendezvous_flags("bench", f"127.0.0.1:{stack.enter_context(Ports()).take()}", "c10d")
            environment["TORCH_DISABLE_SHARE_RDZV_TCP_STORE"] = "1"
        else:
            cluster = stack.enter_context(RaftkvCluster(folder / "cluster", size=3))
            torchrun += rendezvous_flags("bench", ",".join(cluster.endpoints))
        agents = stack.enter_context(TorchrunJob(folder, torchrun, [WORKER], environment))
        for number in range(AGENTS):
            agents.add(conf={"c10d": f"is_host={int(not number)}", "preloaded": "preload=torch;torch._dynamo"}.get(target, ""))
        yield [*agents.agents.values()]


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
    """Prints a table, and with --write inserts it into benchmarks/results/training.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--times", type=int, default=1, help="number of jobs for the median")
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=list(TARGETS))
    parser.add_argument("--write", action="store_true", help="insert the table into benchmarks/results/training.md")
    options = parser.parse_args()
    heading = "Seconds from `kill -9` until the new workers have started, and until they have trained their first step"
    lines = [
        f"{heading}; {'a single run' if options.times == 1 else f'the median of {options.times}'}; {os.cpu_count()} CPUs.",
        "",
        f"| killed | {' | '.join(f'{TARGETS[target]}: started | first step' for target in options.targets)} |",
        f"|---|{'---|---|' * len(options.targets)}",
    ]
    columns = [measure(target, options.times) for target in options.targets]
    for row, name in enumerate(("a worker", "an agent and its worker", "the agent of rank 0 and its worker")):
        lines.append(f"| {name} | {' | '.join(' | '.join(column[row]) for column in columns)} |")
    print("\n".join(lines))
    if options.write:
        write_section(TRAINING_RESULTS, "kills", "\n".join(lines))


if __name__ == "__main__":
    main()
