"""Each long operation runs on a leader, a follower or a learner, which is then stopped, removed or partitioned."""

import os
import signal
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import product
from urllib.request import urlopen

import pytest

from raftkv.client import BlockingClient, Put
from raftkv.pb import rpc
from raftkv.server.replica.backup.restore import snapshot_file_status
from raftkv.server.replica.snapshots import STALL_TIMEOUT_S
from raftkv.testing import Link
from tests.cli.commands import raftkv
from tests.harness.preloaded import PreloadedProcess, run_raftkv
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

BATCHES = 64
END_S = STALL_TIMEOUT_S * 0.75
"""Allows for a busy machine, but not for a process that waits for a timeout of the transfer."""


class Cluster(RaftkvCluster):
    """Three voters and a learner. Each gets the messages of its peers through a link that can be cut."""

    def __init__(self, directory, stack):
        self.stack = stack
        self.backups = directory / "backups"
        super().__init__(directory, size=4, options={"snapshot-count": "20", "snapshot-catchup-entries": "5"})
        stack.callback(self.stop)
        self.backups.mkdir()
        *voters, self.learner = self.nodes
        for node in voters:
            node.start()
        self.wait_ready(voters)
        self.client = stack.enter_context(BlockingClient(self.endpoints[:3], timeout=30))
        self.client.member_add([self.learner.peer_url], learner=True)
        self.learner.start()
        self.wait_until(lambda: self.is_current(self.learner))
        self.ids = {node: node.status().header.member_id for node in self.nodes}

    def _node(self, number, directory):
        node = super()._node(number, directory)
        node.listens_at = node.peer_url
        node.link = self.stack.enter_context(closing(Link([node.peer_url.removeprefix("http://")])))
        node.peer_url = f"http://{node.link.endpoints[0]}"
        return node

    def _command(self, node):
        voters = ",".join(f"{each.name}={each.peer_url}" for each in self.nodes[:3])
        start = "--initial-cluster-state=existing" if node is self.nodes[3] else f"--initial-cluster={voters}"
        return [*super()._command(node), f"--listen-peer-urls={node.listens_at}", start]

    def with_role(self, role):
        leader = self.leader()
        follower = next(node for node in self.nodes if node is not leader)
        return {"leader": leader, "follower": follower, "learner": self.learner}[role]

    def fill(self):
        for batch in range(BATCHES):
            self.client.txn([], [Put(f"{batch}/{number}", os.urandom(2000)) for number in range(128)])

    def is_current(self, node):
        status = node.caller.call(rpc.StatusRequest(), timeout_s=2)  # unless a call waits, grpcio 1.49 may never reconnect
        return isinstance(status, rpc.StatusResponse) and status.header.revision == self.client.range("k").header.revision

    def run(self, node, *arguments):
        line = ["raftkv_cli.main", "--endpoints", node.endpoint, *map(str, arguments)]
        command = PreloadedProcess("command", line, log=self.directory / "command.log")
        command.start()
        self.stack.callback(command.end)
        return command


def has_metric(node, line):
    with suppress(OSError), urlopen(f"{node.client_url}/metrics", timeout=5) as response:
        return f"\n{line}" in response.read().decode()
    return False


def has_data(directory):
    with suppress(FileNotFoundError):
        return any(file.stat().st_size for file in directory.iterdir())
    return False


@contextmanager
def download(cluster, node, *arguments):
    cluster.fill()
    cluster.wait_until(lambda: cluster.is_current(node))
    command = cluster.run(node, "snapshot", *arguments)
    cluster.wait_until(lambda: has_data(cluster.backups))
    command.pause()
    yield
    command.resume()
    code = command.wait_for_end(END_S)
    keys = [snapshot_file_status(file, lambda *_: None).keys for file in cluster.backups.iterdir()]
    assert (code, keys) in [(0, [BATCHES * 128]), (1, [])]


