"""Requests leave no reference cycles, which would keep their data in memory until a pause of the garbage collector."""

import asyncio
import socket
import sys

import aiohttp
import pytest

from raftkv.client import Client, Get, Put, Version
from raftkv.errors import FutureRevisionError, LeaseNotFoundError
from raftkv_chaos.rigs.raftkv import RaftkvCluster

REQUESTS = 100

COLLECTS_ON_DEMAND = """
import gc, os, socket, threading
from raftkv_cli.main import main

def collect(server):
    while True:
        with server.accept()[0] as connection:
            connection.sendall(b"%d" % gc.collect())

gc.disable()
listener = socket.create_server(f"\\0raftkv-collect-{os.getpid()}", family=socket.AF_UNIX)
threading.Thread(target=collect, args=[listener], daemon=True).start()
main()
"""


class Cluster(RaftkvCluster):
    program = (sys.executable, "-P", "-c", COLLECTS_ON_DEMAND, "serve")

    def collect(self):
        """Returns the number of unreachable objects in all nodes."""
        found = 0
        for node in self.nodes:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.connect(f"\0raftkv-collect-{node.process.pid}")
                found += int(connection.recv(100))
        return found


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), size=3) as running:
        yield running


async def keys(client):
    await client.put("key", "value")
    await client.get("key")
    await client.range("k", prefix=True)
    await client.txn([Version("key") > 0], [Put("key", "other"), Get("key")])
    await client.delete("key")


async def rejected(client):
    with pytest.raises(LeaseNotFoundError):
        await client.put("key", "value", lease=77)
    with pytest.raises(FutureRevisionError):
        await client.get("key", revision=2**40)
    with pytest.raises(FutureRevisionError):
        await client.compact(2**40)


async def leases(client):
    async with client.lease(ttl=60):
        pass


async def watches(client):
    async with client.watch("watched") as watch:
        await client.put("watched", "value")
        await anext(aiter(watch))


async def connections(client):
    async with Client(client.endpoints, timeout=20.0) as other:
        await watches(other)
        await leases(other)


async def gateway(client):
    async with aiohttp.ClientSession(f"http://{client.endpoints[0]}") as session:
        for lease, status in [(0, 200), (77, 404)]:
            async with session.post("/v3/kv/put", json={"key": "YQ==", "lease": lease}) as response:
                assert response.status == status
        async with session.post("/v3/watch", json={"create_request": {"key": "YQ=="}}) as response:
            assert b"created" in await response.content.readline()


@pytest.mark.parametrize("requests", [keys, rejected, leases, watches, connections, gateway])
async def test_requests_leave_no_garbage(cluster, requests):
    leader = cluster.leader().endpoint
    follower = next(endpoint for endpoint in cluster.endpoints if endpoint != leader)
    async with Client(leader, timeout=20.0) as first, Client(follower, timeout=20.0) as second:
        await asyncio.gather(requests(first), requests(second))
        while True:
            term = (await first.put("term", "")).header.raft_term
            cluster.collect()
            for _ in range(REQUESTS // 2):
                await asyncio.gather(requests(first), requests(second))
            found = cluster.collect()
            if (await first.put("term", "")).header.raft_term == term:  # an election leaves about 50 objects of the old roles
                break
        assert found < REQUESTS
