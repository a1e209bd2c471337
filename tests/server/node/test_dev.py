"""`raftkv dev`: starts a cluster, shows its leader, and keeps running when nodes die."""

import os
import re
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.errors import ConfigError
from raftkv.pb import rpc
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.calls import Caller, Failure
from raftkv_cli.commands.dev import check_layout, layout
from tests.harness.preloaded import PreloadedProcess, run_raftkv
from tests.server.node.terminal import InTerminal

COMMAND = [sys.executable, "-m", "raftkv_cli.main"]


def test_the_default_ports_are_those_of_etcd() -> None:
    assert [node.client_port for node in layout(3, None)] == [2379, 22379, 32379]
    assert [node.peer_port for node in layout(3, None)] == [2380, 22380, 32380]


def test_a_base_port_is_followed_by_adjacent_ports() -> None:
    assert [(node.client_port, node.peer_port) for node in layout(3, 4000)] == [(4000, 4001), (4002, 4003), (4004, 4005)]


def test_data_of_other_nodes_is_refused(tmp_path: Path) -> None:
    check_layout(layout(1, 4000), tmp_path)
    check_layout(layout(3, 4000), tmp_path)
    for other in (layout(1, 4000), layout(3, 5000), layout(3, None)):
        with pytest.raises(ConfigError, match="is that of --nodes 3 --base-port 4000: use these"):
            check_layout(other, tmp_path)
    (tmp_path / "nodes").unlink()
    check_layout(layout(3, None), tmp_path)
    with pytest.raises(ConfigError, match="is that of --nodes 3: use these"):
        check_layout(layout(1, None), tmp_path)


@pytest.fixture
def base_port() -> Iterator[int]:
    """The first of six free ports in a row."""
    with Ports() as ports:
        yield ports.take_row(6)


class Dev:
    """A running `raftkv dev`."""

    def __init__(self, directory: Path, base_port: int, nodes: int) -> None:
        self.arguments = ["dev", "--nodes", str(nodes), "--base-port", str(base_port), "--data-dir", str(directory / "data")]
        self.process = PreloadedProcess("dev", [*COMMAND, *self.arguments], log=directory / "log")
        self.endpoints = [f"127.0.0.1:{base_port + 2 * i}" for i in range(nodes)]

    @property
    def output(self) -> str:
        return self.process.log.read_text() if self.process.log.exists() else ""

    def until(self, pattern: str, *, start: int = 0) -> re.Match[str]:
        """Waits for output that matches the pattern, from `start` on. Returns the first match."""
        for _ in range(1200):
            if match := re.compile(pattern).search(self.output, start):
                return match
            assert not self.process.ended_within(0.05), self.output
        raise AssertionError(f"{pattern!r} not in:\n{self.output}")


@pytest.fixture
def dev(request: pytest.FixtureRequest, tmp_path: Path, base_port: int) -> Iterator[Dev]:
    """A cluster with as many nodes as the test's parameter; by default one, because each takes a second to load."""
    running = Dev(tmp_path, base_port, getattr(request, "param", 1))
    running.process.start()
    yield running
    if running.process.running:
        running.process.terminate()


@pytest.mark.parametrize("dev", [3], indirect=True, ids=["three nodes"])
def test_dev_keeps_running_without_one_node_and_stops_all(dev: Dev) -> None:
    dev.until(r"leader \| n\d")
    leader = re.findall(r"leader \| (n\d)", dev.output)[-1]
    victim = int(dev.until(rf"{leader} \| process (\d+)")[1])
    with Caller(dev.endpoints[int(leader[1]) - 1]) as caller:
        caller.ask(rpc.PutRequest(key=b"k", value=b"v"))
    before = len(dev.output)
    os.kill(victim, signal.SIGKILL)
    dev.until(rf"{leader} \| ended \(killed by SIGKILL\), restarting", start=before)
    dev.until(rf"{leader} \| process \d+", start=before)
    dev.until(r"leader \| n\d", start=before)
    for endpoint in dev.endpoints:
        with Caller(endpoint) as caller:
            assert not isinstance(caller.call(rpc.RangeRequest(key=b"k"), timeout_s=15.0), Failure)
    os.kill(dev.process.pid, signal.SIGTERM)
    assert dev.process.wait_for_end(30.0) == 0
    assert_ended(dev.output)


def test_closing_the_terminal_stops_all_nodes_of_dev(tmp_path: Path, base_port: int) -> None:
    in_terminal = InTerminal([*COMMAND, "dev", "--nodes", "1", "--base-port", str(base_port), "--data-dir", str(tmp_path)])
    output = in_terminal.until("leader | n")
    in_terminal.close()
    assert in_terminal.process.wait(15.0) == 0
    assert_ended(output)


def is_running(pid: int) -> bool:
    """False also for an orphan that no process has waited for yet."""
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


def test_nodes_end_when_their_dev_process_is_killed(dev: Dev) -> None:
    dev.until(r"leader \| n\d")
    nodes = [int(pid) for pid in re.findall(r"process (\d+)", dev.output)]
    assert nodes
    assert all(map(is_running, nodes))
    dev.process.kill()
    deadline = SystemClock().now() + 15.0
    while any(map(is_running, nodes)):
        assert SystemClock().now() < deadline, "they go on"
        time.sleep(0.01)


def test_a_second_dev_on_the_same_ports_fails_with_one_line(dev: Dev, tmp_path: Path) -> None:
    dev.until(r"leader \| n\d")
    for data, complaint in (("data", "is in use by another `raftkv dev`"), ("other", "is another `raftkv dev` running?")):
        second = run_raftkv(*dev.arguments[:-1], str(tmp_path / data))
        assert second.returncode == 2
        (line,) = (second.stdout + second.stderr).splitlines()
        assert complaint in line.decode()


def test_a_node_that_cannot_start_ends_dev_with_one_line(tmp_path: Path, base_port: int) -> None:
    arguments = ["dev", "--nodes", "2", "--base-port", str(base_port), "--data-dir", str(tmp_path)]
    done = run_raftkv(*arguments, env={**os.environ, "RAFTKV_LOG_FORMAT": "prose"})
    assert done.returncode == 2
    assert re.fullmatch(rb"Error: n\d cannot run: --log-format: 'prose' is not one of console, json\n", done.stderr)
    assert b"Error" not in done.stdout
    assert_ended(done.stdout.decode())


def assert_ended(output: str) -> None:
    """Checks that all processes in the output have ended."""
    found = re.findall(r"process (\d+)", output)
    assert found
    for pid in found:
        assert not Path(f"/proc/{pid}").exists()


def test_dev_shows_the_leader_of_a_cluster_with_authentication(tmp_path, base_port, monkeypatch):
    (tmp_path / "password").write_text("secret")
    monkeypatch.setenv("RAFTKV_ROOT_PASSWORD_FILE", str(tmp_path / "password"))
    dev = Dev(tmp_path, base_port, 1)
    dev.process.start()
    try:
        dev.until(r"leader \| n1")
    finally:
        dev.process.terminate()
