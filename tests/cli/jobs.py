"""A cluster and a job of two nodes, for the commands of `raftkv job`."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import BlockingClient, BlockingParticipant
from raftkv.pb.rendezvous import JobSettings
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

SETTINGS = JobSettings(min_nodes=2, max_nodes=2, last_call_ms=100)
Pair = tuple[BlockingParticipant, BlockingParticipant]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("jobs")) as cluster:
        yield cluster


@pytest.fixture
def pair(cluster: ServerCluster) -> Iterator[Pair]:
    """The nodes a and b of the job mnist, in its first world; the job is gone afterwards."""
    with BlockingClient(cluster.endpoints, timeout=30.0) as client:
        job = client.rendezvous("mnist")
        a, b = (job.participant(name, SETTINGS, address=f"{name}:1") for name in ("a", "b"))
        with a, b, ThreadPoolExecutor() as threads:
            list(threads.map(lambda node: node.next_round(timeout=20), (a, b)))
            yield a, b
            job.close()
        job.remove()


def raftkv(cluster: ServerCluster, *arguments: str) -> tuple[int, str]:
    done = run_raftkv(f"--endpoints={cluster.endpoints[0]}", *arguments)
    return done.returncode, (done.stdout + done.stderr).decode()
