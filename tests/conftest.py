"""Fixtures for tests that need real servers."""

import os
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import pytest
from hypothesis import settings

import raftkv
from raftkv.embed.process import Process
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.campaigns import campaign
from tests.harness.raftkv import RaftkvCluster
from tests.harness.shell import raftkv_on_path

pytest_plugins = ["tests.suites"]

StartCluster = Callable[..., ServerCluster]

# Background jobs of a shell and nohup start with these signals ignored, and all processes that tests start would inherit that.
for number, handler in (
    (signal.SIGINT, signal.default_int_handler),
    (signal.SIGQUIT, signal.SIG_DFL),
    (signal.SIGHUP, lambda *_: None),
):
    if signal.getsignal(number) == signal.SIG_IGN:
        signal.signal(number, handler)

# Commands of raftkv give up when a node does not respond for two seconds, which happens on a busy machine.
os.environ |= {"RAFTKV_DIAL_TIMEOUT": "15s", "RAFTKV_COMMAND_TIMEOUT": "20s"}

# Without a deadline, because a busy machine may take any time for an example.
settings.register_profile("raftkv", max_examples=campaign(30, 100), deadline=None)
settings.load_profile("raftkv")


def pytest_addoption(parser):
    parser.addoption("--build", choices=("compiled", "interpreted"), help="Fail unless the tests import this build of raftkv.")


def pytest_configure(config):
    if config.getoption("build") not in {None, raftkv.build()}:
        raise pytest.UsageError(f"{raftkv.__file__} is the {raftkv.build()} build")


@pytest.fixture(autouse=True)
def _own_configuration(tmp_path_factory):
    """Embedded jobs keep the user's secret there. Another test's would make the command line probe its endpoints."""
    os.environ["XDG_CONFIG_HOME"] = str(tmp_path_factory.getbasetemp() / "configuration" / os.urandom(8).hex())


@pytest.fixture(scope="session", autouse="COVERAGE_RUN" in os.environ)
def _nodes_report_their_coverage():
    """Tests end their nodes with SIGKILL, which would lose what coverage.py has measured in them."""
    kill = Process.end

    def end(process):
        if process.running:
            os.kill(process.pid, signal.SIGTERM)
            process.ended_within(10)
        kill(process)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Process, "end", end)
        yield


@pytest.fixture
def start_cluster(tmp_path: Path) -> Iterator[StartCluster]:
    """Starts clusters (`start_cluster(RaftkvCluster, size=3)`) that end with the test; their logs show when it fails."""
    started: list[ServerCluster] = []

    def start(target: type[ServerCluster], *, size: int = 1, options: Mapping[str, str] | None = None) -> ServerCluster:
        cluster = target(tmp_path / f"{target.target}-{len(started)}", size=size, options=options)
        started.append(cluster)
        cluster.start()
        return cluster

    yield start
    for cluster in started:
        sys.stdout.write(cluster.logs())  # shown by pytest for a failed test only
        cluster.stop()


@pytest.fixture
def shell_path(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The PATH of a shell in which a test runs `raftkv`."""
    with raftkv_on_path(tmp_path_factory.mktemp("bin")) as path:
        yield path


@pytest.fixture
def raftkv_node(start_cluster: StartCluster) -> ServerCluster:
    """One raftkv node."""
    return start_cluster(RaftkvCluster)
