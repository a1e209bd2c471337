"""Snapshots in etcd's format, exchanged with a real etcd in both directions, and restores of its data directory."""

import json
import subprocess
from pathlib import Path

import pytest

from raftkv.pb import rpc
from raftkv.server.replica.backup.bbolt import Database
from raftkv.server.replica.backup.restore import snapshot_file_status
from raftkv_chaos.rigs.etcd import ETCD, ETCDCTL, EtcdCluster
from raftkv_chaos.rigs.server_cluster import ServerCluster, ServerNode
from raftkv_cli.main import run
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

ETCDUTL = ETCD.with_name("etcdutl")
FAST = {"unsafe-no-fsync": "true"}


def tool(*command: str | Path) -> str:
    done = subprocess.run([str(part) for part in command], capture_output=True, check=False, timeout=60, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def fill(node: ServerNode) -> None:
    """Keys with several versions, a deletion, a key created again, a lease, a compaction, users and roles."""
    ask = node.caller.ask
    lease = ask(rpc.LeaseGrantRequest(TTL=5000, ID=4711)).ID
    for number in range(100):
        put = rpc.PutRequest(key=b"key/%03d" % (number % 50), value=b"v" * number, lease=lease if number % 7 == 0 else 0)
        more = [rpc.PutRequest(key=b"more/%d/%d" % (number, sub), value=b"v" * 200) for sub in range(20)]
        ask(rpc.TxnRequest(success=[rpc.RequestOp(request_put=each) for each in (put, *more)]))
    ask(rpc.PutRequest(key=b"large", value=bytes(range(256)) * 400))
    ask(rpc.DeleteRangeRequest(key=b"key/01", range_end=b"key/02"))
    ask(rpc.PutRequest(key=b"key/011", value=b"again"))
    both = [rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=b"both")) for key in (b"a\0b", b"key/000")]
    ask(rpc.TxnRequest(success=both))
    ask(rpc.CompactionRequest(revision=60, physical=True))
    ask(rpc.AuthRoleAddRequest(name="reader"))
    permission = {"permType": "READ", "key": b"key/", "range_end": b"key0"}
    ask(rpc.AuthRoleGrantPermissionRequest(name="reader", perm=permission))
    ask(rpc.AuthRoleAddRequest(name="root"))
    for name in ("root", "ann"):
        ask(rpc.AuthUserAddRequest(name=name, password=f"secret of {name}"))
    ask(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    ask(rpc.AuthUserGrantRoleRequest(user="ann", role="reader"))


def content(node: ServerNode) -> dict[str, object]:
    """Everything that a client can see, but for what belongs to the cluster: members, terms."""
    ask = node.caller.ask
    everything = rpc.RangeRequest(key=b"\0", range_end=b"\0")
    now = ask(everything)
    found: dict[str, object] = {"revision": now.header.revision, "keys": list(now.kvs)}
    for revision in (60, 80, 101):
        found[f"keys at {revision}"] = list(ask(rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)).kvs)
    leases = sorted(lease.ID for lease in ask(rpc.LeaseLeasesRequest()).leases)
    for lease in leases:
        left = ask(rpc.LeaseTimeToLiveRequest(ID=lease, keys=True))
        found[f"lease {lease}"] = (left.grantedTTL, sorted(left.keys))
    for user in ask(rpc.AuthUserListRequest()).users:
        found[f"user {user}"] = list(ask(rpc.AuthUserGetRequest(name=user)).roles)
    for role in ask(rpc.AuthRoleListRequest()).roles:
        found[f"role {role}"] = list(ask(rpc.AuthRoleGetRequest(role=role)).perm)
    return found


def raftkv(*arguments: str | Path) -> None:
    assert run([str(argument) for argument in arguments]) == 0


