"""Peers over TCP or TLS.

Each node connects to every other and sends on that connection; it receives on those that it accepted. So a request and its
response use two connections, and the nodes need not agree on who connects. A snapshot has a connection of its own.

    dialler                        acceptor
    Hello ------------------------>            my identity, the expected member, the purpose
          <------------------------ Hello      accepted, or the reason of the rejection
    Frame, Frame, ... ------------>            MESSAGES: until either side closes
    SnapshotRows, ... ------------>            SNAPSHOT: InstallSnapshot first, the empty SnapshotRows last
          <------------------------ Hello      installed, or the reason why not
          <------------------------ Roster     JOIN: the members, for a node that has no data yet

Members must be trusted, because Raft does not tolerate members that send false messages. So only members may connect, each with
its own identity (admission.py). With TLS and a CA both sides prove their identity by certificates, which must be valid for the
host in the member's peer URL. Without them any node can claim to be a member, so the peer port belongs on a private network.

Limits: a link that cannot send takes no proposals above SEND_WINDOW_BYTES and no large responses above MAX_RESPONSE_BACKLOG_BYTES,
and above MAX_BUFFERED_BYTES it drops messages and reconnects; at most MAX_INBOUND
connections are accepted, and one for each member's messages; both sides must complete the TLS handshake and send their Hello,
of at most MAX_HELLO_BYTES, within HELLO_TIMEOUT_S each; frames have at most MAX_FRAME_BYTES, and incomplete ones at most
MAX_HELD_BYTES together. TCP keepalive closes connections to dead machines within seconds.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping
from typing import Any

import structlog

from raftkv._cluster.tls import ClientTLS, ServerTLS, TLSListener
from raftkv._cluster.tls.log_throttle import LogThrottle
from raftkv.errors import Code, PeerError, RaftKVError, TooManyRequestsError
from raftkv.pb import raft as pb
from raftkv.server.peer.admission import Admission
from raftkv.server.peer.codec import PeerMessage, encode
from raftkv.server.peer.dialling import Dialler
from raftkv.server.peer.directory_ids import DirectoryIds
from raftkv.server.peer.framing import MAX_FRAME_BYTES, pack
from raftkv.server.peer.greeting import HELLO_TIMEOUT_S, PROTOCOL, LocalNode, allow_closed_window, read_welcome
from raftkv.server.peer.inbound import InboundConnection
from raftkv.server.peer.link import Link
from raftkv.server.peer.rpc import PeerRequest, PeerResponse
from raftkv.server.peer.transport import SEND_WINDOW_BYTES, TransportHandler
from raftkv.server.raft.messages import InstallSnapshot

__all__ = ["LocalNode", "TcpTransport"]

log = structlog.get_logger(__name__)

MAX_INBOUND = 256
"""Accepted connections in any state. A cluster needs one for each member, and one for a snapshot."""
LARGE_RESPONSE_BYTES = 128 * 1024
"""More than the response to a batch of renewals has."""
MAX_RESPONSE_BACKLOG_BYTES = 32 * 1024 * 1024
"""While more data waits for a member, it gets an error in place of a large response."""
MAX_RESPONSE_BYTES = MAX_FRAME_BYTES - 1024
WRONG_URL = "peer is connected to this node, but cannot be reached at its peer URL"
WRONG_URL_REMEDY = "if its URL has changed, start a member that knows the new one; otherwise check the URL and the firewall"


class TcpTransport:
    """The network in production. Use `async with` inside a TaskGroup, which owns the tasks that connect and receive snapshots."""

    def __init__(
        self,
        this: LocalNode,
        tasks: asyncio.TaskGroup,
        *,
        server_tls: ServerTLS | None = None,
        client_tls: ClientTLS | None = None,
        directories: DirectoryIds | None = None,
        applied_index: Callable[[], int] | None = None,
    ) -> None:
        """`applied_index` returns the index as of which the receiver knows the members; None: it has no log."""
        self._applied_index: Callable[[], int] = applied_index or (lambda: 0)
        self.this = this
        self.node_id = this.node_id
        self.tasks = tasks
        self.dialler = Dialler(client_tls)
        self._server_tls = server_tls
        self._directories = directories or DirectoryIds(this.node_id, {}, lambda _: None)
        self._admission = Admission(
            this,
            server_tls,
            self.dialler,
            tasks,
            directories=self._directories,
            members=lambda: self.receiver.roster()[0],
            applied_index=self._applied_index,
            found=self._update_links,
        )
        self.held_bytes = 0
        """Incomplete frames of all accepted connections."""
        self.log_throttle = LogThrottle(asyncio.get_running_loop().time)
        self._listeners: list[asyncio.Server] = []
        self._tls_listeners: list[TLSListener] = []
        self._links: dict[int, Link] = {}
        self._closed = False
        self._addresses: Mapping[int, str] = {}
        """The members' peer URLs, as the replica knows them."""
        self._inbound: dict[InboundConnection, None] = {}  # ordered, so that a simulated run repeats
        self._senders: dict[int, InboundConnection] = {}
        """The connection on which each node's messages arrive."""
        self.sent_bytes: Counter[int] = Counter()
        """Bytes sent to each node since the start."""
        self.received_bytes: Counter[int] = Counter()
        """Bytes received from each node; from 0 before the Hello."""
        self.send_failures: Counter[int] = Counter()
        """How often messages to a node were dropped because it was not connected."""
        self.receive_failures: Counter[int] = Counter()
        """How often a node sent malformed data."""
        self.disconnects: Counter[int] = Counter()
        """How often the connection to a node closed."""
        self.receiver: TransportHandler

    async def listen(self, host: str, port: int, receiver: TransportHandler, *, secure: bool = False) -> int:
        """Accepts peers at an address and passes their messages to `receiver`. Returns the port, which the system chooses if it
        is 0. `secure`: with TLS.

        Raises:
            OSError: the address cannot be used.
        """
        self.receiver = receiver
        if secure:
            assert self._server_tls is not None, "settings with https:// have certificates"
            secure_listener = TLSListener(
                self._server_tls, self._welcome, self.tasks.create_task, handshake_seconds=HELLO_TIMEOUT_S
            )
            self._tls_listeners.append(secure_listener)
            return await secure_listener.open(host, port)
        listener = await asyncio.get_running_loop().create_server(lambda: InboundConnection(self), host, port)
        self._listeners.append(listener)
        return _port(listener)

    def set_members(self, addresses: Mapping[int, str]) -> None:
        self._addresses = addresses
        self._update_links()
        self._learn_directories()

    def on_unknown_member(self, callback: Callable[[int], None]) -> None:
        """Sets `Admission.on_unknown`."""
        self._admission.on_unknown = callback

    def set_removed(self, node_ids: Collection[int]) -> None:
        self._admission.removed = removed = frozenset(node_ids)
        for connection in [connection for connection in self._inbound if connection.source in removed]:
            connection.close()

    def send(self, messages: Iterable[PeerMessage]) -> None:
        frames: dict[int, list[bytes]] = {}
        for message in messages:
            batch = frames.setdefault(message.target, [])
            if type(message) is PeerResponse and len(message.body) > LARGE_RESPONSE_BYTES:
                batch.append(encode(self._within_limits(message, batch)))
            else:
                batch.append(encode(message))
            if type(message) is PeerRequest and message.target in self._links:
                self._links[message.target].expect_response()
        for target, batch in frames.items():
            if (link := self._links.get(target)) is None or not link.send(batch):
                self.send_failures[target] += 1
                self.receiver.peer_unreachable(target)

    def _within_limits(self, response: PeerResponse, batch: list[bytes]) -> PeerResponse:
        """The response, or an error in its place if it would end the connection. `batch`: the frames that are sent before it."""
        link = self._links.get(response.target)
        if len(response.body) > MAX_RESPONSE_BYTES:
            code, text = Code.RESOURCE_EXHAUSTED, "raftkv: the response is too large to pass between members: call the leader"
        elif link is not None and link.buffered + sum([len(frame) for frame in batch]) > MAX_RESPONSE_BACKLOG_BYTES:
            code, text = TooManyRequestsError.code, TooManyRequestsError.text
        else:
            return response
        return PeerResponse(response.source, response.target, response.number, b"", code, text)

    def room(self, node_id: int, drained: Callable[[], None]) -> int:
        link = self._links.get(node_id)
        return SEND_WINDOW_BYTES if link is None else link.room(drained)

    async def send_snapshot(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        link = self._links.get(message.target)
        if link is None:
            raise PeerError(f"node {message.target:x} is not a member")
        reader, writer = await self.dialler.open(link.url)
        try:
            allow_closed_window(writer.transport)  # the member stops reading while its disk is behind
            writer.write(pack([self.hello(message.target, pb.Hello.SNAPSHOT), encode(message)]))
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                await read_welcome(reader)
            async for frame in frames:
                writer.write(pack([frame]))
                await writer.drain()
            await read_welcome(reader)
        except RaftKVError:  # a rejection, or an error of the disk that the frames come from
            raise
        except Exception as error:
            raise PeerError(f"snapshot to {link.url} broke off: {str(error) or 'no response'}") from error
        finally:
            writer.transport.abort()  # `close` would wait for a member that does not read

    @property
    def connected(self) -> list[int]:
        """The members that messages can be sent to now."""
        return [node_id for node_id, link in list(self._links.items()) if link.open]

    async def close(self) -> None:
        """Closes all connections and accepts no more."""
        self._closed = True
        for link in self._links.values():
            link.close()
        self._links.clear()
        for listener in self._listeners:
            listener.close()
        for secure_listener in self._tls_listeners:
            await secure_listener.close()
        for connection in list(self._inbound):
            connection.close()
        for listener in self._listeners:
            await listener.wait_closed()

    def _update_links(self) -> None:
        """Connects to all members that this node knows, or that other members have named."""
        if self._closed:  # a response that names members may arrive later
            return
        wanted = self._admission.addresses(self._addresses)
        wanted.pop(self.node_id, None)
        for node_id, link in list(self._links.items()):
            if wanted.get(node_id) != link.url:
                self._links.pop(node_id).close()
        for node_id, url in wanted.items():
            if node_id not in self._links:
                self._links[node_id] = Link(self, node_id, url)

    def _learn_directories(self) -> None:
        if self._senders and not self._closed:
            hellos = [connection.hello for connection in self._senders.values()]
            self._directories.learn(hellos, self.receiver.roster()[0], self._admission.removed)

    # --- used by the connections ---

    def hello(self, target: int, purpose: pb.Hello.Purpose, refusal: str = "") -> bytes:
        """This node's encoded Hello to `target`."""
        return pb.Hello(
            protocol=PROTOCOL,
            cluster_id=self.this.cluster_id,
            source=self.this.node_id,
            target=target,
            purpose=purpose,
            version=self.this.version,
            refusal=refusal,
            removed=target in self._admission.removed,
            directory_ids=self._directories.known,
            token_hash=self.this.token_hash,
        ).SerializeToString(deterministic=True)

    @property
    def started(self) -> bool:
        """Whether this node knows the members of its cluster. Before that it accepts only JOIN connections, and returns no
        members.
        """
        return bool(list(self.receiver.roster()[0]))

    def refusal(self, hello: pb.Hello, transport: asyncio.BaseTransport) -> str:
        """Why the node that sent `hello` on a new connection is rejected; empty if it is accepted."""
        return self._admission.refusal(hello, transport)

    def roster(self) -> bytes:
        """The encoded response to a node that wants to join."""
        members, removed = self.receiver.roster()
        return pb.Roster(
            members=[member.SerializeToString() for member in members], removed=removed, applied_index=self._applied_index()
        ).SerializeToString()

    def _welcome(self) -> InboundConnection | None:
        """The protocol of a connection that begins its TLS handshake; None if there are too many."""
        connection = InboundConnection(self)
        return connection if self.admit(connection) else None

    def admit(self, connection: InboundConnection) -> bool:
        """Counts a connection, once. Returns False if there are too many, or after `close`."""
        if self._closed:  # the event loop reports a connection some turns after it has accepted it
            return False
        if connection not in self._inbound:
            if len(self._inbound) >= MAX_INBOUND:
                return False
            self._inbound[connection] = None
        return True

    def register_sender(self, connection: InboundConnection) -> None:
        """A member sends its messages on this connection. Closes its earlier one, which is dead: members reconnect only then."""
        earlier = self._senders.get(connection.source)
        self._senders[connection.source] = connection
        if earlier is not None:
            earlier.abort()
        if connection.source in self._links:
            self._links[connection.source].retry_now()
        self._learn_directories()

    def shares_history(self, hello: pb.Hello) -> bool:
        """Whether nothing shows that the sender is of another cluster, which may have used the same member ids."""
        return hello.cluster_id == self.this.cluster_id and not self._directories.conflict(hello)

    def receives_from(self, node_id: int) -> bool:
        """Whether a member has a connection to this node."""
        return node_id in self._senders

    def unreachable_but_alive(self, node_id: int, url: str) -> None:
        """A member was connected to this node during a failed attempt to connect to it. Its peer URL may have changed."""
        if self.log_throttle.allows(f"{WRONG_URL} {url}"):
            log.warning(WRONG_URL, member=f"{node_id:x}", peer=url, remedy=WRONG_URL_REMEDY)
        self._admission.request_members()

    def responded(self, node_id: int) -> None:
        """A member has responded to an RPC, so it receives what this node sends."""
        if (link := self._links.get(node_id)) is not None:
            link.responded()

    def closed(self, connection: InboundConnection) -> None:
        """An accepted connection closed. The process of its member may have died."""
        self._inbound.pop(connection, None)
        if connection.source and self._senders.get(connection.source) is connection:
            del self._senders[connection.source]
            self.receiver.peer_disconnected(connection.source)


def _port(listener: Any) -> int:
    """The port of a listener. Its `sockets` are a tuple in asyncio and a list in uvloop, and compiled code checks types."""
    return int(listener.sockets[0].getsockname()[1])
