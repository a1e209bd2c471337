"""An in-memory network between the nodes of one process, on one event loop. Every message passes the codec, as over TCP."""

from asyncio import AbstractEventLoop
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping

from raftkv.errors import PeerError
from raftkv.server.peer.codec import PeerMessage, decode, encode
from raftkv.server.peer.rpc import RPC_MESSAGES
from raftkv.server.peer.transport import SEND_WINDOW_BYTES, TransportHandler
from raftkv.server.raft.messages import InstallSnapshot


class MemoryNetwork:
    """Connects the replicas of one process, and can partition them. Messages arrive in the loop's next turn, in order."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._receivers: dict[int, TransportHandler] = {}
        self._cut: set[tuple[int, int]] = set()
        self._expelled: dict[int, frozenset[int]] = {}

    def join(self, node_id: int, receiver: TransportHandler) -> MemoryTransport:
        """Connects a replica, in place of an earlier one with that id."""
        self._receivers[node_id] = receiver
        return MemoryTransport(self, node_id)

    def leave(self, node_id: int) -> None:
        """The process of that node ends: the others see their connections close."""
        self._receivers.pop(node_id, None)
        for receiver in self._receivers.values():
            receiver.peer_disconnected(node_id)

    def cut(self, source: int, target: int) -> None:
        """Drops all messages from `source` to `target` from now on."""
        self._cut.add((source, target))

    def isolate(self, node_id: int) -> None:
        """Drops all messages from and to a node."""
        for other in self._receivers:
            self._cut |= {(node_id, other), (other, node_id)}

    def expel(self, node_id: int, removed: Collection[int]) -> None:
        """Makes a node answer messages of `removed` members with the information that they were removed."""
        self._expelled[node_id] = frozenset(removed)

    def heal(self) -> None:
        """Removes all partitions."""
        self._cut.clear()

    def unreachable(self, message: PeerMessage) -> None:
        """Notifies the sender of a dropped message if its target does not run. A partition is not noticed."""
        if message.target not in self._receivers and (sender := self._receivers.get(message.source)) is not None:
            sender.peer_unreachable(message.target)

    def post(self, message: PeerMessage) -> bool:
        """Sends a message. Returns False if a partition drops it or its target does not run."""
        if self._way(message) is None:
            return False
        self._loop.call_soon(self._deliver, encode(message))
        return True

    def _deliver(self, frame: bytes) -> None:
        message = decode(frame)
        if (receiver := self._way(message)) is None:
            return
        if message.source in self._expelled.get(message.target, ()):
            if (sender := self._receivers.get(message.source)) is not None:
                sender.removed_from_cluster()
        elif isinstance(message, RPC_MESSAGES):
            receiver.rpc_received(message)
        else:
            receiver.receive(message)

    async def stream(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        """Sends a snapshot."""
        receiver = self._way(message)
        if receiver is None:
            raise PeerError(f"node {message.target:x} cannot be reached")
        await receiver.receive_snapshot(message, frames)

    def _way(self, message: PeerMessage) -> TransportHandler | None:
        if (message.source, message.target) in self._cut:
            return None
        return self._receivers.get(message.target)


class MemoryTransport:
    """One node's end of a MemoryNetwork. Nodes need no URLs."""

    def __init__(self, network: MemoryNetwork, node_id: int) -> None:
        self._network = network
        self._node_id = node_id

    def send(self, messages: Iterable[PeerMessage]) -> None:
        for message in messages:
            if not self._network.post(message):
                self._network.unreachable(message)

    def room(self, node_id: int, drained: Callable[[], None]) -> int:  # noqa: ARG002 (nothing is buffered)
        return SEND_WINDOW_BYTES

    async def send_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        await self._network.stream(message, frames)

    def set_members(self, addresses: Mapping[int, str]) -> None:
        """No-op: there are no connections to open."""

    def set_removed(self, node_ids: Collection[int]) -> None:
        self._network.expel(self._node_id, node_ids)
