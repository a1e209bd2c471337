import math
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack

import pytest

from raftkv.client import Client
from raftkv.tcpstore import Endpoint, Namespace, serve
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.raftkv import RaftkvCluster
from tests.tcpstore.wire_client import WireClient, connected


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("store")) as cluster:
        yield cluster


@pytest.fixture
def namespace(request: pytest.FixtureRequest) -> Namespace:
    return Namespace("a job/é", request.node.name)


@pytest.fixture
async def client(cluster: ServerCluster) -> AsyncIterator[Client]:
    async with Client(cluster.endpoints, timeout=math.inf) as client:
        yield client


@pytest.fixture
async def endpoint(client: Client, namespace: Namespace) -> AsyncIterator[Endpoint]:
    async with serve(client, namespace) as endpoint:
        yield endpoint


@pytest.fixture
async def one(endpoint: Endpoint) -> AsyncIterator[WireClient]:
    async with connected(endpoint.port) as client:
        yield client


@pytest.fixture
async def other(cluster: ServerCluster, namespace: Namespace) -> AsyncIterator[WireClient]:
    """A client of another endpoint of the same round."""
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(Client(cluster.endpoints, timeout=math.inf))
        endpoint = await stack.enter_async_context(serve(client, namespace))
        yield await stack.enter_async_context(connected(endpoint.port))
