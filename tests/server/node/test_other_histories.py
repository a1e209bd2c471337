"""Nodes whose flags look alike never mix the data of different clusters, and their advice works."""

import shutil

import pytest

from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import Failure
from tests.harness.raftkv import RaftkvCluster
from tests.server.node.starts import EXIT_S, keys, lose, start

REJECTED = "members have different histories and reject each other"


def form_a_second_cluster(cluster):
    """Two members start without their data, then the survivor. Returns when all of them have logged that."""
    survivor, *others = cluster.nodes
    survivor.caller.ask(rpc.PutRequest(key=b"earlier"))
    earlier = keys(survivor)
    survivor.process.terminate()
    lose(*others)
    for node in others:
        node.start()
    cluster.wait_ready(others)
    others[0].caller.ask(rpc.PutRequest(key=b"later"))
    survivor.start()
    for node in cluster.nodes:
        cluster.wait_until(lambda node=node: REJECTED in node.log.read_text(), REJECTED, watched=node, timeout_s=EXIT_S)
    others[0].caller.ask(rpc.PutRequest(key=b"later"))
    assert (keys(survivor), keys(others[0])) == (earlier, [b"later"])
    assert isinstance(survivor.caller.call(rpc.RangeRequest(key=b"later"), timeout_s=0.3), Failure)


@pytest.fixture
def cluster(tmp_path):
    with RaftkvCluster(tmp_path, size=3) as running:
        yield running


@pytest.mark.parametrize("kept", [b"earlier", b"later"])
def test_members_that_lost_their_data_together_do_not_merge_with_the_survivor(cluster, kept):
    form_a_second_cluster(cluster)
    survivor, *others = cluster.nodes
    dropped = others if kept == b"earlier" else [survivor]
    lose(*dropped)
    if kept == b"earlier":
        survivor.process.terminate()
        start(cluster, survivor, "--force-new-cluster")
        cluster.wait_ready([survivor])
    for node in dropped:
        start(cluster, node, "--initial-cluster-state=auto")
    cluster.wait_ready()
    assert [keys(node) for node in cluster.nodes] == [[kept]] * 3


@pytest.mark.exhaustive
def test_a_member_beside_older_copies_serves_no_lost_write_and_the_newest_copy_alone_keeps_it(cluster):
    *copied, third = cluster.nodes
    third.caller.ask(rpc.PutRequest(key=b"shared"))
    for node in copied:
        node.process.pause()
        shutil.copytree(node.data, f"{node.data}.copy")
        node.process.resume()
    for _ in range(30):
        third.caller.ask(rpc.PutRequest(key=b"lost"))
    third.process.terminate()
    lose(*copied)
    for node in copied:
        shutil.move(f"{node.data}.copy", node.data)
        node.start()
    cluster.wait_ready(copied)
    copied[0].caller.ask(rpc.PutRequest(key=b"new"))
    third.start()
    while third.process.running:
        assert isinstance(third.caller.call(rpc.RangeRequest(key=b"lost"), timeout_s=0.3), Failure)
    assert "has committed another entry" in third.process.log_tail()
    lose(*copied)
    start(cluster, third, "--force-new-cluster")
    cluster.wait_ready([third])
    for node in copied:
        start(cluster, node, "--initial-cluster-state=auto")
    cluster.wait_ready()
    assert [keys(node) for node in cluster.nodes] == [[b"lost", b"shared"]] * 3


def test_a_node_with_another_token_does_not_replace_a_member(cluster):
    first, _, lost = cluster.nodes
    members = first.caller.ask(rpc.MemberListRequest(linearizable=True)).members
    lose(lost)
    start(cluster, lost, "--initial-cluster-state=auto", "--initial-cluster-token=another")
    assert lost.process.wait_for_end(EXIT_S) == 2
    assert "has another token than 'another'" in lost.process.log_tail()
    assert first.caller.ask(rpc.MemberListRequest(linearizable=True)).members == members


def test_a_node_with_another_token_is_no_part_of_a_first_majority(tmp_path):
    cluster = RaftkvCluster(tmp_path, size=3)
    first, odd, third = cluster.nodes
    try:
        first.start()
        start(cluster, odd, "--initial-cluster-token=another")
        third.start()
        assert odd.process.wait_for_end(EXIT_S) == 2
        assert "has another token" in odd.process.log_tail()
        start(cluster, odd)
        cluster.wait_ready()
    finally:
        cluster.stop()


def test_a_restored_cluster_of_one_does_not_start_in_the_place_of_a_member(cluster, tmp_path):
    def raftkv(*arguments):
        process = cluster.process_type("command", [*cluster.program[:-1], *map(str, arguments)], log=tmp_path / "command")
        process.start()
        assert process.wait_for_end(EXIT_S) == 0, process.log_tail()

    first, _, lost = cluster.nodes
    first.caller.ask(rpc.PutRequest(key=b"key"))
    raftkv(f"--endpoints={first.endpoint}", "snapshot", "save", tmp_path / "backup")
    lose(lost)
    raftkv("snapshot", "restore", tmp_path / "backup", "--data-dir", lost.data)
    lost.start()
    assert lost.process.wait_for_end(EXIT_S) == 2
    assert f"remove {lost.data} and start this member with --initial-cluster-state auto" in lost.process.log_tail()
    lose(lost)
    start(cluster, lost, "--initial-cluster-state=auto")
    cluster.wait_ready()
    assert keys(lost) == [b"key"]
