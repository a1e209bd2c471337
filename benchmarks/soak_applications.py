"""The two electors and the training job of `benchmarks.soak --applications`, and their faults. Run as a program, it is an elector.

The faults spare the processes that are measured, because a restart would hide their growth.
"""

import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

from benchmarks.goodput import OPTION, WORKER
from raftkv.client import BlockingClient, BlockingLeadership, Put
from raftkv.embed.process import RAFTKV, Process
from raftkv_chaos.rigs.server_cluster import ServerCluster
from raftkv_chaos.rigs.torchrun import TORCHRUN, TorchrunJob, descendants, rendezvous_flags

ELECTION = "soak-election"
HANG_S, STEP_S, SAVE_EVERY = 60, 1, 30
PAUSE_S = 3
"""Long enough for an election, and shorter than the leases."""


class Measured(NamedTuple):
    """A long-lived process, and the directory with its files."""

    process: Process
    directory: Path


class Applications(ExitStack):
    """Runs from the start of its block to the end."""

    def __init__(self, cluster: ServerCluster, directory: Path) -> None:
        super().__init__()
        self._cluster = cluster
        self._directory = directory
        self._endpoints = ",".join(cluster.endpoints)
        torchrun = [*TORCHRUN, "--nnodes=2", "--max-restarts=10000", "--local-addr=127.0.0.1"]
        torchrun += rendezvous_flags("soak-training", self._endpoints)
        program = [WORKER, str(directory / "checkpoints"), "raftkv", *map(str, (HANG_S, STEP_S, SAVE_EVERY))]
        self._job = self.enter_context(
            TorchrunJob(directory / "logs", torchrun, program, os.environ | {"OMP_NUM_THREADS": "1"})
        )
        self._faults = cycle([("hand-over", self._hand_over), ("pause", self._pause_leader), ("kill", self._kill_worker)])
        self._step_at_last_kill = 0
        self.measured: list[Measured] = []
        self.done: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()

    def start(self) -> None:
        """Each process gets its own temporary directory."""
        for name in ("elector-1", "elector-2"):
            environment = {"TMPDIR": self._temporary(name), "RAFTKV_ENDPOINTS": self._endpoints}
            elector = Process(
                name, [sys.executable, "-m", __name__], log=self._job.folder / f"{name}.log", environment=environment
            )
            elector.start()
            self.callback(elector.end)
            self.measured.append(Measured(elector, self._directory / name))
        for name, conf in (("agent", ""), ("preloading-agent", OPTION)):
            agent = self._job.add(name, conf, TMPDIR=self._temporary(name))
            self.callback(agent.kill)
            self.measured.append(Measured(agent, self._directory / name))

    def inject_next_fault(self) -> None:
        """Blocks until the fault has ended."""
        name, inject = next(self._faults)
        if inject():
            self.done[name] += 1
        else:
            self.failed[name] += 1

    def summary(self) -> str:
        """The progress of the training, and the files that it has left."""
        checkpoints = sorted(each.name for each in (self._directory / "checkpoints").glob("*"))
        return f"The training reached step {self._step()}. Its directory has: {', '.join(checkpoints)}."

    def _temporary(self, name: str) -> str:
        (self._directory / name).mkdir()
        return str(self._directory / name)

    def _step(self) -> int:
        return max(map(int, self._job.said(r"step (\d+) at")), default=0)

    def _hand_over(self) -> bool:
        command = [*RAFTKV, "--endpoints", self._endpoints, "hand-over", ELECTION]
        return subprocess.run(command, stdout=subprocess.DEVNULL, check=False).returncode == 0

    def _pause_leader(self) -> bool:
        leader = self._cluster.leader()
        leader.pause()
        time.sleep(PAUSE_S)
        leader.resume()
        return True

    def _kill_worker(self) -> bool:
        """False if the training has not recovered from the last kill. The agents take turns."""
        agent = list(self._job.agents.values())[self.done["kill"] % 2]
        workers = set(map(int, agent.said(r"pid (\d+);"))) & set(descendants(agent.pid))
        if not workers or self._step() <= self._step_at_last_kill:
            return False
        self._step_at_last_kill = self._step()
        os.kill(workers.pop(), signal.SIGKILL)
        return True


def _lead(leadership: BlockingLeadership) -> None:
    while not leadership.ended.wait(1):
        leadership.txn(success=[Put("soak-leader", str(leadership.token))])


if __name__ == "__main__":
    with BlockingClient() as client, client.elector(ELECTION, on_started_leading=_lead, stop_timeout=10):
        signal.pause()
