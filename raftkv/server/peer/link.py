"""The connection to one member, which this node opens, and opens again when it ends.

    dialling --connected--> greeting --accepted--> open --closed, or no responses--> dialling
       ^                       |
       '----unreachable, rejected or silent: after a delay that doubles up to LAST_RETRY_S

Malformed data and invalid URLs only lead to another attempt, and to at most one line in the log.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Protocol, cast

import structlog
from google.protobuf.message import DecodeError

from raftkv._cluster.tls.log_throttle import LogThrottle
from raftkv.errors import PeerError
from raftkv.pb import raft as pb
from raftkv.server.peer.codec import MalformedFrameError
from raftkv.server.peer.dialling import Dialler, PeerNotListeningError
from raftkv.server.peer.framing import MAX_FRAME_BYTES, Deframer, pack
from raftkv.server.peer.greeting import HELLO_TIMEOUT_S, MAX_HELLO_BYTES, version_refusal
from raftkv.server.peer.transport import SEND_WINDOW_BYTES, TransportHandler

log = structlog.get_logger(__name__)

MAX_BUFFERED_BYTES = 2 * MAX_FRAME_BYTES
"""If a member leaves more data unread, its messages are dropped and the connection is opened again. Senders stay below it: entries,
proposals and RPC each have a window, which they exceed by at most one frame.
"""
MAX_SILENCE_S = 10.0
"""If a member responds to no RPC for this time, the connection is opened again. Members probe each other every second. TCP does
not notice a proxy or a process that reads the data and drops it.
"""
MAX_SILENCE_STEP_S = 2.0
"""No more of the time between two requests counts as silence, because this process may have been paused."""
FIRST_RETRY_S = 0.005
"""The successor of a dead leader campaigns when this retry fails. By then the other followers have lost their connections, too."""
LAST_RETRY_S = 1.0
TLS_ALERT = b"\x15\x03"
"""The first bytes of a TLS server's response to plain text (RFC 8446, 5.1)."""


class LinkOwner(Protocol):
    """The interface of the node that the link belongs to."""

    tasks: asyncio.TaskGroup
    dialler: Dialler
    receiver: TransportHandler
    log_throttle: LogThrottle
    sent_bytes: Counter[int]
    disconnects: Counter[int]

    def hello(self, target: int, purpose: pb.Hello.Purpose, refusal: str = "") -> bytes: ...
    def shares_history(self, hello: pb.Hello) -> bool: ...
    def receives_from(self, node_id: int) -> bool: ...
    def unreachable_but_alive(self, node_id: int, url: str) -> None: ...


