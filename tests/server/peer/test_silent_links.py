"""Connections that TCP considers healthy and that carry nothing, and slow ones that TCP would give up."""

import asyncio
import socket
from contextlib import suppress

import pytest
import uvloop
from structlog.testing import capture_logs

from raftkv import __version__
from raftkv.pb import raft as pb
from raftkv.server.peer import greeting
from raftkv.server.peer.framing import pack
from raftkv.server.peer.rpc import PeerMethod, PeerRequest, PeerResponse
from tests.server.peer.nodes import END, SECONDS, SNAPSHOT, Node, exchange, pair

PROBE = PeerRequest(1, 2, 1, PeerMethod.PROBE, b"")


@pytest.mark.parametrize("turns", range(5))
def test_a_connection_that_arrives_while_the_listener_closes_is_closed_too(turns):
    async def connect_and_close():
        async with asyncio.timeout(SECONDS), asyncio.TaskGroup() as tasks:
            node = Node(2, tasks)
            await node.listen()
            with socket.create_connection(("127.0.0.1", node.port)) as leader:
                leader.sendall(
                    pack([pb.Hello(protocol=1, cluster_id=99, source=1, target=2, version=__version__).SerializeToString()])
                )
                leader.settimeout(0)
                for _ in range(turns):
                    await asyncio.sleep(0)
                await node.peers.close()
                with suppress(ConnectionError):
                    while await asyncio.get_running_loop().sock_recv(leader, 1000):
                        pass

    uvloop.run(connect_and_close())


@pytest.mark.parametrize(
    ("pauses_s", "responds", "dialled_again"),
    [([1] * 11, False, True), ([1] * 30, True, False), ([1, 600, 1], False, False)],
    ids=["deaf peer", "healthy peer", "this process was paused"],
)
async def test_a_link_without_responses_is_dialled_again(monkeypatch, pauses_s, responds, dialled_again):
    loop = asyncio.get_running_loop()
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        await exchange(b, a)
        with capture_logs() as logs:
            for pause_s in pauses_s:
                monkeypatch.setattr(loop, "time", lambda before=loop.time, pause_s=pause_s: before() + pause_s)
                a.peers.send([PROBE])
                await exchange(b, a)  # a deaf node still campaigns
                if responds:
                    b.peers.send([PeerResponse(2, 1, 1, b"")])
                    await a.inbox.asks.get()
        b.inbox.messages = asyncio.Queue()
        await exchange(a, b)
        assert a.peers.disconnects[2] == dialled_again
        assert [line["event"] for line in logs] == ["peer does not respond, reconnecting"] * dialled_again
        await a.peers.close()
        await b.peers.close()


@pytest.mark.slow
async def test_a_snapshot_outlasts_a_closed_window(monkeypatch):
    monkeypatch.setattr(greeting, "USER_TIMEOUT_MS", 200)

    async def rows():
        for _ in range(200):
            yield bytes(256 * 1024)
        yield END

    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        receive = b.inbox.receive_snapshot

        async def receive_after_a_stall(message, frames):
            await asyncio.sleep(1.5)  # the kernel's timers need real time
            await receive(message, frames)

        b.inbox.receive_snapshot = receive_after_a_stall
        await a.peers.send_snapshot(SNAPSHOT, rows())
        assert len(b.inbox.frames) == 200
        await a.peers.close()
        await b.peers.close()
