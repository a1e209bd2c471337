"""Servers for the client's tests: one of each kind for all, and keys of its own for each test."""

import os
from collections.abc import AsyncIterator, Iterator

import pytest

from raftkv.client import Client
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.client.targets import OPTIONS, TARGETS

BUILTIN_ONLY = {
    "fork": "grpcio does not work after a fork",
    "test_examples_of_the_guide_work": "grpcio does not work after a fork",
    "test_a_lock_is_released_when_its_holder_is_killed": "with grpcio the kill may come before the first keepalive",
    "gevent": "grpc.aio does not work with gevent",
    "test_direct.py": "only the built-in transport makes calls in the calling thread",
    "test_channel.py": "tests the built-in transport",
    "test_server_with_tls_is_reported": "only the built-in transport detects the protocol of a port",
}
"""Parts of the ids of tests that `make test-grpcio` skips, and why."""


def pytest_runtest_setup(item):
    if os.environ.get("RAFTKV_TRANSPORT") == "grpcio":
        for part, reason in BUILTIN_ONLY.items():
            if part in item.nodeid:
                pytest.skip(reason)


@pytest.fixture(scope="session", params=TARGETS)
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    """One node, which no test stops."""
    directory = tmp_path_factory.mktemp("cluster")
    with TARGETS[request.param](directory, options=OPTIONS.get(request.param)) as cluster:
        yield cluster


@pytest.fixture
def endpoint(cluster: ServerCluster) -> str:
    return cluster.endpoints[0]


@pytest.fixture
async def client(endpoint: str) -> AsyncIterator[Client]:
    async with Client(endpoint, timeout=20.0) as client:
        yield client


@pytest.fixture
def prefix(request: pytest.FixtureRequest) -> str:
    """The start of keys that no other test uses."""
    return f"{request.node.name}/"
