"""Peers on real sockets, with inboxes for what they receive."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping

from raftkv import __version__
from raftkv.errors import PeerError
from raftkv.pb import rpc
from raftkv.server.peer.greeting import LocalNode
from raftkv.server.peer.rpc import PeerRequest, PeerResponse
from raftkv.server.peer.tcp import TcpTransport
from raftkv.server.raft.messages import Heartbeat, InstallSnapshot, Membership, Message, SnapshotMetadata

SECONDS = 10.0
END = b"end"
SNAPSHOT = InstallSnapshot(1, 2, 7, SnapshotMetadata(10, 6, Membership((1, 2))))


class Inbox:
    """A receiver that remembers, and can be waited for."""

    def __init__(self) -> None:
        self.messages: asyncio.Queue[Message] = asyncio.Queue()
        self.asks: asyncio.Queue[PeerRequest | PeerResponse] = asyncio.Queue()
        self.lost: asyncio.Queue[int] = asyncio.Queue()
        self.unreachable: list[int] = []
        self.frames: list[bytes] = []
        self.refuse = ""
        self.expulsions = 0
        self.members = [rpc.Member(ID=node_id, peerURLs=["http://127.0.0.1:1"]) for node_id in (1, 2)]

    def receive(self, message: Message) -> None:
        self.messages.put_nowait(message)

    def rpc_received(self, message: PeerRequest | PeerResponse) -> None:
        self.asks.put_nowait(message)

    def peer_disconnected(self, node_id: int) -> None:
        self.lost.put_nowait(node_id)

    def peer_down(self, node_id: int) -> None:
        """No-op."""

    def peer_unreachable(self, node_id: int) -> None:
        self.unreachable.append(node_id)

    def removed_from_cluster(self) -> None:
        self.expulsions += 1

    def roster(self) -> tuple[Iterable[rpc.Member], Iterable[int]]:
        return self.members, [9]

    def know(self, addresses: Mapping[int, str]) -> None:
        """The members, and where they are."""
        self.members = [rpc.Member(ID=node_id, peerURLs=[url]) for node_id, url in addresses.items()]

    async def receive_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        assert message == SNAPSHOT
        async for frame in frames:
            if frame == END:
                break
            self.frames.append(frame)
        if self.refuse:
            raise PeerError(self.refuse)


class Node:
    """One end: peers and an inbox."""

    def __init__(self, node_id: int, tasks: asyncio.TaskGroup, cluster_id: int = 99) -> None:
        self.node_id = node_id
        self.inbox = Inbox()
        self.peers = TcpTransport(LocalNode(cluster_id, node_id, __version__), tasks)
        self.port = 0

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def listen(self) -> None:
        self.port = await self.peers.listen("127.0.0.1", self.port, self.inbox)

    def meet(self, others: Iterable[Node]) -> None:
        addresses = {node.node_id: node.address for node in others}
        self.inbox.know(addresses)
        self.peers.set_members(addresses)


async def exchange(sender: Node, receiver: Node) -> Message:
    """Sends heartbeats until the connection is up and one arrives."""
    beat = Heartbeat(sender.node_id, receiver.node_id, 1, 0)
    while receiver.inbox.messages.empty():
        sender.peers.send([beat])
        await asyncio.sleep(0.001)
    return await receiver.inbox.messages.get()


async def pair(tasks: asyncio.TaskGroup, **second: int) -> tuple[Node, Node]:
    a, b = Node(1, tasks), Node(2, tasks, **second)
    for node in (a, b):
        await node.listen()
    for node in (a, b):
        node.meet([a, b])
    return a, b


async def rows(count: int) -> AsyncIterator[bytes]:
    for i in range(count):
        yield b"%d" % i * 1000
    yield END
