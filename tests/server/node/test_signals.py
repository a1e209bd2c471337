"""Signals and broken log outputs: the node continues, or stops in order."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.pb import rpc
from raftkv_chaos.rigs.server_cluster import NotReadyError, ServerCluster
from tests.harness.raftkv import RaftkvCluster
from tests.server.node.terminal import InTerminal

NAMES = ("SIGUSR1", "SIGUSR2", "SIGALRM", "SIGPROF", "SIGVTALRM", "SIGIO", "SIGPIPE", "SIGXFSZ", "SIGRTMIN", "SIGHUP")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ServerCluster]:
    with RaftkvCluster(tmp_path, options={"log-outputs": f"{tmp_path / 'own.log'},/dev/full"}) as running:
        yield running


def wait_for_line(cluster: ServerCluster, file: Path, line: str) -> None:
    cluster.wait_until(lambda: file.exists() and line in file.read_text(), f"{line!r} is in {file.name}")


def test_only_termination_signals_stop_a_node_and_sighup_reopens_logs(cluster: ServerCluster) -> None:
    (node,) = cluster.nodes
    own = cluster.directory / "own.log"
    own.rename(cluster.directory / "own.log.1")
    for name in NAMES:
        os.kill(node.process.pid, getattr(signal, name))
    wait_for_line(cluster, own, "log files reopened")
    node.caller.ask(rpc.PutRequest(key=b"k", value=b"v"))
    os.kill(node.process.pid, signal.SIGQUIT)
    assert node.process.wait_for_end(10.0) == 0
    assert "stopped" in own.read_text()


def test_sigusr1_prints_the_stacks_of_a_node_that_hangs(cluster: ServerCluster) -> None:
    with pytest.raises(NotReadyError, match=r"(?s)Thread 0x.*most recent call first.*process\.py"):
        cluster.wait_until(lambda: False, "never", timeout_s=0.0)
    (node,) = cluster.nodes
    node.caller.ask(rpc.PutRequest(key=b"k", value=b"v"))


@pytest.mark.parametrize(
    ("start", "line"),
    [
        ('exec "$@"', "terminal closed"),
        ('exec "$@" </dev/null', "terminal closed"),
        ("trap '' HUP; exec \"$@\"", "log files reopened"),
    ],
    ids=["alone", "with other input", "as under nohup"],
)
def test_a_node_stops_when_its_terminal_is_closed_unless_it_ignores_that(cluster: ServerCluster, start: str, line: str) -> None:
    (node,) = cluster.nodes
    node.process.terminate()
    running = InTerminal(["/bin/sh", "-c", start, "sh", *node.process.command])
    node.caller.ask(rpc.PutRequest(key=b"k", value=b"v"), timeout_s=30.0)
    running.close()
    if line != "terminal closed":
        node.caller.ask(rpc.PutRequest(key=b"k", value=b"v"))
        running.process.terminate()
    assert running.process.wait(10.0) == 0
    assert line in (cluster.directory / "own.log").read_text()
