"""The simulated network between nodes, which can lose, repeat, delay and reorder messages.

Without faults, messages on a link arrive in order, as on one connection. With packet faults each has its own delay, as if
connections broke and were opened again. Every message is encoded and decoded.

A cut link between clients and nodes loses nothing: data arrives when the link works again, as with TCP, maybe long after the
sender has given up.

Forwarded proposals are never repeated. They are not part of Raft's protocol, which tolerates duplicates, and TCP repeats nothing
(raftkv.server.peer.transport sends or drops each message).
"""

import asyncio
import random
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Mapping
from contextlib import aclosing
from struct import Struct
from typing import Any, Protocol

from raftkv.errors import PeerError, RaftKVError, StorageError
from raftkv.server.peer import transport
from raftkv.server.peer.codec import PeerMessage, decode, encode
from raftkv.server.peer.directory_ids import DirectoryIds
from raftkv.server.peer.rpc import RPC_MESSAGES
from raftkv.server.peer.transport import PeerTransport
from raftkv.server.raft.messages import InstallSnapshot, Message, Propose
from raftkv.server.replica.replica import Replica
from raftkv_chaos.faults import Link, PacketFaults
from raftkv_chaos.sim.machine.machine_time import MachineTime

LATENCY_S = (0.0002, 0.002)
"""The latency of a message without faults."""
STREAM_TIMEOUT_S = 5.0
"""A snapshot stream fails after its link has been cut or clogged for this time."""
POLL_INTERVAL_S = 0.1
MAX_QUEUE_S = 2.0
"""Bounds the wait for a link with little bandwidth, so that its backlog ends soon after the fault."""
_TRACE_HEADER = Struct("<dqq")
ORDER_GAP_S = 1e-9
"""The least interval between two messages of a connection, because timers with the same time have no defined order."""


class ConnectedNode(Protocol):
    """A running node, as seen by the network."""

    number: int
    replica: Replica
    time: MachineTime
    directories: DirectoryIds

    @property
    def tasks(self) -> asyncio.TaskGroup:
        """Cancelled when the node stops."""
        ...

    def on_failpoint(self, point: str) -> None:
        """Called at each failpoint."""
        ...

    def on_send(self, message: Message) -> None:
        """Called before a Raft message is sent."""
        ...


class Connections(Protocol):
    """Peer transports over simulated TCP (raftkv_chaos.sim.machine.sockets), used instead of single messages."""

    def join(self, member_id: int, node: ConnectedNode) -> PeerTransport:
        """Connects a node that starts."""
        ...


