"""Backups from etcd, and through slow DNS."""

import asyncio
import socket

import pytest

from raftkv._net import dns
from raftkv.pb import rpc
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_cli.commands.snapshot import CONFIRM_TIMEOUT_S
from raftkv_cli.root import invoke
from tests.cli.commands import raftkv

pytestmark = pytest.mark.slow


def test_a_backup_of_etcd_is_checked_and_current(start_cluster, tmp_path):
    nodes = start_cluster(EtcdCluster).nodes
    for _ in range(2):
        assert "stale" not in raftkv(nodes, "snapshot", "backup", tmp_path / "backups", "--keep=1")
        nodes[0].caller.ask(rpc.PutRequest(key=b"k"))
    assert len([*(tmp_path / "backups").iterdir()]) == 1


def test_a_slow_lookup_does_not_prevent_the_confirmation(raftkv_node, tmp_path, monkeypatch, capsys):
    host, port = raftkv_node.nodes[0].endpoint.split(":")

    async def slow_query(*_):
        await asyncio.sleep(CONFIRM_TIMEOUT_S + 0.1)
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)

    monkeypatch.setattr(dns, "_query", slow_query)
    invoke(["--endpoints", f"members.test:{port}", "snapshot", "save", str(tmp_path / "file")])
    assert capsys.readouterr().err == ""
    assert (tmp_path / "file").exists()
