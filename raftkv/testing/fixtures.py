"""The plugin for pytest, which finds it through the entry point `pytest11`."""

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

import raftkv.testing

if TYPE_CHECKING:
    from raftkv.client import BlockingClient


def pytest_configure(config: pytest.Config) -> None:
    """Registers the marker."""
    config.addinivalue_line("markers", "raftkv(nodes=1, options=None): the arguments of the fixture raftkv_cluster")


@pytest.fixture
def raftkv_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> "Iterator[raftkv.testing.Cluster]":
    """A new raftkv cluster, also named by RAFTKV_ENDPOINTS. `@pytest.mark.raftkv(nodes=3)` sets its size."""
    marker = request.node.get_closest_marker("raftkv", pytest.mark.raftkv.mark)
    with raftkv.testing.Cluster(*marker.args, **marker.kwargs) as cluster:
        monkeypatch.setenv("RAFTKV_ENDPOINTS", ",".join(cluster.endpoints))
        for name in ("USER", "PASSWORD", "CACERT", "CERT", "KEY"):  # those of another cluster
            monkeypatch.delenv(f"RAFTKV_{name}", raising=False)
        failures = request.session.testsfailed
        yield cluster
        if request.session.testsfailed > failures:
            sys.stdout.write(cluster.logs())


@pytest.fixture
def raftkv_client(raftkv_cluster: "raftkv.testing.Cluster") -> "BlockingClient":
    """A BlockingClient of `raftkv_cluster`."""
    return raftkv_cluster.client()
