"""An agent of the last release and one of this version in one job."""

from contextlib import ExitStack

import pytest

from raftkv.client import BlockingClient
from raftkv.pb.rendezvous import End
from raftkv.training.round_end.compat import end_of
from tests.harness.raftkv import RaftkvCluster
from tests.surface.releases import ROOT, environment_of, process_of
from tests.torch.agents import Agent, agents, wait_until

WORK = 'mkdir failed 2>/dev/null && exit 3; echo "rank $RANK/$WORLD_SIZE after $RAFTKV_RESTARTS."'


@pytest.mark.torch
@pytest.mark.timeout(300)
@pytest.mark.parametrize("names", ["ab", pytest.param("ba", marks=pytest.mark.exhaustive)])
def test_they_exchange_their_ranks_restart_and_succeed(last_release, names, raftkv_node, tmp_path):
    def start(node, tree, workers):
        arguments = [
            "--nnodes=2",
            f"--nproc-per-node={workers}",
            "--max-restarts=1",
            "--rdzv-backend=raftkv",
            "--rdzv-id=mixed",
        ]
        arguments += [f"--rdzv-endpoint={raftkv_node.nodes[0].endpoint}", f"--rdzv-conf=node={node}"]
        return Agent(node, [*arguments, "--no-python", "sh", "-c", WORK], folder=tmp_path, environment=environment_of(tree))

    both = start(names[0], last_release, 1), start(names[1], ROOT, 2)
    with agents(*both):
        assert [each.wait() for each in both] == [0, 0]
        assert sorted(rank for each in both for rank in each.said(r"rank (\S+) after 1\.")) == ["0/3", "1/3", "2/3"]


FAULTS = """import os, signal, time, torch.distributed as dist
from datetime import timedelta
number, rank = int(os.environ["RAFTKV_RESTARTS"]), int(os.environ["RANK"])
if number == 0 and rank:
    raise OSError("no file")
if number == 1:
    dist.init_process_group("gloo")
    dist.barrier()
    group = dist.new_group(timeout=timedelta(seconds=4))
    rank or dist.barrier(group)
print("waits after", number)
while not os.path.exists("end"):
    time.sleep(0.05)
"""


@pytest.mark.torch
@pytest.mark.exhaustive
@pytest.mark.timeout(600)
@pytest.mark.parametrize("old", ["member", "a b", "a", "member b"])
def test_they_pass_a_crash_a_hang_a_death_and_a_notice(last_release, old, tmp_path):
    """`old`: the processes of the last release."""
    (tmp_path / "faults.py").write_text(FAULTS)
    cluster = RaftkvCluster(tmp_path / "cluster", size=1)
    (member,) = cluster.nodes
    if "member" in old.split():
        member.process = process_of(last_release, cluster, member)

    def start(node, *, is_new=False):
        arguments = ["--nnodes=2", "--max-restarts=3", "--rdzv-backend=raftkv", "--rdzv-id=mixed"]
        arguments += [f"--rdzv-endpoint={member.endpoint}", f"--rdzv-conf=node={node},requeue_exit_code=75", "faults.py"]
        tree = last_release if node in old.split() and not is_new else ROOT
        agent = Agent(node, arguments, folder=tmp_path, environment=environment_of(tree))
        stack.enter_context(agents(agent))
        return agent

    with cluster, BlockingClient(member.endpoint) as client, ExitStack() as stack:
        first, second = start("a"), start("b")
        for number in (1, 2):
            wait_until(lambda number=number: second.said(f"waits after {number}"), second)
        second.kill()
        second = start("b")
        wait_until(lambda: second.said("waits after 3"), second)
        second.process.terminate()
        assert second.wait() == 75
        (tmp_path / "end").touch()
        assert (start("c").wait(), first.wait()) == (0, 0)
        assert first.said("OSError: no file")
        assert first.said("1 rank waited in a collective.* rank 1 on")  # for 0.9 on torch 2.16, only a suspect
        ends = [end_of(each) for each in client.rendezvous("mixed").history().rounds]
        assert [each.kind for each in ends] == [End.WORKER_FAILED, End.WORKER_FAILED, End.DIED, End.LEFT, End.SUCCEEDED]
        assert [start(node, is_new=True).wait() for node in "ab"] == [1, 1]  # neither has run anything
