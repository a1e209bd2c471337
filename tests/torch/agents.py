"""torchrun as processes, and what they print."""

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from raftkv._runtime.clock import SystemClock
from raftkv_chaos.rigs.server_cluster import ServerCluster
from raftkv_chaos.rigs.torchrun import Torchrun, TorchrunJob
from raftkv_chaos.rigs.torchrun import descendants as descendants  # noqa: PLC0414

EXAMPLES = Path(__file__).parents[2] / "examples"
TORCHRUN = (sys.executable, "-m", "torch.distributed.run")
CLOCK = SystemClock()
PATIENCE_S = 60.0
SHORT = {"TRAIN_STEPS": "300", "TRAIN_STEP_S": "0"}
"""For jobs that are to end."""
LONG = {"TRAIN_STEPS": "100000", "TRAIN_STEP_S": "0.05"}
"""For those that are not: leaves the machine to the processes that start meanwhile."""
DECIMAL = r"(\d+\.\d+)"
"""A worker of torchrun writes a line and its end one after the other, so that the line of another process may follow without a space."""


class Agent(Torchrun):
    """A torchrun, or the `launcher` that these arguments of Python start; `name` names its log."""

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        *,
        folder: Path,
        environment: Mapping[str, str],
        launcher: Sequence[str] = TORCHRUN[1:],
    ) -> None:
        (folder / f"{name}.log").unlink(missing_ok=True)
        environment = {**os.environ, **environment, "OMP_NUM_THREADS": "1", "PYTHONUNBUFFERED": "1"}
        super().__init__(name, [*launcher, *arguments], folder, environment, directory=folder)

    def begun(self, world_size: int) -> list[tuple[int, int]]:
        """Of the workers that began in a world of that size: rank and step, in their order."""
        found: list[tuple[str, str]] = re.findall(rf"rank (\d+) of {world_size} begins at step (\d+)", self.log.read_text())
        return [(int(rank), int(step)) for rank, step in found]

    def wait(self) -> int:
        return self.process.wait(PATIENCE_S)


class AgentsOfJob(TorchrunJob):
    """Its agents run in its folder, and their output is shown if the test fails."""

    def _launch(self, name, arguments, environment):
        agent = Agent(name, arguments, folder=self.folder, environment=environment, launcher=())
        self.enter_context(agents(agent))
        return agent


def registered(
    name: str, endpoints: str, job: str, folder: Path, *, nodes: str, workers: int = 2, environment: Mapping[str, str] = SHORT
) -> Agent:
    """An agent of examples/train_registered.py. A round that is not full waits; a node that is silent is dead after five seconds."""
    conf = f"node={name},last_call_timeout=30,ttl=5,join_timeout=60"
    arguments = ["--nnodes", nodes, "--nproc-per-node", str(workers), "--max-restarts", "3", "--rdzv-backend", "raftkv"]
    arguments += ["--rdzv-endpoint", endpoints, "--rdzv-id", job, "--rdzv-conf", conf]
    arguments += [str(EXAMPLES / "train_registered.py"), str(folder / job)]
    return Agent(f"{job}-{name}", arguments, folder=folder, environment=environment)


@contextmanager
def agents(*made: Agent) -> Iterator[None]:
    """Ends them; what they said is shown where the test fails."""
    try:
        yield
    except BaseException:
        for agent in made:
            sys.stdout.write(f"--- {agent.log.name}\n{agent.log.read_text()[-6000:]}")
        raise
    finally:
        for agent in made:
            agent.kill()


def wait_until(reached: Callable[[], object], agent: Agent) -> None:
    """Looks again and again; the agent's end would make that useless."""
    deadline = CLOCK.now() + PATIENCE_S
    while not reached():
        assert CLOCK.now() < deadline, "it takes too long"
        try:
            code = agent.process.wait(0.02)
        except subprocess.TimeoutExpired:
            continue
        assert reached(), f"it ended with {code}"


def losses(*made: Agent) -> list[str]:
    return [found for agent in made for found in agent.said(rf"loss {DECIMAL}")]


def kill_leader(cluster: ServerCluster) -> None:
    """-9; brought back, so that there is another to kill."""
    leader = cluster.leader()
    leader.kill()
    leader.start()
    cluster.wait_ready()
