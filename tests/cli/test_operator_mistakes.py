"""Commands on clusters in trouble: they name the cause, and their advice repairs it."""

import json
import os
import resource
import shutil
from math import inf

import pytest

from raftkv.client import Client
from raftkv.pb import rpc
from raftkv_cli.commands.doctor import diagnose
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.scrape import Scrape
from raftkv_cli.root import invoke
from tests.cli.commands import follow_advice, raftkv, restart
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster


@pytest.mark.slow
def test_a_member_that_was_restored_alone_is_found_and_replaced(start_cluster, tmp_path):
    cluster = start_cluster(RaftkvCluster, size=3)
    lost, second, _ = nodes = cluster.nodes
    raftkv(nodes, "snapshot", "save", tmp_path / "s")
    lost.kill()
    shutil.rmtree(lost.data)
    assert "new cluster of one" in raftkv([], "snapshot", "restore", tmp_path / "s", "--data-dir", lost.data)
    restart(lost, "--initial-cluster=")
    cluster.wait_ready()
    printed = raftkv(nodes, "endpoint", "health", code=1)
    assert (printed.count("is healthy"), printed.count("belongs to another cluster")) == (2, 1)
    for given in ([lost, second], [second]):
        findings = json.loads(raftkv(given, "doctor", "-w", "json", code=1))
        assert [(one["check"], one["subject"]) for one in findings if one["severity"] == "critical"] == [
            ("other-cluster", lost.name)
        ]
    lost.kill()
    shutil.rmtree(lost.data)
    everyone = "--initial-cluster=" + ",".join(f"{one.name}={one.peer_url}" for one in nodes)
    as_one_of_three = (everyone, "--name", lost.name, "--initial-advertise-peer-urls", lost.peer_url)
    raftkv([], "snapshot", "restore", tmp_path / "s", "--data-dir", lost.data, *as_one_of_three)
    restart(lost, everyone)
    cluster.wait_until(
        lambda: "belongs to another cluster" in raftkv(nodes, "endpoint", "health", "--command-timeout=1s", code=1)
    )
    lost.kill()
    shutil.rmtree(lost.data)
    restart(lost, "--initial-cluster-state=auto")
    cluster.wait_ready()
    raftkv(nodes, "endpoint", "health")


@pytest.mark.slow
def test_a_dead_member_is_skipped_and_its_replacement_with_the_client_port_is_corrected(start_cluster):
    cluster = start_cluster(RaftkvCluster, size=3)
    leader = cluster.leader()
    dead, follower = (node for node in cluster.nodes if node is not leader)
    dead_id, follower_id = (f"{node.status(timeout_s=20).header.member_id:x}" for node in (dead, follower))
    dead.kill()
    assert f"to {follower_id}" in raftkv([dead, follower, leader], "move-leader", follower_id)
    raftkv([follower], "member", "remove", dead_id)
    raftkv([follower], "member", "add", dead.name, "--peer-urls", dead.client_url)
    shutil.rmtree(dead.data)
    serve = dead.process.command[dead.process.command.index("serve") :]
    for state in ("new", "existing", "auto"):
        error = raftkv([], *serve, f"--initial-cluster-state={state}", code=2)
        assert f"was added at {dead.client_url}" in error
    follow_advice([], error)
    restart(dead, "--initial-cluster-state=existing")
    cluster.wait_ready()
    assert len(dead.caller.ask(rpc.MemberListRequest()).members) == 3


def test_maintenance_has_no_time_limit_unless_one_is_given(raftkv_node, monkeypatch):
    timeouts, call = [], Client.call

    def recorded(*arguments, **options):
        timeouts.append(options.get("timeout"))
        return call(*arguments, **options)

    monkeypatch.setattr(Client, "call", recorded)
    monkeypatch.delenv("RAFTKV_COMMAND_TIMEOUT")
    for command in ("defrag", "endpoint hashkv", "compact 1 --physical", "defrag --command-timeout 1m"):
        assert invoke(["--endpoints", raftkv_node.endpoints[0], *command.split()]) == 0
    assert [timeout for timeout in timeouts if timeout] == [inf, inf, inf, 60]


