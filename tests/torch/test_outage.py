"""A job of torchrun keeps its processes and loses no step while raftkv is away, and can still stop and save."""

import signal
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.campaigns import campaign
from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import CLOCK, Agent, agents, wait_until

PROGRAM = Path(__file__).parent / "programs" / "outlasting.py"
LIMITS = "ttl=4,store_ttl=4,hang_timeout=4,restart_hung=true,keep_checkpoints=1000"


@pytest.fixture
def cluster(tmp_path):
    with RaftkvCluster(tmp_path / "cluster", size=3) as cluster:
        yield cluster


def start(cluster, folder):
    arguments = [
        "--nnodes",
        "2",
        "--rdzv-backend",
        "raftkv",
        "--rdzv-endpoint",
        ",".join(cluster.endpoints),
        "--rdzv-id",
        "job",
    ]
    return [
        Agent(name, [*arguments, "--rdzv-conf", f"node={name},{LIMITS}", str(PROGRAM)], folder=folder, environment={})
        for name in "ab"
    ]


def train_for(seconds, agent):
    """Fails if the steps stand still."""
    end = CLOCK.now() + seconds
    while CLOCK.now() < end:
        goal = len(agent.said(r"step \d+")) + 10
        wait_until(lambda goal=goal: agent.said(rf"step {goal}\."), agent)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("down", "seconds"), campaign([(2, 5)], [(2, 12), (3, 300)]))
def test_a_job_keeps_its_processes_steps_checkpoints_and_store_through_an_outage(cluster, tmp_path, down, seconds):
    made = start(cluster, tmp_path)
    with agents(*made), BlockingClient(cluster.endpoints, timeout=30) as client:
        job = client.rendezvous("job")
        wait_until(lambda: made[0].said("saved 10"), made[0])
        for member in cluster.nodes[:down]:
            member.kill()
        train_for(seconds, made[0])
        for member in cluster.nodes[:down]:
            member.start()
        cluster.wait_ready()
        train_for(6, made[0])  # longer than a lease that is not renewed, and than the limit of hangs
        (tmp_path / "finish").touch()
        assert [each.wait() for each in made] == [0, 0]
        status = job.status()
        assert (status.outcome, status.round, status.restarts) == (pb.SUCCEEDED, 1, 0)
        for each in made:
            steps = [int(step) for step in each.said(r"step (\d+)\.")]
            assert steps == list(range(1, len(steps) + 1))
            assert each.said(r"pid (\d+) begins") == each.said(r"the store has pid (\d+)")
        assert [saved.step for saved in job.checkpoints()] == steps[9::10][::-1]


@pytest.mark.exhaustive  # test_signals.py and tests/server/state/jobs/test_outages.py have its short forms
def test_sigterm_during_an_outage_stops_all_workers_after_one_step_and_is_no_success(cluster, tmp_path):
    a, b = made = start(cluster, tmp_path)
    with agents(*made), BlockingClient(cluster.endpoints, timeout=30) as client:
        job = client.rendezvous("job")
        wait_until(lambda: a.said("saved 10") and job.status().stoppable, a)
        for member in cluster.nodes[:2]:
            member.kill()
        a.process.send_signal(signal.SIGTERM)
        wait_until(lambda: a.said("stopped after") and b.said("stopped after"), b)
        (last,) = {step for each in made for step in each.said(r"stopped after (\d+)\.")}
        assert all(each.said(rf"saved {last}\.") for each in made)
        for member in cluster.nodes[:2]:
            member.start()
        a.wait()
        wait_until(lambda: job.status().phase != pb.FORMED, b)
        assert job.status().phase == pb.GATHERING
