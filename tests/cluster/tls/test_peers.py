"""TLS between members, which authenticate each other."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from raftkv import __version__
from raftkv._cluster.tls import ClientTLS, ServerTLS, TLSSettings
from raftkv.errors import PeerError
from raftkv.server.peer.framing import pack
from raftkv.server.peer.greeting import LocalNode
from raftkv.server.peer.tcp import MAX_INBOUND, TcpTransport
from raftkv.server.raft.messages import Heartbeat
from tests.harness.certificates import Authority, Pair
from tests.server.peer.nodes import SNAPSHOT, Inbox, rows

SECONDS = 30.0
BEAT = Heartbeat(1, 2, 1, 0)


class Node:
    """A member with or without a certificate."""

    def __init__(self, node_id: int, tasks: asyncio.TaskGroup, ca: Authority, pair: Pair | None, **rules: Any) -> None:
        self.node_id = node_id
        self.inbox = Inbox()
        self.port = 0
        self.secure = pair is not None
        server = client = None
        if pair is not None:
            settings = TLSSettings(
                cert_file=pair.cert, key_file=pair.key, trusted_ca_file=ca.cert, client_cert_auth=True, flags="peer-", **rules
            )
            server, client = ServerTLS(settings), ClientTLS(settings)
        self.peers = TcpTransport(LocalNode(99, node_id, __version__), tasks, server_tls=server, client_tls=client)

    async def listen(self) -> None:
        self.port = await self.peers.listen("127.0.0.1", 0, self.inbox, secure=self.secure)

    def meet(self, other: Node, scheme: str | None = None, host: str = "127.0.0.1") -> None:
        scheme = scheme or ("https" if other.secure else "http")
        addresses = {other.node_id: f"{scheme}://{host}:{other.port}"}
        self.inbox.know(addresses)
        self.peers.set_members(addresses)


@asynccontextmanager
async def two(ca: Authority, first: Pair | None, second: Pair | None, **rules: Any) -> AsyncIterator[tuple[Node, Node]]:
    """Starts nodes 1 and 2; the rules apply to the second."""
    async with asyncio.TaskGroup() as tasks, asyncio.timeout(SECONDS):
        nodes = Node(1, tasks, ca, first), Node(2, tasks, ca, second, **rules)
        for node in nodes:
            await node.listen()
        yield nodes
        for node in nodes:
            await node.peers.close()


async def arrives(sender: Node, receiver: Node) -> None:
    while receiver.inbox.messages.empty():
        sender.peers.send([BEAT])
        await asyncio.sleep(0.001)
    assert receiver.inbox.messages.get_nowait() == BEAT


async def until_logged(logged: list[str], text: str) -> None:
    """Returns when a line with this text is logged."""
    while not any(text in line for line in logged):  # noqa: ASYNC110 (what is waited for is a line of the log)
        await asyncio.sleep(0.001)


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The reasons in the warnings about peers."""
    lines: list[str] = []

    def warning(event: str, **facts: Any) -> None:
        lines.append(f"{event} {facts}")

    for module in ("raftkv.server.peer.link", "raftkv.server.peer.inbound", "raftkv._cluster.tls.listener"):
        monkeypatch.setattr(f"{module}.log.warning", warning, raising=False)
    return lines


async def test_members_with_valid_certificates_connect(authority: Authority) -> None:
    async with two(authority, authority.issue("n1"), authority.issue("n2")) as (a, b):
        a.meet(b)
        b.meet(a)
        await arrives(a, b)
        await a.peers.send_snapshot(SNAPSHOT, rows(20))
        assert len(b.inbox.frames) == 20


async def test_a_certificate_of_another_authority_is_rejected(
    authority: Authority, other_authority: Authority, logged: list[str]
) -> None:
    async with two(authority, other_authority.issue("n1"), authority.issue("n2")) as (a, b):
        b.meet(a)
        await until_logged(logged, "its certificate was rejected: unable to get local issuer certificate")
        with pytest.raises(PeerError):
            await b.peers.send_snapshot(SNAPSHOT, rows(1))
        assert a.inbox.messages.empty()


async def test_a_member_cannot_connect_as_another_one(authority: Authority, logged: list[str]) -> None:
    intruder = authority.issue("n3", hosts=("n3.test", "10.0.0.3"))
    async with two(authority, intruder, authority.issue("n2")) as (a, b):
        b.meet(a)  # node 1 is known to be at 127.0.0.1
        a.peers.dialler._tls.context().check_hostname = False  # type: ignore[union-attr] # it has certificates
        a.meet(b)
        await until_logged(logged, "certificate for n3.test, 10.0.0.3, not for member 1 at https://127.0.0.1")
        assert b.inbox.messages.empty()


async def test_only_allowed_names_are_accepted(authority: Authority, logged: list[str]) -> None:
    async with two(authority, authority.issue("n1"), authority.issue("n2"), allowed_names=("n2",)) as (a, b):
        a.meet(b)
        await until_logged(logged, "certificate with the common name 'n1', which is not allowed")
        b.meet(a)
        await until_logged(logged, "it shows a certificate with the common name 'n1'")
        assert b.inbox.messages.empty()


async def test_both_members_log_that_only_one_of_them_uses_tls(authority: Authority, logged: list[str]) -> None:
    async with two(authority, authority.issue("n1"), None) as (a, b):
        a.meet(b, scheme="https")
        await until_logged(logged, "it does not speak TLS, but its peer URL begins with https://")
        await until_logged(logged, "it uses TLS, but this port only accepts plain text")
        b.meet(a, scheme="http")
        await until_logged(logged, "not a TLS connection")


async def test_a_member_without_a_certificate_logs_which_flag_it_needs(authority: Authority, logged: list[str]) -> None:
    async with two(authority, authority.issue("n1"), None) as (a, b):
        b.meet(a)
        await until_logged(logged, "needs TLS, and this node has no --peer-cert-file")


async def test_a_member_can_connect_while_others_use_up_the_connections(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.server.peer.tcp.MAX_INBOUND", 4)
    monkeypatch.setattr("raftkv.server.peer.tcp.HELLO_TIMEOUT_S", 0.1)
    async with two(authority, authority.issue("n1"), authority.issue("n2")) as (a, b):
        strangers = [await asyncio.open_connection("127.0.0.1", b.port) for _ in range(10)]
        a.meet(b)
        await arrives(a, b)
        assert len(b.peers._inbound) <= 4 < MAX_INBOUND
        for _, writer in strangers:
            writer.close()


async def test_connections_without_a_complete_greeting_are_closed(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.server.peer.inbound.HELLO_TIMEOUT_S", 0.05)
    async with two(authority, None, None) as (_, b):
        reader, writer = await asyncio.open_connection("127.0.0.1", b.port)
        writer.write(pack([b"x" * 100])[:50])
        assert await asyncio.gather(reader.read(), return_exceptions=True)
        assert not b.peers._inbound
        assert b.peers.held_bytes == 0
        writer.close()
