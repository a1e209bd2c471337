"""The interfaces between a replica and the network to the other nodes.

Both are used on the event loop's thread. Messages may be lost, and only those on one connection keep their order: Raft needs no
more.
"""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from typing import Protocol

from raftkv.pb.rpc import Member
from raftkv.server.peer.codec import PeerMessage
from raftkv.server.peer.rpc import PeerRequest, PeerResponse
from raftkv.server.raft.messages import InstallSnapshot, Message
from raftkv.server.threshold import Threshold

SEND_WINDOW_BYTES: Threshold = 4 * 1024 * 1024
"""Data that may wait for a connection before proposals are held back. Votes, acknowledgements and renewals queue behind it."""


class TransportHandler(Protocol):
    """The interface of a replica for the network."""

    def receive(self, message: Message) -> None:
        """A Raft message from another node arrived."""
        ...

    def rpc_received(self, message: PeerRequest | PeerResponse) -> None:
        """An RPC request or response from another node arrived."""
        ...

    def peer_disconnected(self, node_id: int) -> None:
        """That node closed a connection, so its process may have died."""
        ...

    def peer_down(self, node_id: int) -> None:
        """That node's port has refused a connection."""
        ...

    def peer_unreachable(self, node_id: int) -> None:
        """Messages to that node are being dropped."""
        ...

    def removed_from_cluster(self) -> None:
        """Another member reports that this node was removed from the cluster."""
        ...

    def roster(self) -> tuple[Iterable[Member], Iterable[int]]:
        """The members and the removed ones, for a node that wants to join."""
        ...

    async def receive_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        """Receives the rows of a snapshot (encoded SnapshotRows). Returns when they are installed.

        Raises:
            PeerError: the snapshot is incomplete, damaged or not needed.
        """
        ...


class PeerTransport(Protocol):
    """The interface of the network for a replica."""

    def send(self, messages: Iterable[PeerMessage]) -> None:
        """Sends or drops each message; never blocks. All messages to one node are sent in one write."""
        ...

    def room(self, node_id: int, drained: Callable[[], None]) -> int:
        """The bytes of proposals that may be sent to a node now. If there is no room, `drained` is called when the node has read."""
        ...

    async def send_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        """Streams a snapshot to `message.target`. Returns when it is installed there.

        Raises:
            PeerError: the target cannot be reached, or did not install it.
        """
        ...

    def set_members(self, addresses: Mapping[int, str]) -> None:
        """Sets the other nodes and their http or https URLs. Connections to other nodes are closed."""
        ...

    def set_removed(self, node_ids: Collection[int]) -> None:
        """Sets the members that were removed from the cluster. They are rejected, and informed about that."""
        ...
