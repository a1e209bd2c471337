"""With --initial-cluster-state auto, silence forms no cluster, and a restart undoes no removal."""

import pytest

from raftkv.client import BlockingClient
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster
from tests.server.node.starts import AUTO, EXIT_S, keys, lose, start, wait_for_line


@pytest.fixture
def cluster(tmp_path):
    """Its first node runs as a cluster of one, and has a key."""
    cluster = RaftkvCluster(tmp_path, size=3)
    first = cluster.nodes[0]
    try:
        start(cluster, first, AUTO, f"--initial-cluster={first.name}={first.peer_url}")
        with BlockingClient(first.endpoint, timeout=EXIT_S) as client:
            client.put("key", "")
        yield cluster
    finally:
        cluster.stop()


def test_new_majority_waits_for_the_member_that_is_down(cluster):
    first, *new = cluster.nodes
    first.process.terminate()
    for node in new:
        start(cluster, node, AUTO)
    wait_for_line(cluster, new, "one of them may have the cluster's data")
    start(cluster, first, AUTO)
    cluster.wait_ready()
    assert [keys(node) for node in cluster.nodes] == [[b"key"]] * 3


def test_empty_nodes_wait_beside_a_restored_one_until_a_majority_is_restored(cluster, tmp_path):
    def restore(node):
        lose(node)
        wanted = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise")
        flags = [each for each in cluster._command(node) if each.startswith(wanted)]
        assert run_raftkv("snapshot", "restore", backup, *flags).returncode == 0
        start(cluster, node, AUTO)

    first, *empty = cluster.nodes
    backup = str(tmp_path / "backup")
    assert run_raftkv("--endpoints", first.endpoint, "snapshot", "save", backup).returncode == 0
    restore(first)
    for node in empty:
        start(cluster, node, AUTO)
    wait_for_line(cluster, empty, "run `raftkv snapshot restore` for this member too")
    restore(empty[0])
    cluster.wait_ready()
    assert [keys(node) for node in cluster.nodes] == [[b"key"]] * 3


def test_removed_member_joins_again_only_as_another_instance(cluster):
    first, second, _ = cluster.nodes
    start(cluster, second, AUTO, "--instance-id=one")
    cluster.wait_ready([first, second])
    cluster.wait_until((second.data / "instance").exists, "the id is recorded")
    with BlockingClient(first.endpoint, timeout=EXIT_S) as client:
        client.member_remove(client.status(second.endpoint).header.member_id)
    assert second.process.wait_for_end(EXIT_S) == 1
    start(cluster, second, AUTO, "--instance-id=one")
    assert second.process.wait_for_end(EXIT_S) == 1
    start(cluster, second, AUTO, "--instance-id=two")
    cluster.wait_ready([first, second])
    assert keys(second) == [b"key"]
    assert list(second.data.parent.glob("*.removed-*/CURRENT"))
    assert second.process.terminate() == 0


def test_member_of_an_earlier_cluster_with_the_same_ids_cannot_remove_a_member(tmp_path):
    with RaftkvCluster(tmp_path, size=3) as cluster:
        first, second, third = cluster.nodes
        with BlockingClient(third.endpoint, timeout=EXIT_S) as client:
            client.member_remove(client.status(first.endpoint).header.member_id)
        third.process.terminate()
        earlier = third.data.rename(tmp_path / "earlier")
        lose(first, second)
        for node in cluster.nodes:
            node.start()
        cluster.wait_ready()
        with BlockingClient(first.endpoint, timeout=EXIT_S) as client:
            cluster.wait_until(lambda: all(each.clientURLs for each in client.members().members), "all have run")
            first.process.terminate()
            lose(third)
            earlier.rename(third.data)
            third.start()
            start(cluster, first, AUTO, "--instance-id=new")
            wait_for_line(cluster, [first], "it rejects this node")
            assert client.healthy()
