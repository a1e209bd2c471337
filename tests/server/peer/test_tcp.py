"""Real connections on loopback: messages arrive, strangers are refused, snapshots stream, closed connections are noticed."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import pytest
import uvloop
from structlog.testing import capture_logs

from raftkv import __version__
from raftkv.errors import PeerError
from raftkv.pb import raft as pb
from raftkv.server.peer.framing import Deframer, pack
from raftkv.server.peer.greeting import read_frame
from raftkv.server.peer.rpc import PeerRequest, PeerResponse
from raftkv.server.raft.messages import Heartbeat
from tests.server.peer.nodes import SECONDS, SNAPSHOT, Node, exchange, pair, rows


async def test_questions_travel_beside_the_messages_of_raft() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        question, answer = PeerRequest(1, 2, 9, 1, b"body"), PeerResponse(2, 1, 9, b"", 14, "no")
        a.peers.send([question])
        assert await b.inbox.asks.get() == question
        await exchange(b, a)
        b.peers.send([answer])
        assert await a.inbox.asks.get() == answer
        await a.peers.close()
        await b.peers.close()


async def test_messages_travel_both_ways() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        assert await exchange(a, b) == Heartbeat(1, 2, 1, 0)
        assert await exchange(b, a) == Heartbeat(2, 1, 1, 0)
        await a.peers.close()
        await b.peers.close()


def test_the_faster_event_loop_carries_messages_too() -> None:
    uvloop.run(test_messages_travel_both_ways())


async def test_a_closed_peer_is_noticed_and_found_again() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        await exchange(b, a)
        await b.peers.close()
        assert await a.inbox.lost.get() == 2
        again = Node(2, tasks)
        again.port = b.port
        await again.listen()
        assert await exchange(a, again) == Heartbeat(1, 2, 1, 0)
        await a.peers.close()
        await again.peers.close()


async def test_what_cannot_be_sent_is_reported() -> None:
    async with asyncio.TaskGroup() as tasks:
        a = Node(1, tasks)
        await a.listen()
        a.peers.send([Heartbeat(1, 2, 1, 0)])
        assert a.inbox.unreachable == [2]
        await a.peers.close()


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (pb.Hello(protocol=1, cluster_id=5, source=2, target=1), "this is cluster 63, not 5"),
        (pb.Hello(protocol=1, cluster_id=99, source=2, target=3), "this is member 1, not 3"),
        (pb.Hello(protocol=9, cluster_id=99, source=2, target=1), "peer protocol 9 is not supported, only 1"),
    ],
)
async def test_strangers_are_told_why_they_are_refused(hello: pb.Hello, reason: str) -> None:
    async with asyncio.TaskGroup() as tasks:
        a = Node(1, tasks)
        await a.listen()
        reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
        writer.write(pack([hello.SerializeToString(), b"more"]))
        (answer,) = Deframer().feed(await reader.read())
        assert pb.Hello.FromString(answer).refusal == reason
        writer.close()
        await a.peers.close()


async def test_nonsense_ends_the_connection_and_nothing_else() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        with suppress(ConnectionError):
            assert await reader.read() == b""
        assert await exchange(b, a) == Heartbeat(2, 1, 1, 0)
        writer.close()
        await a.peers.close()
        await b.peers.close()


async def test_a_message_that_claims_another_sender_ends_the_connection() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(b, a)
        b.peers.send([Heartbeat(3, 1, 1, 0)])
        assert await a.inbox.lost.get() == 2
        assert a.inbox.messages.empty()
        await a.peers.close()
        await b.peers.close()


async def test_a_snapshot_streams_with_backpressure() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await a.peers.send_snapshot(SNAPSHOT, rows(200))
        assert b.inbox.frames == [b"%d" % i * 1000 for i in range(200)]
        await a.peers.close()
        await b.peers.close()


async def test_the_sender_hears_why_a_snapshot_was_not_installed() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        b.inbox.refuse = "checksum differs"
        with pytest.raises(PeerError, match="checksum differs"):
            await a.peers.send_snapshot(SNAPSHOT, rows(3))
        await a.peers.close()
        await b.peers.close()


async def test_a_snapshot_to_nobody_is_an_error() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await b.peers.close()
        with pytest.raises(PeerError, match="cannot reach"):
            await a.peers.send_snapshot(SNAPSHOT, rows(1))
        await a.peers.close()


BAD_URLS = [
    "http://.example.org:2380",
    "https://.example.org:2380",
    f"http://{'x' * 64}.org:2380",
    "http://a b:2380",
    "http://",
    "x",
]


@pytest.mark.parametrize("loop", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_member_whose_url_cannot_be_dialled_ends_no_node(loop: Callable[..., None]) -> None:
    async def scenario() -> None:
        async with asyncio.TaskGroup() as tasks:
            a, b = await pair(tasks)
            a.peers.set_members({2: b.address, **dict(enumerate(BAD_URLS, start=3))})
            with pytest.raises(PeerError, match="not a valid peer URL"):
                await a.peers.send_snapshot(replace(SNAPSHOT, target=3), rows(1))
            await exchange(a, b)
            await a.peers.close()
            await b.peers.close()

    loop(scenario())


async def test_an_unforeseen_error_while_dialling_ends_no_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object, **__: object) -> None:
        monkeypatch.undo()
        raise LookupError("nobody expects it")

    async with asyncio.TaskGroup() as tasks:
        monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", fail)
        a, b = await pair(tasks)
        assert await exchange(a, b) == Heartbeat(1, 2, 1, 0)
        await a.peers.close()
        await b.peers.close()


class Silent:
    """A service that accepts connections and never answers, until the machine is itself again."""

    def __init__(self) -> None:
        self.visitors: list[asyncio.StreamWriter] = []
        self.port = 0

    async def listen(self) -> asyncio.Server:
        server = await asyncio.start_server(lambda _, writer: self.visitors.append(writer), "127.0.0.1", 0)
        self.port = server.sockets[0].getsockname()[1]
        return server

    def close(self) -> None:
        for writer in self.visitors:
            writer.close()


async def test_a_peer_that_accepts_and_stays_silent_is_dialled_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.server.peer.link.HELLO_TIMEOUT_S", 0.02)
    monkeypatch.setattr("raftkv.server.peer.tcp.HELLO_TIMEOUT_S", 0.02)
    silent = Silent()
    async with asyncio.timeout(SECONDS), asyncio.TaskGroup() as tasks, await silent.listen():
        a = Node(1, tasks)
        a.peers.set_members({2: f"127.0.0.1:{silent.port}"})
        with pytest.raises(PeerError, match="no response"):
            await a.peers.send_snapshot(SNAPSHOT, rows(1))
        while len(silent.visitors) < 4:  # noqa: ASYNC110 (connections of others)
            await asyncio.sleep(0.001)
        await a.peers.close()
        silent.close()


async def test_the_kernel_watches_every_connection_between_nodes() -> None:
    """A machine that lost power closes nothing, and on an idle connection only keepalive notices."""
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        _, writer = await a.peers.dialler.open(b.address)
        transports = [
            writer.transport,
            a.peers._links[2]._connection.transport,
            *(each._transport for each in b.peers._inbound),
        ]
        assert len(transports) >= 3
        for transport in transports:
            sock = transport.get_extra_info("socket")
            assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) <= 5
        writer.close()
        await a.peers.close()
        await b.peers.close()


@pytest.mark.parametrize("answer", [b"\xff" * 10, pb.Hello(refusal="no").SerializeToString()[:-1], b"\n\x05ab"])
async def test_a_garbled_greeting_fails_a_snapshot_and_nothing_else(answer: bytes) -> None:
    async def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(pack([answer]))
        writer.close()

    server = await asyncio.start_server(greet, "127.0.0.1", 0)
    async with asyncio.TaskGroup() as tasks, server:
        a = Node(1, tasks)
        a.peers.set_members({2: f"127.0.0.1:{server.sockets[0].getsockname()[1]}"})
        with pytest.raises(PeerError, match="malformed response from a peer"):
            await a.peers.send_snapshot(SNAPSHOT, rows(1))
        await a.peers.close()


async def test_a_snapshot_without_rows_never_reaches_raft() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        a.peers.send([SNAPSHOT])
        assert await b.inbox.lost.get() == 1
        assert b.inbox.messages.empty()
        await a.peers.close()
        await b.peers.close()


# --- who is let in ------------------------------------------------------------------------------------------------


async def refusal(port: int, **hello: int) -> str:
    """What a node says to a Hello."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(pack([pb.Hello(protocol=1, cluster_id=99, version=__version__, **hello).SerializeToString()]))
    try:
        return pb.Hello.FromString(await read_frame(reader, 1000)).refusal
    finally:
        writer.close()