class SimNetwork:
    """All links. Nodes have member ids; faults refer to machine numbers."""

    def __init__(self, loop: asyncio.AbstractEventLoop, rng: random.Random) -> None:
        self._loop = loop
        self._rng = rng
        self._nodes: dict[int, ConnectedNode] = {}
        self.numbers: dict[int, int] = {}
        """The number of each machine, by member id."""
        self.connections: Connections | None = None
        """Set if nodes use simulated TCP."""
        self._cuts: dict[Link, int] = {}
        self._clogs: dict[Link, int] = {}
        self._packet_faults: list[tuple[frozenset[Link], PacketFaults]] = []
        self._clogged: dict[Link, list[tuple[int, bytes]]] = {}
        self._held: dict[Link, list[tuple[Callable[..., object], tuple[Any, ...]]]] = {}
        """Between clients and nodes: callbacks that wait until the link works again."""
        self._last: dict[Link, float] = {}
        self._busy_until: dict[Link, float] = {}
        self._removed: dict[int, frozenset[int]] = {}
        self.trace = 0
        """A checksum of all deliveries and their times."""
        self.delivered = 0

    # --- nodes --------------------------------------------------------------------------------------------------

    def join(self, member_id: int, node: ConnectedNode) -> PeerTransport:
        """Connects a node that starts."""
        if self.connections is not None:
            return self.connections.join(member_id, node)
        self._nodes[member_id] = node
        self.numbers[member_id] = node.number
        return SimTransport(self, member_id, node)

    def leave(self, member_id: int, *, notify_peers: bool) -> None:
        """Disconnects a node that stops. With `notify_peers`, its peers see the connections close."""
        self._nodes.pop(member_id, None)
        for node in self._nodes.values() if notify_peers else ():
            if (self.numbers[member_id], node.number) not in self._cuts:
                node.time.call_soon(node.replica.peer_disconnected, member_id)

    # --- faults ----------------------------------------------------------------------------------------------------

    def cut(self, links: Iterable[Link]) -> None:
        """Drops all messages on these links."""
        for link in links:
            self._cuts[link] = self._cuts.get(link, 0) + 1

    def restore(self, links: Iterable[Link]) -> None:
        """Reverts `cut`."""
        _decrement(self._cuts, links)
        self._release()

    def clog(self, links: Iterable[Link]) -> None:
        """Holds back all messages on these links."""
        for link in links:
            self._clogs[link] = self._clogs.get(link, 0) + 1

    def unclog(self, links: Iterable[Link]) -> None:
        """Reverts `clog`: the messages arrive."""
        links = list(links)
        _decrement(self._clogs, links)
        for link in links:
            if link not in self._clogs:
                for target, frame in self._clogged.pop(link, ()):
                    self._loop.call_later(self._latency_s(), self._arrive, link, target, frame)

    def start_packet_faults(self, links: frozenset[Link], faults: PacketFaults) -> None:
        """Starts packet faults on these links; an empty set stands for all links."""
        self._packet_faults.append((links, faults))

    def end_packet_faults(self, faults: PacketFaults) -> None:
        """Ends packet faults."""
        self._packet_faults = [each for each in self._packet_faults if each[1] is not faults]

    def heal(self) -> None:
        """Ends all faults."""
        self._cuts.clear()
        self._release()
        self._packet_faults.clear()
        self.unclog(list(self._clogs) * 10)

    # --- connections -----------------------------------------------------------------------------------------------

    def passes(self, link: Link) -> bool:
        """Returns whether the link transfers data."""
        return link not in self._cuts and link not in self._clogs

    def is_sound(self) -> bool:
        """Returns whether no link has a fault."""
        return not (self._cuts or self._clogs or self._packet_faults)

    def extra_delay_s(self, link: Link, retransmit_s: float) -> float:
        """Returns the additional latency of a packet. A lost one is retransmitted after `retransmit_s`."""
        delay_s = 0.0
        for faults in self._faults_on(link):
            delay_s += faults.delay_s + faults.jitter_s * self._rng.random()
            while self._rng.random() < faults.loss:
                delay_s += retransmit_s
        return delay_s

    def transmit(self, link: Link, size: int) -> float:
        """Queues bytes on a link. Returns the seconds until its bandwidth has let them pass."""
        rates = [faults.bytes_per_s for faults in self._faults_on(link) if faults.bytes_per_s]
        if not rates:
            return 0.0
        now = self._loop.time()
        queued_s = max(0.0, self._busy_until.get(link, now) - now)
        delay_s = min(queued_s + size / min(rates), MAX_QUEUE_S)
        self._busy_until[link] = now + delay_s
        return delay_s

    def arrived(self, link: Link, data: bytes) -> None:
        """Adds a delivery to the trace."""
        self.trace = zlib.crc32(data, zlib.crc32(_TRACE_HEADER.pack(self._loop.time(), *link), self.trace))
        self.delivered += 1

    # --- clients ---------------------------------------------------------------------------------------------------

    def is_cut(self, link: Link) -> bool:
        """Returns whether the link is cut."""
        return link in self._cuts

    def when_connected(self, link: Link, arrive: Callable[..., object], *args: Any) -> None:
        """Calls back at once, or when the link between client and node works again."""
        if link in self._cuts:
            self._held.setdefault(link, []).append((arrive, args))
        else:
            arrive(*args)

    def _release(self) -> None:
        for link in [link for link in self._held if link not in self._cuts]:
            for arrive, args in self._held.pop(link):
                self._loop.call_soon(arrive, *args)

    # --- messages --------------------------------------------------------------------------------------------------

    def post(self, message: PeerMessage) -> None:
        """Sends a message, subject to the faults of its link."""
        target = message.target
        node = self._nodes.get(target)
        if node is None:
            self._unreachable(message)
            return
        link = (self.numbers[message.source], node.number)
        if link in self._cuts:
            return
        frame = encode(message)
        if link in self._clogs:
            self._clogged.setdefault(link, []).append((target, frame))
            return
        active_faults = self._faults_on(link)
        for faults in active_faults:
            if self._rng.random() < faults.loss:
                return
        self._schedule_delivery(link, target, frame, active_faults)
        for faults in active_faults:
            if not isinstance(message, Propose) and self._rng.random() < faults.duplication:
                self._schedule_delivery(link, target, frame, active_faults)

    def _unreachable(self, message: PeerMessage) -> None:
        sender = self._nodes.get(message.source)
        if sender is not None:
            sender.time.call_soon(sender.replica.peer_unreachable, message.target)

    def _faults_on(self, link: Link) -> list[PacketFaults]:
        if not self._packet_faults:
            return []
        return [faults for links, faults in self._packet_faults if not links or link in links]

    def _schedule_delivery(self, link: Link, target: int, frame: bytes, active_faults: list[PacketFaults]) -> None:
        arrival = self._loop.time() + self._latency_s()
        if active_faults:
            arrival += self.transmit(link, len(frame))
            for faults in active_faults:
                arrival += faults.delay_s + faults.jitter_s * self._rng.random()
        else:
            arrival = max(arrival, self._last.get(link, 0.0) + ORDER_GAP_S)
            self._last[link] = arrival
        self._loop.call_at(arrival, self._arrive, link, target, frame)

    def _latency_s(self) -> float:
        return self._rng.uniform(*LATENCY_S)

    def _arrive(self, link: Link, target: int, frame: bytes) -> None:
        node = self._nodes.get(target)
        if node is None or link in self._cuts:
            return
        self.arrived(link, frame)
        node.time.deliver(self._deliver, node, frame)

    def _deliver(self, node: ConnectedNode, frame: bytes) -> None:
        message = decode(frame)
        if message.source in self._removed.get(message.target, ()):
            self._notify_removed(message.source)
        elif isinstance(message, RPC_MESSAGES):
            node.replica.rpc_received(message)
        else:
            node.replica.receive(message)

    # --- removed members -------------------------------------------------------------------------------------------

    def set_removed(self, member_id: int, removed: Collection[int]) -> None:
        """Sets the members that this node knows to be removed, so that it can reject them."""
        self._removed[member_id] = frozenset(removed)

    def _notify_removed(self, member_id: int) -> None:
        node = self._nodes.get(member_id)
        if node is not None:
            node.time.call_soon(node.replica.removed_from_cluster)

    # --- snapshots -------------------------------------------------------------------------------------------------

    async def stream(self, message: InstallSnapshot, frames: AsyncGenerator[bytes]) -> None:
        """Transfers a snapshot."""
        await asyncio.sleep(self._latency_s())
        node = self._nodes.get(message.target)
        link = (self.numbers[message.source], self.numbers.get(message.target, 0))
        if node is None or link in self._cuts:
            raise PeerError(f"node {message.target:x} is unreachable")
        arrival = node.tasks.create_task(self._receive(node, message, self._transfer(link, frames)))
        try:
            await asyncio.wait([arrival])
        except asyncio.CancelledError:
            arrival.cancel()
            await asyncio.wait([arrival])
            raise
        if arrival.cancelled() or (error := arrival.result()) is not None:
            raise PeerError("connection reset" if arrival.cancelled() else str(error))

    @staticmethod
    async def _receive(node: ConnectedNode, message: InstallSnapshot, chunks: AsyncGenerator[bytes]) -> RaftKVError | None:
        """Returns the receiver's error, which the sender reports."""
        async with aclosing(chunks):
            try:
                await node.replica.receive_snapshot(message, chunks)
            except PeerError as error:
                return error
            except StorageError as error:  # it ends the task of a real node's connection, and with it the process
                node.replica.fail(error)
                return error
        return None

    async def _transfer(self, link: Link, frames: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
        async with aclosing(frames):
            async for frame in frames:
                await self._wait_for_link(link)
                yield frame

    async def _wait_for_link(self, link: Link) -> None:
        await asyncio.sleep(self._latency_s())
        stalled_s = 0.0
        while link in self._cuts or link in self._clogs:
            await asyncio.sleep(POLL_INTERVAL_S)
            stalled_s += POLL_INTERVAL_S
            if stalled_s >= STREAM_TIMEOUT_S:
                raise PeerError("connection timed out")


def _decrement(counts: dict[Link, int], links: Iterable[Link]) -> None:
    for link in links:
        counts[link] = counts.get(link, 0) - 1
        if counts[link] <= 0:
            del counts[link]


class SimTransport:
    """The peer transport of one node."""

    def __init__(self, network: SimNetwork, member_id: int, node: ConnectedNode) -> None:
        self._network = network
        self._member_id = member_id
        self._node = node

    def send(self, messages: Iterable[PeerMessage]) -> None:
        node = self._node
        node.on_failpoint("raftBeforeLeaderSend" if node.replica.is_leader else "raftBeforeFollowerSend")
        for message in messages:
            if not isinstance(message, RPC_MESSAGES):
                node.on_send(message)
            self._network.post(message)

    def room(self, node_id: int, drained: Callable[[], None]) -> int:  # noqa: ARG002 (nothing is buffered)
        return transport.SEND_WINDOW_BYTES

    async def send_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        self._node.on_failpoint("raftBeforeSaveSnap")
        assert isinstance(frames, AsyncGenerator), "needs aclose()"
        await self._network.stream(message, frames)

    def set_members(self, addresses: Mapping[int, str]) -> None:  # noqa: ARG002 (there are no addresses)
        """Only a failpoint: called at every start and when a configuration change is applied."""
        self._node.on_failpoint("beforeApplyOneConfChange")

    def set_removed(self, node_ids: Collection[int]) -> None:
        self._network.set_removed(self._member_id, node_ids)
