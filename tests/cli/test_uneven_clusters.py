"""The commands for whole clusters, the scripts and the steps of the runbooks, with a learner and with a member down."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.cli.commands import add_learner, raftkv
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

DEPLOY = Path(__file__).parents[2] / "deploy"
FOR_EACH_MEMBER = ("status", "endpoint status", "endpoint health", "endpoint hashkv", "defrag")
SHORT = ("--dial-timeout=3s", "--command-timeout=3s")


def id_of(node):
    return f"{node.status().header.member_id:x}"


def run_script(name, nodes, path, *arguments, **variables):
    environment = os.environ | {"PATH": path, "RAFTKV_ENDPOINTS": ",".join(node.endpoint for node in nodes)} | variables
    return subprocess.run([DEPLOY / name, *arguments], env=environment, capture_output=True, text=True, check=False)


def follow_runbooks(nodes, path, folder):
    """The steps that must succeed while there is a quorum."""
    revision = json.loads(raftkv(nodes, "put", "k", "v", "-w", "json"))["header"]["revision"]
    for step in (f"compact {revision} --physical", "alarm list", "alarm disarm", "member list", "locks"):
        raftkv(nodes, *step.split())
    raftkv(nodes[-1:], "snapshot", "save", str(folder / "saved"))
    raftkv([], "snapshot", "status", str(folder / "saved"))
    assert run_script("backup/raftkv-backup", nodes, path, folder).returncode == 0


@pytest.mark.sampled(2)
@pytest.mark.timeout(300)
@pytest.mark.parametrize("voters", [1, 3])
def test_a_learner_is_an_ordinary_member(voters, start_cluster, shell_path, tmp_path):
    cluster = start_cluster(RaftkvCluster, size=voters)
    learner = add_learner(cluster)
    nodes = cluster.nodes[::-1]  # so that each command tries the learner first
    for command in FOR_EACH_MEMBER:
        printed = raftkv(nodes, *command.split(), "--cluster")
        assert all(node.client_url in printed for node in nodes), printed
    assert "it is a learner" in raftkv(nodes, "doctor", code=None)
    assert "learner" in raftkv(nodes, "top", "--once", "--interval=100ms")
    follow_runbooks(nodes, shell_path, tmp_path)
    rolled = run_script("rolling/rolling-restart", nodes, shell_path, "true")
    assert (rolled.returncode, rolled.stdout.count("restarting ")) == (0, len(nodes))
    raftkv(nodes, "member", "promote", id_of(learner), "--wait")


@pytest.mark.exhaustive
def test_a_learner_without_a_leader_is_unhealthy(start_cluster):
    cluster = start_cluster(RaftkvCluster, size=2)
    learner = add_learner(cluster)
    leader = cluster.leader()
    leader.kill()
    others = [node for node in cluster.nodes if node is not leader]
    assert f"{learner.client_url} is unhealthy" in raftkv(others, *SHORT, "endpoint", "health", "--cluster", code=1)


@pytest.mark.exhaustive
@pytest.mark.timeout(300)
def test_a_member_that_is_down_is_named_and_can_be_replaced_by_a_learner(start_cluster, shell_path, tmp_path):
    cluster = start_cluster(RaftkvCluster, size=3)
    nodes = cluster.nodes
    down_id = id_of(nodes[0])
    nodes[0].kill()
    cluster.leader()
    for command in FOR_EACH_MEMBER:
        printed = raftkv(nodes, SHORT[0], *command.split(), "--cluster", code=1)
        failures = "".join(line for line in printed.splitlines() if "failed" in line.lower())
        assert [node.client_url in failures for node in nodes] == [True, False, False], printed
        assert all(node.client_url in printed for node in nodes), printed
    assert "does not respond" in raftkv(nodes, *SHORT, "doctor", code=None)
    assert "2/3 members" in raftkv(nodes, *SHORT, "top", "--once")
    follow_runbooks(nodes, shell_path, tmp_path)
    rolled = run_script("rolling/rolling-restart", nodes, shell_path, "true", PATIENCE="2", RAFTKV_DIAL_TIMEOUT="3s")
    assert (rolled.returncode, rolled.stdout) == (1, "")
    learner = add_learner(cluster)
    raftkv(nodes, "member", "remove", down_id)
    raftkv(nodes, "member", "promote", id_of(learner), "--wait")
    raftkv(nodes, "endpoint", "health", "--cluster")
