"""Requests leave no reference cycles, which would keep their data in memory until a pause of the garbage collector."""

import asyncio
import json
import socket
import sys
from urllib.parse import urlsplit

import aiohttp
import pytest

from raftkv.client import Client, Get, Put, Version
from raftkv.errors import FutureRevisionError, LeaseNotFoundError
from raftkv_chaos.rigs.raftkv import RaftkvCluster

REQUESTS = 100
WATCH = {"create_request": {"key": "YQ=="}}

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


async def peer_connections(client):
    peer = urlsplit((await client.members()).members[0].peerURLs[0])
    reader, writer = await asyncio.open_connection(peer.hostname, peer.port)
    writer.write_eof()
    await reader.read()
    writer.close()


async def gateway(client):
    async with aiohttp.ClientSession(f"http://{client.endpoints[0]}") as session:
        for lease, status in [(0, 200), (77, 404)]:
            async with session.post("/v3/kv/put", json={"key": "YQ==", "lease": lease}) as response:
                assert response.status == status
        async with session.post("/v3/watch", json=WATCH) as response:
            assert b"created" in await response.content.readline()


async def leave_gateway_stream(client, *, watches, unsent_bytes):
    body = json.dumps(WATCH) * watches
    reader, writer = await asyncio.open_connection(*client.endpoints[0].split(":"))
    writer.write(
        f"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body) + unsent_bytes}\r\n\r\n{body}".encode()
    )
    assert b"200 OK" in await reader.readline()
    writer.close()


async def disconnects_while_the_gateway_writes(client):
    await leave_gateway_stream(client, watches=200, unsent_bytes=0)


async def disconnects_while_the_gateway_reads(client):
    await leave_gateway_stream(client, watches=1, unsent_bytes=1)


async def gateway_deadlines(client):
    async with aiohttp.request(
        "POST", f"http://{client.endpoints[0]}/v3/watch", json=WATCH, headers={"Grpc-Timeout": "5m"}
    ) as response:
        assert b"deadline exceeded" in await response.read()


async def websockets(client):
    async with aiohttp.ClientSession(f"http://{client.endpoints[0]}") as session, session.ws_connect("/v3/watch") as websocket:
        await websocket.send_json(WATCH)
        assert "created" in await websocket.receive_str()


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "requests",
    [
        keys,
        rejected,
        leases,
        watches,
        connections,
        gateway,
        disconnects_while_the_gateway_writes,
        disconnects_while_the_gateway_reads,
        gateway_deadlines,
        websockets,
        peer_connections,
    ],
)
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
