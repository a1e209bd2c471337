"""etcdctl 3.4, which Debian has in its package etcd-client, works with raftkv."""

import os
import subprocess

from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.interop.etcd_clients.programs import CLIENTS, ETCDCTL_3_4


def start(cluster: ServerCluster, *arguments: str) -> subprocess.Popen[str]:
    assert ETCDCTL_3_4.exists(), f"no {ETCDCTL_3_4}: run `make {CLIENTS}/.done`"
    command = [str(ETCDCTL_3_4), "--endpoints", cluster.endpoints[0], *arguments]
    return subprocess.Popen(
        command,
        env={**os.environ, "ETCDCTL_API": "3"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def output_of(cluster: ServerCluster, *arguments: str) -> str:
    with start(cluster, *arguments) as process:
        out, error = process.communicate(timeout=30)
    assert process.returncode == 0, error
    return out


def test_keys_can_be_written_read_and_deleted(raftkv_node: ServerCluster) -> None:
    assert output_of(raftkv_node, "put", "a/1", "one") == "OK\n"
    assert output_of(raftkv_node, "get", "--prefix", "a/") == "a/1\none\n"
    assert output_of(raftkv_node, "del", "a/1") == "1\n"
    assert "3.6." in output_of(raftkv_node, "endpoint", "status")
    assert "node1" in output_of(raftkv_node, "member", "list")


def test_leases_can_be_granted_renewed_and_revoked(raftkv_node: ServerCluster) -> None:
    lease = output_of(raftkv_node, "lease", "grant", "60").split()[1]
    output_of(raftkv_node, "put", "l/1", "one", f"--lease={lease}")
    assert "attached keys([l/1])" in output_of(raftkv_node, "lease", "timetolive", lease, "--keys")
    assert "keepalived" in output_of(raftkv_node, "lease", "keep-alive", "--once", lease)
    assert "revoked" in output_of(raftkv_node, "lease", "revoke", lease)
    assert output_of(raftkv_node, "get", "l/1") == ""


def test_a_watch_gets_events(raftkv_node: ServerCluster) -> None:
    output_of(raftkv_node, "put", "w", "one")
    with start(raftkv_node, "watch", "w", "--rev=1") as watching:
        assert watching.stdout is not None
        assert [watching.stdout.readline() for _ in range(3)] == ["PUT\n", "w\n", "one\n"]
        watching.kill()


def test_a_lock_passes_to_the_next_client(raftkv_node: ServerCluster) -> None:
    with start(raftkv_node, "lock", "job") as first:
        assert first.stdout is not None
        key = first.stdout.readline().strip()
        assert key.startswith("job/")
        with start(raftkv_node, "lock", "job", "echo", "mine") as second:
            first.terminate()
            out, _ = second.communicate(timeout=30)
            assert out == "mine\n"
            assert second.returncode == 0


def test_a_leader_is_elected_and_observed(raftkv_node: ServerCluster) -> None:
    with start(raftkv_node, "elect", "boss", "one") as leading:
        assert leading.stdout is not None
        assert leading.stdout.readline().startswith("boss/")
        assert leading.stdout.readline() == "one\n"
        with start(raftkv_node, "elect", "--listen", "boss") as listening:
            assert listening.stdout is not None
            assert listening.stdout.readline().startswith("boss/")
            assert listening.stdout.readline() == "one\n"
            listening.terminate()
        leading.terminate()