def backup(cluster, node):
    return download(cluster, node, "backup", cluster.backups)


def save_for_etcd(cluster, node):
    return download(cluster, node, "save", "--format=etcd", cluster.backups / "file")


@contextmanager
def defragment_and_hash(cluster, node):
    cluster.fill()
    commands = [cluster.run(node, "defrag"), cluster.run(node, "endpoint", "hashkv")]
    started = 'grpc_server_started_total{grpc_method="Defragment",grpc_service="etcdserverpb.Maintenance",grpc_type="unary"} 1'
    cluster.wait_until(lambda: has_metric(node, started))
    yield
    assert {command.wait_for_end(END_S) for command in commands} <= {0, 1}


@contextmanager
def receive(cluster, node):
    for _ in range(60):  # until a compaction, the log is kept for the member's previous snapshot
        cluster.client.put("k", "v")
    node.kill()
    node.log.write_text("")
    cluster.fill()
    node.start()
    cluster.wait_until(lambda: "receiving snapshot" in node.log.read_text())
    yield


@contextmanager
def install(cluster, node):
    installing = "etcd_server_snapshot_apply_in_progress_total 1"
    with receive(cluster, node):
        cluster.wait_until(lambda: has_metric(node, installing) or "snapshot installed" in node.log.read_text())
        yield


@contextmanager
def send(cluster, _leader):
    with receive(cluster, cluster.learner):
        cluster.learner.pause()
        yield
        cluster.learner.resume()


def stop(_cluster, node):
    node.process.send_signal(signal.SIGTERM)
    assert node.process.wait_for_end(END_S) == 0
    node.start()


def remove(cluster, node):
    cluster.client.member_remove(cluster.ids.pop(node))
    node.process.wait_for_end(END_S)


def partition(cluster, node):
    node.link.cut()
    others = [each for each in cluster.nodes[:3] if each is not node]
    with BlockingClient([each.endpoint for each in others], timeout=30) as client:
        revision = client.put("after", "the cut").header.revision
    directory = cluster.directory / "during the cut"
    assert "stale" not in raftkv([node, *others], "snapshot", "backup", directory, "--keep=1")
    (good,) = directory.iterdir()
    alone = run_raftkv("--endpoints", node.endpoint, "snapshot", "backup", directory, "--keep=1")
    assert alone.returncode == 1
    assert b"may be stale" in alone.stderr
    assert snapshot_file_status(good, lambda *_: None).revision == revision
    node.link.heal()


def test_a_learner_serves_backups_only_while_it_follows_a_leader(tmp_path):
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, stack)
        revision = cluster.client.put("k", "v").header.revision
        raftkv([cluster.learner], "snapshot", "backup", cluster.backups)
        (file,) = cluster.backups.iterdir()
        assert snapshot_file_status(file, lambda *_: None).revision == revision
        cluster.learner.link.cut()
        assert "may be stale" in raftkv([cluster.learner], "snapshot", "backup", cluster.backups, code=1)


FAULTS = [stop, remove, partition]
TABLE = [
    *product([backup, save_for_etcd, defragment_and_hash], ["leader", "follower", "learner"], FAULTS),
    *product([receive, install], ["follower", "learner"], FAULTS),
    *product([send], ["leader"], FAULTS),
]
IN_THE_GATE = [(backup, "follower", partition), (send, "leader", stop)]


@pytest.mark.parametrize(
    ("operation", "role", "fault"),
    [pytest.param(*row, marks=() if row in IN_THE_GATE else pytest.mark.exhaustive) for row in TABLE],
)
def test_operation_ends_leaves_nothing_and_reports_no_stale_data_as_current(tmp_path, operation, role, fault):
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, stack)
        node = cluster.with_role(role)
        with operation(cluster, node):
            fault(cluster, node)
        cluster.wait_until(lambda: all(map(cluster.is_current, cluster.ids)), "all members have caught up")
        assert "Traceback" not in cluster.logs(lines=1000)
