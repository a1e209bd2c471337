"""Three raftkv nodes for the examples of a module; tests may kill the leader."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.cli.interactive_process import Conversation
from tests.harness.raftkv import RaftkvCluster

EXAMPLES = Path(__file__).parents[3] / "examples"
LONG_S = 30
Start = Callable[..., Conversation]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("cluster"), size=3) as cluster, pytest.MonkeyPatch.context() as environment:
        environment.setenv("RAFTKV_ENDPOINTS", ",".join(cluster.endpoints))
        environment.delenv("PYTHONUNBUFFERED", raising=False)  # else the lines of two processes mix
        yield cluster


@pytest.fixture
def client(cluster: ServerCluster) -> Iterator[BlockingClient]:
    with BlockingClient(cluster.endpoints, timeout=LONG_S) as client:
        yield client


@pytest.fixture
def kill_leader(cluster: ServerCluster) -> Iterator[Callable[[], None]]:
    """Kills the leader of the cluster; it starts again when the test ends."""
    killed = []

    def kill() -> None:
        cluster.wait_ready()
        leader = cluster.leader()
        leader.kill()
        killed.append(leader)

    yield kill
    for node in killed:
        node.start()


@pytest.fixture
def start(cluster: ServerCluster) -> Iterator[Start]:
    """Starts an example with the command in its first line; it ends with the test."""
    started: list[Conversation] = []

    def start(example: str, *arguments: str) -> Conversation:
        program = example if example == "-c" else str(EXAMPLES / example)
        started.append(Conversation([sys.executable, "-W", "error", program, *arguments]))
        return started[-1]

    yield start
    for conversation in started:
        conversation.__exit__(None, None, None)