class Link:
    """Sends messages to one member."""

    def __init__(self, owner: LinkOwner, node_id: int, url: str) -> None:
        self.url = url
        self._owner = owner
        self._node_id = node_id
        self._connection = _Outbound(self._lost)
        self._pause: asyncio.Future[None] | None = None
        self._task = owner.tasks.create_task(self._keep_connected(), name=f"link to {url}")

    def send(self, frames: list[bytes]) -> bool:
        """Sends the frames. Drops them and returns False if the member cannot take them."""
        transport = self._connection.transport
        if transport is None or not self._connection.welcome or transport.is_closing():
            return False
        if transport.get_write_buffer_size() > MAX_BUFFERED_BYTES:
            log.warning("peer does not read its messages, reconnecting", peer=self.url)
            transport.abort()
            return False
        data = pack(frames)
        self._owner.sent_bytes[self._node_id] += len(data)
        transport.write(data)
        return True

    @property
    def buffered(self) -> int:
        """The bytes that wait for the connection."""
        transport = self._connection.transport
        return 0 if transport is None or transport.is_closing() else transport.get_write_buffer_size()

    def room(self, drained: Callable[[], None]) -> int:
        """See PeerTransport."""
        room = SEND_WINDOW_BYTES - self.buffered
        if room <= 0:
            self._connection.drained = drained
        return room

    def expect_response(self) -> None:
        """Called for each RPC request. Ends a connection whose requests get no responses."""
        connection, now = self._connection, asyncio.get_running_loop().time()
        transport = connection.transport
        if transport is None or not connection.welcome:
            return
        if connection.requested_at is not None and not transport.get_write_buffer_size():  # otherwise the network is slow
            connection.silent_s += min(now - connection.requested_at, MAX_SILENCE_STEP_S)
        connection.requested_at = now
        if connection.silent_s >= MAX_SILENCE_S and not transport.is_closing():
            log.warning("peer does not respond, reconnecting", peer=self.url, silent_s=round(connection.silent_s))
            transport.abort()

    def retry_now(self) -> None:
        """Ends the pause between two attempts, because the member has connected to this node."""
        if self._pause is not None:
            self._pause.cancel()

    def responded(self) -> None:
        """Called for each RPC response."""
        self._connection.requested_at = None
        self._connection.silent_s = 0.0

    @property
    def open(self) -> bool:
        """Whether the member has accepted this node."""
        return self._connection.welcome

    def close(self) -> None:
        """Closes the connection and opens no other."""
        self._task.cancel()
        self._connection.close()

    async def _keep_connected(self) -> None:
        delay = FIRST_RETRY_S
        while True:
            self._connection = _Outbound(self._lost)
            was_alive = self._owner.receives_from(self._node_id)
            try:
                await self._connect(self._connection)
            except PeerNotListeningError:  # it may be starting
                if not self._owner.receives_from(self._node_id):  # otherwise only a proxy before its port has failed
                    self._owner.receiver.peer_down(self._node_id)
            except PeerError as error:
                self._warn(str(error))
            except Exception as unexpected:  # noqa: BLE001 (no error that a member causes may stop this node)
                self._warn(f"unexpected error: {unexpected!r}")
            else:
                await self._connection.ended.wait()
                delay, was_alive = FIRST_RETRY_S, False
            self._connection.abort()
            if was_alive and self._owner.receives_from(self._node_id):
                self._owner.unreachable_but_alive(self._node_id, self.url)
            self._pause = asyncio.get_running_loop().create_future()
            await asyncio.wait([self._pause], timeout=delay)
            delay = min(delay * 2, LAST_RETRY_S)

    async def _connect(self, connection: _Outbound) -> None:
        """Returns when the member has accepted this node."""
        await self._owner.dialler.connect(self.url, connection)
        try:
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                answer = await connection.greet(self._owner.hello(self._node_id, pb.Hello.MESSAGES))
        except TimeoutError as error:
            raise PeerError("it accepts connections, but does not respond") from error
        if answer.removed and self._owner.shares_history(answer):
            self._owner.receiver.removed_from_cluster()
        if answer.refusal:
            raise PeerError(f"it rejects this node: {answer.refusal}")
        if reason := version_refusal(answer):
            raise PeerError(reason)

    def _warn(self, reason: str) -> None:
        if self._owner.log_throttle.allows(f"{self.url}: {reason}"):
            log.warning("cannot connect to peer", peer=self.url, reason=reason)

    def _lost(self) -> None:
        self._owner.disconnects[self._node_id] += 1
        self._owner.receiver.peer_disconnected(self._node_id)


class _Outbound(asyncio.Protocol):
    """One connection to a member: sends a Hello, receives one, then only sends."""

    def __init__(self, lost: Callable[[], None]) -> None:
        """`lost` is called when the connection closes after the member had accepted this node."""
        self.transport: asyncio.Transport | None = None
        self.welcome = False
        self.requested_at: float | None = None
        """The time of the last RPC request; None if a response has arrived since."""
        self.silent_s = 0.0
        self.drained: Callable[[], None] | None = None
        """Called once, when the buffered data is sent."""
        self.ended = asyncio.Event()
        self._lost = lost
        self._deframer = Deframer(MAX_HELLO_BYTES)
        self._answer: asyncio.Future[pb.Hello] = asyncio.get_running_loop().create_future()

    async def greet(self, hello: bytes) -> pb.Hello:
        """Sends this node's Hello and returns the member's. Raises PeerError if none arrives."""
        if self.transport is not None:
            self.transport.write(pack([hello]))
        return await self._answer

    def close(self) -> None:
        """Sends what is buffered, and closes the connection if there is one."""
        self._answer.cancel()
        if self.transport is not None:
            self.transport.close()

    def abort(self) -> None:
        """Closes the connection at once, if there is one."""
        self._answer.cancel()
        if self.transport is not None:
            self.transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's transports do not inherit from it

    def resume_writing(self) -> None:
        drained, self.drained = self.drained, None
        if drained is not None:
            drained()

    def data_received(self, data: bytes) -> None:
        if self._answer.done():
            return  # nothing follows a Hello
        if data.startswith(TLS_ALERT):
            self._answer.set_exception(PeerError("it speaks TLS, but its peer URL begins with http://"))
            return
        try:
            for frame in self._deframer.feed(data)[:1]:
                answer = pb.Hello.FromString(frame)
                self.welcome = not (answer.refusal or version_refusal(answer))
                self._answer.set_result(answer)
        except (MalformedFrameError, DecodeError) as error:
            self._answer.set_exception(PeerError(f"malformed response from a peer: {error}"))

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 (asyncio's signature)
        self.transport = None
        self.ended.set()
        if not self._answer.done():
            self._answer.set_exception(PeerNotListeningError("it closed the connection"))
        if self.welcome:
            self.welcome = False
            self._lost()
