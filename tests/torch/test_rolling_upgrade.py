"""A job under the torchrun of the last release, and one of this version, train while their cluster is upgraded from that release."""

from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rpc
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from tests.surface.conftest import last_release  # noqa: F401  # a fixture
from tests.surface.releases import ROOT, environment_of, process_of, wait_for_job_rules
from tests.torch.agents import Agent, agents, wait_until

PROGRAM = Path(__file__).parent / "programs/until_notice.py"


def torchrun(job, tree, cluster, folder):
    arguments = ["--nproc-per-node", "2", "--rdzv-backend", "raftkv", "--rdzv-endpoint", ",".join(cluster.endpoints)]
    arguments += ["--rdzv-id", job, "--rdzv-conf", "ttl=30,disconnect_grace=30,hang_timeout=30,restart_hung=true", str(PROGRAM)]
    return Agent(job, arguments, folder=folder, environment=environment_of(tree))


def wait_for_checkpoints(job, agent):
    before = len(job.checkpoints()) and job.latest().step
    wait_until(lambda: job.status().step > before + 10, agent)


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
def test_jobs_of_both_versions_keep_their_processes_and_checkpoints(last_release, tmp_path):  # noqa: F811
    cluster, trees = RaftkvCluster(tmp_path, size=3), {"old": last_release, "new": ROOT}
    upgraded = {node: node.process for node in cluster.nodes}
    for node in cluster.nodes:
        node.process = process_of(last_release, cluster, node)
    with cluster, BlockingClient(cluster.endpoints, timeout=60) as client:
        wait_for_job_rules(cluster)
        jobs = {client.rendezvous(name): torchrun(name, tree, cluster, tmp_path) for name, tree in trees.items()}
        with agents(*jobs.values()):
            for node in cluster.nodes:
                for job, agent in jobs.items():
                    wait_for_checkpoints(job, agent)
                assert node.process.terminate() == 0
                node.process = upgraded[node]
                node.start()
                cluster.wait_ready()
            for job, agent in jobs.items():
                wait_for_checkpoints(job, agent)
                assert job.steps().workers == 2
                job.preempt()
                assert agent.wait() == {"old": 0, "new": 75}[job.job]
                last, *earlier = job.checkpoints(shards=True)
                assert agent.said(r"begins with (\S+)") == [str(trees[job.job] / "raftkv/__init__.py")] * 2
                assert agent.said(r"stopped after (\d+)") == [str(last.step)] * 2
                assert [each.step for each in earlier] == list(range(10, last.step, 10))[::-1][:99]
                assert {(each.round, len(each.shards)) for each in (last, *earlier)} == {(1, 2)}
        revision = min(node.caller.call(rpc.RangeRequest(key=b"a")).header.revision for node in cluster.nodes)
        assert len({node.caller.call(rpc.HashKVRequest(revision=revision)).hash for node in cluster.nodes}) == 1
