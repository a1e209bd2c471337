"""With more clients than file descriptors, clients are disconnected and the node keeps running."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.embed.process import Process
from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.raftkv import RaftkvCluster

SOFT, HARD = 100, 200


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ServerCluster]:
    running = RaftkvCluster(tmp_path)
    (node,) = running.nodes
    limited = f'ulimit -Sn {SOFT}; ulimit -Hn {HARD}; exec "$@"'
    node.process = Process(node.name, ["sh", "-c", limited, "sh", *node.process.command], log=node.log)
    with running:
        yield running


def test_idle_connections_leave_file_descriptors_for_the_database(cluster: ServerCluster) -> None:
    (node,) = cluster.nodes
    host, port = node.endpoint.split(":")
    idle = [socket.create_connection((host, int(port))) for _ in range(2 * HARD)]
    open_files = 0
    for number in range(3):
        node.caller.ask(rpc.PutRequest(key=b"k%d" % number, value=bytes(100_000)))
        node.caller.ask(rpc.DefragmentRequest())  # writes new files
        open_files = max(open_files, len(list(Path(f"/proc/{node.process.pid}/fd").iterdir())))
    assert SOFT < open_files < HARD
    log = node.log.read_text()
    assert log.count("allows fewer client connections") == 1
    assert "client connection rejected: too many connections" in log
    for connection in idle:
        connection.close()
