"""A restore under clients that keep running: no hold returns for good, and no token passes or repeats."""

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient, CreateRevision, Put
from raftkv.errors import LeaseNotFoundError, RoundOverError, WatchCompactedError
from raftkv.pb import rpc
from raftkv.pb.rendezvous import JobSettings
from tests.cli.commands import raftkv, restore
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("file_format", ["raftkv", "etcd"])
def test_a_lock_that_has_passed_on_since_the_backup_expires_and_no_token_passes(raftkv_node, tmp_path, file_format):
    with (
        BlockingClient(raftkv_node.endpoints, timeout=60) as first,
        BlockingClient(raftkv_node.endpoints, timeout=60) as second,
    ):
        with first.lock("name", ttl=8) as released:
            raftkv(raftkv_node.nodes, "snapshot", "save", tmp_path / "backup", "--format", file_format)
        later = second.lock("name", ttl=8).acquire()
        before = SystemClock().now()
        restore(raftkv_node, tmp_path / "backup")
        assert [first.txn([each.token.guard()]).succeeded for each in (released, later)] == [False, False]
        with BlockingClient(raftkv_node.endpoints, timeout=60) as third, third.lock("name", timeout=60) as held:
            assert SystemClock().now() - before >= 8
            assert held.token > later.token


def test_a_restored_lease_only_expires_and_its_keys_keep_their_order_and_values(raftkv_node, tmp_path):
    (node,) = raftkv_node.nodes
    lease = node.caller.ask(rpc.LeaseGrantRequest(TTL=600)).ID
    with BlockingClient(node.endpoint, timeout=60) as client:
        for key in ("c", "a", "b", "c"):
            client.put(key, key * 2, lease=lease)
        client.put("plain", "value")
        *_, plain = client.range("a", from_key=True).kvs
        raftkv([node], "snapshot", "save", tmp_path / "backup")
        for _ in range(2):  # the second time from a backup with a frozen lease
            restore(raftkv_node, tmp_path / "backup")
            raftkv([node], "snapshot", "save", tmp_path / "backup")
            found = sorted(client.range("a", from_key=True).kvs, key=lambda each: each.create_revision)
            assert found[0] == plain
            assert [(each.value, each.lease) for each in found[1:]] == [(b"cc", lease), (b"aa", lease), (b"bb", lease)]
        with pytest.raises(LeaseNotFoundError):
            client.put("new", "", lease=lease)
        for reads in ([], [rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a", range_end=b"z"))]):
            with pytest.raises(LeaseNotFoundError):
                client.txn([CreateRevision("a") == 0], [Put("a", "", lease=lease)], reads)
        assert "not found" in raftkv([node], "lease", "revoke", f"{lease:x}", code=1)
        raftkv([node], "lease", "keep-alive", "--once", f"{lease:x}", code=1)
        assert client.delete("a")


def test_a_repeated_restore_repeats_no_revision_and_is_equal_on_all_members(start_cluster, tmp_path):
    cluster = start_cluster(RaftkvCluster, size=3)
    with BlockingClient(cluster.endpoints, timeout=60) as client:
        client.put("key", "saved")
        raftkv(cluster.nodes, "snapshot", "save", tmp_path / "backup")
        for _ in range(2):
            lost = client.put("key", "lost").header.revision
            with client.watch("key", start_revision=lost + 1) as watch:
                restore(cluster, tmp_path / "backup")
                with pytest.raises(WatchCompactedError):
                    watch.next(timeout=60)
            assert client.range("key").kvs[0].value == b"saved"
            revision = client.put("other", "").header.revision
            assert 10**14 > revision > lost  # Lua's JSON encoder keeps 14 digits
            for node in cluster.nodes:
                assert node.caller.ask(rpc.RangeRequest(key=b"other")).kvs[0].mod_revision == revision


def test_no_world_of_a_job_outlasts_a_restore(raftkv_node, tmp_path):
    settings = JobSettings(min_nodes=1, max_nodes=1)
    with BlockingClient(raftkv_node.endpoints, timeout=60) as client:
        job = client.rendezvous("job")
        with job.participant("first", settings) as node:
            node.next_round(timeout=60)
            stale = node.worker()
            stale.announce(10, "/10", by_worker=True)
            raftkv(raftkv_node.nodes, "snapshot", "save", tmp_path / "backup")
        restore(raftkv_node, tmp_path / "backup")
        with pytest.raises(RoundOverError):
            stale.announce(30, "/stale", by_worker=True)
        with job.participant("second", settings) as node:
            node.next_round(timeout=60)
            assert job.latest().step == 10
            node.worker().announce(20, "/20", by_worker=True)
            assert job.latest().step == 20


def test_an_exact_copy_keeps_holds_tokens_and_history(raftkv_node, tmp_path):
    with BlockingClient(raftkv_node.endpoints, timeout=60) as client, client.lock("name", ttl=60) as held:
        old, new = (client.put("key", value).header.revision for value in ("old", "new"))
        raftkv(raftkv_node.nodes, "snapshot", "save", tmp_path / "backup")
        restore(raftkv_node, tmp_path / "backup", "--bump-revision=0")
        assert held.verify()
        assert client.range("key", revision=old).kvs[0].value == b"old"
        assert client.put("leased", "", lease=held.lease).header.revision == new + 1
