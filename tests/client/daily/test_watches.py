"""Watches over days: quiet keys, compactions, restarts of the nodes, and a restore from last night's backup."""

import shutil
from collections.abc import Iterator

import pytest

from raftkv.client import BlockingClient
from raftkv.client.blocking_watch import BlockingWatch
from raftkv.errors import WatchCompactedError
from raftkv.pb import kv
from raftkv.testing.ports import Ports
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RaftkvCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("cluster"), size=3) as started:
        yield started


def events(watch: BlockingWatch) -> list[kv.Event]:
    batch = watch.next(timeout=30.0)
    assert batch is not None
    return batch.events


def test_quiet_watch_outlives_compactions_and_the_restart_of_every_node(cluster: RaftkvCluster) -> None:
    with BlockingClient(cluster.endpoints, timeout=30.0) as client, client.watch("quiet/", prefix=True) as watch:
        for node in cluster.nodes:
            for number in range(20):
                written = client.put("busy", str(number))
            client.compact(written.header.revision)
            cluster.wait_until(lambda: watch.revision >= written.header.revision, "the watch has followed")  # noqa: B023
            node.kill()
            node.start()
            cluster.wait_ready()
        client.put("quiet/key", "at last")
        (event,) = events(watch)
        assert event.kv.value == b"at last"


def test_tree_cache_outlives_compactions_and_restarts(cluster: RaftkvCluster) -> None:
    with BlockingClient(cluster.endpoints, timeout=30.0) as client, client.tree_cache("cached/") as cache:
        for node in cluster.nodes:
            written = client.put("busy", "1")
            client.compact(written.header.revision)
            node.kill()
            node.start()
        cluster.wait_ready()
        written = client.put("cached/a", "b")
        cache.wait_for(written.header.revision, timeout=30.0)
        assert cache["cached/a"] == b"b"


def test_a_running_watch_reports_that_the_cluster_was_restored_from_an_older_backup(cluster: RaftkvCluster) -> None:
    with BlockingClient(cluster.endpoints, timeout=30.0) as client, client.watch("job/", prefix=True) as watch:
        client.put("job/state", "old")
        events(watch)
        backup = cluster.directory / "backup"
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            shutil.copytree(node.data, backup / node.name)
            node.start()
        cluster.wait_ready()
        for number in range(10):
            client.put("job/state", str(number))
        while events(watch)[-1].kv.value != b"9":
            pass
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            shutil.rmtree(node.data)
            shutil.move(backup / node.name, node.data)
            node.start()
        cluster.wait_ready()
        with pytest.raises(WatchCompactedError, match="the history of the cluster was replaced"):
            watch.next(timeout=30.0)


@pytest.mark.parametrize("flags", [[], ["--bump-revision=0"]], ids=["default", "exact"])
def test_running_watch_notices_a_restored_cluster_that_has_gone_beyond_its_position(tmp_path, flags):
    with RaftkvCluster(tmp_path) as cluster, Ports() as ports:
        (node,) = cluster.nodes
        usual, elsewhere = node.endpoint, f"127.0.0.1:{ports.take()}"
        with BlockingClient(usual, timeout=30.0) as client, client.watch("job/", prefix=True) as watch:
            client.put("job/state", "saved")
            assert run_raftkv("--endpoints", usual, "snapshot", "save", tmp_path / "backup").returncode == 0
            client.put("job/state", "lost")
            while events(watch)[-1].kv.value != b"lost":
                pass
            node.kill()
            shutil.rmtree(node.data)
            restore = ["snapshot", "restore", tmp_path / "backup", "--name", node.name, "--data-dir", node.data]
            member = ["--initial-cluster", f"{node.name}={node.peer_url}", "--initial-advertise-peer-urls", node.peer_url]
            assert run_raftkv(*restore, *member, *flags).returncode == 0
            command = node.process.command
            node.process.command = [part.replace(usual, elsewhere) for part in command]
            node.start()
            with BlockingClient(elsewhere, timeout=30.0) as other:
                for number in range(10):
                    other.put("job/state", str(number))
            node.kill()
            node.process.command = command
            node.start()
            with pytest.raises(WatchCompactedError, match="the history of the cluster was replaced"):
                watch.next(timeout=30.0)
