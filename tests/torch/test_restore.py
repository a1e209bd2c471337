"""A training through a restore of the cluster goes on, and keeps all of its progress."""

from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.cli.commands import raftkv, restore
from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import Agent, agents, wait_until

PROGRAM = Path(__file__).parent / "programs" / "resumed_across_releases.py"


@pytest.fixture
def cluster(tmp_path):
    with RaftkvCluster(tmp_path / "cluster") as cluster:
        yield cluster


def launch(name, cluster, folder, *, step_s):
    options = ["--nnodes=1", "--max-restarts=1", "--rdzv-backend=raftkv", f"--rdzv-endpoint={cluster.endpoints[0]}"]
    program = [str(PROGRAM), str(folder / "saved"), "1000", str(step_s)]
    return Agent(name, [*options, "--rdzv-id=job", *program], folder=folder, environment={})


def test_a_restore_restarts_the_workers_and_counts_as_no_failure(cluster, tmp_path):
    agent = launch("a", cluster, tmp_path, step_s=1)
    with agents(agent), BlockingClient(cluster.endpoints, timeout=30) as client:
        wait_until(lambda: agent.said("step 1 has"), agent)
        raftkv(cluster.nodes, "snapshot", "save", tmp_path / "backup")
        restore(cluster, tmp_path / "backup")
        wait_until(lambda: len(agent.said("begins with")) == 2, agent)
        status = client.rendezvous("job").status()
        assert (status.phase, status.round, status.restarts) == (pb.FORMED, 2, 0)


def test_a_training_resumes_from_a_checkpoint_that_the_backup_lacks(cluster, tmp_path):
    first = launch("a", cluster, tmp_path, step_s=0.1)
    with agents(first), BlockingClient(cluster.endpoints, timeout=30) as client:
        job = client.rendezvous("job")
        wait_until(lambda: first.said("step 1 has") and job.latest(), first)
        raftkv(cluster.nodes, "snapshot", "save", tmp_path / "backup")
        later = job.latest().step + 30  # the loop has then deleted all checkpoints of the backup
        wait_until(lambda: job.latest().step >= later, first)
        restore(cluster, tmp_path / "backup")
        wait_until(lambda: first.said("resuming after step"), first)
        assert int(first.said(r"resuming after step (\d+)")[0]) >= later
