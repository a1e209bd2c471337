"""A training continues through a restore of the cluster, from a checkpoint that is newer than the backup."""

from pathlib import Path

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.cli.commands import raftkv, restore
from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import Agent, agents, wait_until

PROGRAM = Path(__file__).parent / "programs" / "resumed_across_releases.py"
STEPS = 200


def test_a_restore_counts_as_no_failure_and_costs_no_checkpoint(tmp_path):
    with RaftkvCluster(tmp_path / "cluster") as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        options = ["--nnodes=1", "--max-restarts=0", "--rdzv-backend=raftkv", f"--rdzv-endpoint={cluster.endpoints[0]}"]
        program = [str(PROGRAM), str(tmp_path / "saved"), str(STEPS), "0.05"]
        agent = Agent("a", [*options, "--rdzv-id=job", *program], folder=tmp_path, environment={})
        job = client.rendezvous("job")
        with agents(agent):
            wait_until(lambda: agent.said("step 1 has") and job.latest(), agent)
            raftkv(cluster.nodes, "snapshot", "save", tmp_path / "backup")
            later = job.latest().step + 30  # the loop has then deleted all checkpoints of the backup
            wait_until(lambda: job.latest().step >= later, agent)
            restore(cluster, tmp_path / "backup")
            assert agent.wait() == 0
        (resumed,) = agent.said(r"resuming after step (\d+)")
        assert int(resumed) >= later
        assert (job.status().outcome, job.status().restarts) == (pb.SUCCEEDED, 0)
