"""Jobs of stock torchrun that train surviving.py. Agents and workers are forked from one process that has imported torch."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from raftkv.preloaded.proxies import worker_behind
from raftkv.preloaded.server import PreloadedServer
from raftkv_chaos.rigs.torchrun import PRELOADED, rendezvous_flags
from tests.torch.agents import AgentsOfJob, wait_until

PROGRAM = str(Path(__file__).parent / "programs" / "surviving.py")
MODULES = [
    "torch._dynamo",
    "torch.distributed.launcher",
    "raftkv.torch._launch.handler",
    "raftkv.torch.checkpoint",
    "raftkv.torch.worlds",
]
TORCHRUN = [*PRELOADED, "-m", "torch.distributed.run"]
LINE = r"round (\d+) rank (\d+) of (\d+) pid (\d+) from (\d+) step (\d+) threads (\d+) files (\d+) wrappers (\d+)\."


@contextmanager
def preloaded(cache):
    """Yields the environment of processes that are to be forked."""
    with ExitStack() as stack:
        # The imports read these. readline sets the last two past `os.environ`.
        environment = {"OMP_NUM_THREADS": "1", "PYTHONUNBUFFERED": "1", "COLUMNS": "80", "LINES": "24"}
        environment["TORCHINDUCTOR_CACHE_DIR"] = str(cache)  # otherwise they set it, and a forked agent passes that on
        with patch.dict(os.environ, environment):
            stack.enter_context(closing(PreloadedServer(MODULES)))
            environment = dict(os.environ)  # also PYTEST_CURRENT_TEST, which torch reads
            subprocess.run([sys.executable, *PRELOADED, os.devnull], check=True)  # waits for the imports
        yield environment


class Step(NamedTuple):
    """A line of a worker."""

    round: int
    rank: int
    world_size: int
    pid: int
    first: int
    step: int
    threads: int
    files: int
    wrappers: int


class Job(AgentsOfJob):
    def __init__(self, client, endpoints, environment, folder, *, mode, options, conf="", steps=""):
        self.rendezvous = client.rendezvous(f"{folder.parent.name}-{folder.name}")
        torchrun = [*TORCHRUN, *options, *rendezvous_flags(self.rendezvous.job, endpoints)]
        program = [*PRELOADED, PROGRAM, str(folder), mode, *filter(None, [str(steps)])]
        super().__init__(folder, torchrun, program, environment, f"last_call_timeout=1,{conf}".rstrip(","))

    def start(self, number=1):
        for _ in range(number):
            node = f"n{len(self.agents)}"
            self.add(node, f"node={node}")

    def steps(self):
        return [Step(*map(int, line)) for line in self.said(LINE)]

    def wait_until(self, reached):
        wait_until(reached, self.running()[-1])

    def world(self, after=0):
        """Waits until a round after this one has trained three steps, and returns its workers' third lines by rank."""
        found = {}

        def has_trained():
            assert not self.said("starts without preloaded modules.*")
            steps = self.steps()
            latest = max((each.round for each in steps), default=0)
            found.clear()
            found.update({each.rank: each for each in steps if each.round == latest > after and each.step == each.first + 3})
            return found and len(found) == found[min(found)].world_size

        self.wait_until(has_trained)
        return [found[rank] for rank in sorted(found)]

    def node_of(self, worker):
        return next(node for node, agent in self.agents.items() if agent.said(f"pid {worker.pid} "))

    def agent_pid(self, worker):
        with patch.dict(os.environ, self.environment):
            return worker_behind(self.agents[self.node_of(worker)].process.pid)

    def order(self, moment, rank, fault="kill"):
        (self.folder / "order").write_text(fault)
        (self.folder / "order").rename(self.folder / f"{moment}-{rank}")

    def signal(self, node, number=signal.SIGKILL):
        """A killed agent takes its workers with it."""
        self.agents[node].process.send_signal(number)

    def finish(self):
        """Returns the weights and the number of steps, on which all workers must agree."""
        (self.folder / "finish").touch()
        for agent in self.running():
            agent.wait()
        ((weights, steps),) = set(self.said(r"weights (\w+) after (\d+)\."))
        return weights, int(steps)

    def repeated(self):
        """For each round after the first that has trained: how many finished steps it has trained again."""
        steps = self.steps()
        firsts = sorted({(each.round, each.first) for each in steps})
        return [max(each.step for each in steps if each.round < number) - first for number, first in firsts[1:]]