def test_data_is_the_same_after_etcd_to_raftkv_to_etcd(tmp_path: Path) -> None:
    with EtcdCluster(tmp_path / "1", options=FAST) as first:
        fill(first.nodes[0])
        expected = content(first.nodes[0])
        tool(ETCDCTL, f"--endpoints={first.endpoints[0]}", "snapshot", "save", tmp_path / "1.db")
    raftkv("snapshot", "restore", tmp_path / "1.db", "--data-dir", tmp_path / "data", "--bump-revision=0")
    with RaftkvCluster(tmp_path / "2", options={"data-dir": str(tmp_path / "data")}) as second:
        assert content(second.nodes[0]) == expected
        tool(ETCDCTL, f"--endpoints={second.endpoints[0]}", "snapshot", "save", tmp_path / "2.db")
        raftkv("snapshot", "save", tmp_path / "same.db", "--format", "etcd", f"--endpoints={second.endpoints[0]}")
    for file in ("2.db", "same.db"):
        status = json.loads(tool(ETCDUTL, "snapshot", "status", tmp_path / file, "-w", "json"))
        assert status["revision"] == expected["revision"]
    tool(ETCDUTL, "snapshot", "restore", tmp_path / "2.db", "--data-dir", tmp_path / "etcd")
    with EtcdCluster(tmp_path / "3", options={**FAST, "data-dir": str(tmp_path / "etcd")}) as third:
        assert content(third.nodes[0]) == expected
        write_and_authenticate(third)


def test_a_compacted_deletion_is_no_fall_of_the_revision(tmp_path: Path) -> None:
    with EtcdCluster(tmp_path / "etcd", options=FAST) as cluster:
        ask, endpoints = cluster.nodes[0].caller.ask, f"--endpoints={cluster.endpoints[0]}"
        for key in (b"stays", b"lock"):
            ask(rpc.PutRequest(key=key))
        raftkv("snapshot", "backup", tmp_path / "backups", endpoints)
        ask(rpc.CompactionRequest(revision=ask(rpc.DeleteRangeRequest(key=b"lock")).header.revision, physical=True))
        raftkv("snapshot", "backup", tmp_path / "backups", endpoints)
    assert [file.suffix for file in (tmp_path / "backups").iterdir()] == [".snapshot"] * 2


def write_and_authenticate(cluster: ServerCluster) -> None:
    """etcd changes the database that was written here: it splits and merges its pages."""
    ask = cluster.nodes[0].caller.ask
    ask(rpc.DeleteRangeRequest(key=b"more/", range_end=b"more/7"))
    ask(rpc.PutRequest(key=b"new", value=b"value"))
    ask(rpc.CompactionRequest(revision=ask(rpc.RangeRequest(key=b"new")).header.revision, physical=True))
    ask(rpc.AuthEnableRequest())
    assert ask(rpc.AuthenticateRequest(name="ann", password="secret of ann")).token


def test_data_directory_of_a_killed_etcd_is_restored_with_the_rest_of_its_log(tmp_path: Path) -> None:
    with EtcdCluster(tmp_path / "1", options={**FAST, "backend-batch-interval": "1h"}) as first:
        (node,) = first.nodes
        fill(node)
        expected = content(node)
        source = str(node.data)
        assert run(["snapshot", "restore", source, "--data-dir", str(tmp_path / "data")]) == 1  # in use
        node.kill()
        with Database(node.data / "member" / "snap" / "db") as database:
            assert not list(database.rows(b"authUsers")), "the log has nothing that the database lacks"
        raftkv("snapshot", "restore", source, "--data-dir", tmp_path / "data", "--bump-revision=0")
    with RaftkvCluster(tmp_path / "2", options={"data-dir": str(tmp_path / "data")}) as second:
        assert content(second.nodes[0]) == expected


def test_status_counts_a_key_whose_sub_revision_ends_like_a_tombstone(start_cluster, tmp_path):
    (node,) = start_cluster(RaftkvCluster).nodes
    puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=b"%d" % sub)) for sub in range(ord("t") + 1)]
    node.caller.ask(rpc.TxnRequest(success=puts))
    assert run(["--endpoints", node.endpoint, "snapshot", "save", "--format=etcd", str(tmp_path / "file")]) == 0
    assert snapshot_file_status(tmp_path / "file", lambda *_: None).keys == len(puts)