def test_a_defragmentation_that_cannot_write_fails(raftkv_node):
    (node,) = raftkv_node.nodes
    node.caller.ask(rpc.PutRequest(key=b"m", value=os.urandom(1 << 20)))
    raftkv([node], "defrag")
    for key in (b"a", b"z"):  # a small file that must be merged with the large one
        node.caller.ask(rpc.PutRequest(key=key))
    resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (1 << 19, 1 << 19))
    assert "cannot compact" in raftkv([node], "defrag", code=1)


def test_a_member_that_rejects_the_user_is_not_reported_as_dead(start_cluster):
    nodes = start_cluster(RaftkvCluster, options={"bcrypt-cost": 4}).nodes
    raftkv(nodes, "user", "add", "root:secret")
    raftkv(nodes, "auth", "enable")
    for user in ((), ("--user", "root:wrong")):
        (finding,) = json.loads(raftkv(nodes, *user, "doctor", "-w", "json", code=1))
        assert (finding["check"], "--user" in finding["advice"]) == ("unread", True)
    assert "user name is empty" in run_raftkv("--endpoints", nodes[0].endpoint, "top", "--interval=1ms").stdout.decode()


@pytest.mark.slow
def test_a_member_replaces_itself_with_the_user_of_an_environment_file_from_windows(start_cluster, monkeypatch):
    cluster = start_cluster(RaftkvCluster, size=3, options={"bcrypt-cost": 4})
    lost, *others = cluster.nodes
    raftkv(others, "user", "add", "root:secret")
    raftkv(others, "auth", "enable")
    lost.kill()
    shutil.rmtree(lost.data)
    monkeypatch.setenv("RAFTKV_USER", '"root"\r')
    monkeypatch.setenv("RAFTKV_PASSWORD", "secret\r")
    restart(lost, "--initial-cluster-state=auto")
    cluster.wait_until(lambda: "adding this node to the cluster" in lost.log.read_text(), "the node replaces its member")


def test_a_backup_deletes_the_old_snapshots_that_it_can(raftkv_node, tmp_path):
    older, newer = (tmp_path / f"raftkv-2020010{day}T000000Z.snapshot" for day in (1, 2))
    older.touch()
    newer.mkdir()
    assert f"cannot delete {newer}" in raftkv(raftkv_node.nodes, "snapshot", "backup", tmp_path, "--keep=1", code=1)
    assert not older.exists()


def test_doctor_warns_before_the_limit_of_jobs():
    status = rpc.StatusResponse(leader=1, header=rpc.ResponseHeader(member_id=1))
    for kept, expected in ((79, []), (80, ["many-jobs"])):
        leader = MemberFacts(name="a", status=status, metrics=Scrape.parse(f"raftkv_jobs_kept {kept}\nraftkv_jobs_limit 100"))
        assert [finding.check for finding in diagnose(ClusterFacts(members=[leader]))] == expected


def test_doctor_does_not_promise_that_defrag_frees_the_raft_log():
    status = rpc.StatusResponse(leader=1, dbSize=150 << 20, dbSizeInUse=150 << 20)
    member = MemberFacts(name="a", status=status, metrics=Scrape.parse(f"raftkv_data_dir_bytes {500 << 20}"))
    (finding,) = diagnose(ClusterFacts(members=[member]))
    assert "--snapshot-count" in finding.advice


def test_raw_returns_the_bytes_that_were_put(raftkv_node):
    value = bytes(range(256)) + b"\r\n"
    raftkv(raftkv_node.nodes, "put", "f", text=value)
    assert run_raftkv("--endpoints", raftkv_node.endpoints[0], "get", "f", "--raw").stdout == value
    assert raftkv(raftkv_node.nodes, "get", "g", "--raw", code=1) == "Error: key not found\n"