@pytest.mark.parametrize("purpose", [pb.Hello.MESSAGES, pb.Hello.SNAPSHOT])
async def test_only_members_are_let_in(purpose: int) -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        assert "is not a member of the cluster" in await refusal(a.port, source=0x999, target=1, purpose=purpose)
        assert not await refusal(a.port, source=2, target=1, purpose=purpose)
        await a.peers.close()
        await b.peers.close()


async def test_a_member_that_only_others_know_yet_gets_in_and_is_answered() -> None:
    """Node 3 was added while node 1 was away. Node 1 must hear it all the same: it may lead."""
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        added = Node(3, tasks)
        await added.listen()
        b.meet([a, b, added])
        added.meet([a, b, added])
        assert await exchange(added, a) == Heartbeat(3, 1, 1, 0)
        assert await exchange(a, added) == Heartbeat(1, 3, 1, 0)
        a.meet([a, b])  # it applies its log, which is not as far yet
        assert await exchange(a, added) == Heartbeat(1, 3, 1, 0)
        a.peers.set_removed([3])
        a.meet([a, b])
        assert 3 not in a.peers._links
        for node in (a, b, added):
            await node.peers.close()


async def test_a_node_whose_known_members_are_gone_logs_the_remedy() -> None:
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await b.peers.close()
        with capture_logs() as logs:
            assert "is not a member of the cluster" in await refusal(a.port, source=3, target=1)
            while not (lines := [line for line in logs if "cannot check an unknown peer" in line["event"]]):  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        assert "add it again" in lines[0]["remedy"]
        await a.peers.close()


async def test_a_removed_member_is_told_so() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        a.peers.set_removed([2])
        a.meet([a])
        while not b.inbox.expulsions:  # noqa: ASYNC110 (said by the other node)
            await asyncio.sleep(0.001)
        await a.peers.close()
        await b.peers.close()


async def test_a_node_without_members_looks_like_one_that_has_not_started() -> None:
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        a.inbox.members = []
        with pytest.raises(asyncio.IncompleteReadError):
            await refusal(a.port, source=2, target=1)
        assert not await refusal(a.port, purpose=pb.Hello.JOIN)
        a.meet([a, b])
        assert await exchange(b, a) == Heartbeat(2, 1, 1, 0)
        await a.peers.close()
        await b.peers.close()


async def test_members_that_become_known_after_the_end_are_not_dialled() -> None:
    async with asyncio.timeout(10), asyncio.TaskGroup() as tasks:  # it ends when no link is left
        a, b = await pair(tasks)
        for node in (a, b):
            await node.peers.close()
            node.meet([a, b])
