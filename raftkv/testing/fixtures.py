"""The plugin for pytest, which finds it through the entry point `pytest11`."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

import raftkv.testing

if TYPE_CHECKING:
    from raftkv.client import BlockingClient

_SETTING = "raftkv_session_cluster"
_SESSION_CLUSTER = pytest.StashKey["raftkv.testing.Cluster"]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Registers the settings."""
    parser.addini(_SETTING, "start one raftkv cluster before collection, for clients created at import", type="bool")
    parser.addini("raftkv_session_nodes", "the number of its members", default="1")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Runs before conftest.py and plugins such as pytest-django, which may import the application."""
    _start_session_cluster(early_config)


@pytest.hookimpl(specname="pytest_load_initial_conftests")
def pytest_export_again(early_config: pytest.Config) -> None:
    """Plugins that set variables also try to run first, and may have named another cluster since."""
    if _SESSION_CLUSTER in early_config.stash:
        patch = pytest.MonkeyPatch()
        early_config.add_cleanup(patch.undo)
        _export(early_config.stash[_SESSION_CLUSTER], patch)


def pytest_configure(config: pytest.Config) -> None:
    """Registers the marker."""
    config.addinivalue_line("markers", "raftkv(nodes=1, options=None, ...): the arguments of the fixture raftkv_cluster")
    _start_session_cluster(config)  # if a conftest.py has loaded this plugin


def _start_session_cluster(config: pytest.Config) -> None:
    if not config.getini(_SETTING) or _SESSION_CLUSTER in config.stash:
        return
    nodes = str(config.getini("raftkv_session_nodes"))
    if not nodes.isdecimal() or int(nodes) < 1:
        raise pytest.UsageError(f"raftkv_session_nodes must be a number from 1 on, not {nodes!r}")
    from raftkv.client.loop_thread import temporary_loop_thread  # noqa: PLC0415 (loads the client)

    stack = ExitStack()
    config.add_cleanup(stack.close)
    # conftest.py may apply gevent's patches, which break the lock of that import unless the process has only one thread.
    with temporary_loop_thread():
        cluster = stack.enter_context(raftkv.testing.Cluster(int(nodes)))
    _export(cluster, stack.enter_context(pytest.MonkeyPatch.context()))
    config.stash[_SESSION_CLUSTER] = cluster


def _export(cluster: "raftkv.testing.Cluster", patch: pytest.MonkeyPatch) -> None:
    for name in ("USER", "PASSWORD", "PASSWORD_FILE", "CACERT", "CERT", "KEY"):  # those of another cluster
        patch.delenv(f"RAFTKV_{name}", raising=False)
    for name, value in cluster.environment().items():
        patch.setenv(name, value)


@pytest.fixture(autouse=True)
def _raftkv_guard(request: pytest.FixtureRequest) -> Iterator[None]:
    """Also rejects the stray calls of a test's other fixtures. A plugin's autouse fixture begins before them, and ends after them."""
    with pytest.MonkeyPatch.context() as patch:
        if "raftkv_cluster" in request.fixturenames:
            from raftkv.testing.stray_calls import reject_stray_calls  # noqa: PLC0415 (loads the client)

            cluster = request.config.stash.get(_SESSION_CLUSTER, None)
            reject_stray_calls(() if cluster is None else cluster.endpoints, patch)
        yield


@pytest.fixture
def raftkv_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> "Iterator[raftkv.testing.Cluster]":
    """A new raftkv cluster, also named by RAFTKV_ENDPOINTS. `@pytest.mark.raftkv(nodes=3)` sets its size.

    With the setting `raftkv_session_cluster`, a test without that marker gets the cluster of the session. A client of
    another cluster that was created before the test raises ConfigError instead of sending a request.
    """
    from raftkv.testing.stray_calls import reject_stray_calls  # noqa: PLC0415 (loads the client)

    marker = request.node.get_closest_marker("raftkv", pytest.mark.raftkv.mark)
    with ExitStack() as stack:
        cluster = request.config.stash.get(_SESSION_CLUSTER, None)
        if cluster is None or marker.args or marker.kwargs:
            cluster = stack.enter_context(raftkv.testing.Cluster(*marker.args, **marker.kwargs))
        else:
            stack.callback(cluster._clients_and_links.close)  # noqa: SLF001 (of this package)
            stack.callback(cluster.heal)
        _export(cluster, monkeypatch)
        reject_stray_calls(cluster.endpoints, stack.enter_context(pytest.MonkeyPatch.context()))
        failures = request.session.testsfailed
        yield cluster
        if request.session.testsfailed > failures:
            sys.stdout.write(cluster.logs())


@pytest.fixture
def raftkv_client(raftkv_cluster: "raftkv.testing.Cluster") -> "BlockingClient":
    """A BlockingClient of `raftkv_cluster`."""
    return raftkv_cluster.client()
