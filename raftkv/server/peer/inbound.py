"""A connection that another node opened.

    accepted --TLS handshake, if any--> expects Hello --rejected--> closed
                                            | MESSAGES: messages, until either side closes
                                            | SNAPSHOT: InstallSnapshot, rows, then the response
                                            | JOIN: the members, then closed

Everything that arrives is checked before it is used, and malformed data closes the connection instead of raising an error.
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
from raftkv.server.peer.codec import MalformedFrameError, PeerMessage, decode
from raftkv.server.peer.framing import MAX_FRAME_BYTES, Deframer, pack
from raftkv.server.peer.greeting import HELLO_TIMEOUT_S, MAX_HELLO_BYTES, tune
from raftkv.server.peer.rpc import RPC_MESSAGES, PeerResponse
from raftkv.server.peer.snapshot_frames import SnapshotFrames
from raftkv.server.peer.transport import TransportHandler
from raftkv.server.raft.messages import InstallSnapshot

log = structlog.get_logger(__name__)

MAX_HELD_BYTES = 256 * 1024 * 1024
"""Limit of incomplete frames, for all connections together."""
TLS_HANDSHAKE = b"\x16\x03"
"""The first bytes of a TLS client (RFC 8446, 5.1)."""
PLAIN_TEXT_ONLY = b"only plain text is spoken here"
"""Sent to TLS clients, which fail with "wrong version number" then."""


class ConnectionOwner(Protocol):
    """The interface of the node that accepts the connection."""

    node_id: int
    receiver: TransportHandler
    tasks: asyncio.TaskGroup
    log_throttle: LogThrottle
    held_bytes: int
    received_bytes: Counter[int]
    receive_failures: Counter[int]

    @property
    def started(self) -> bool: ...
    def hello(self, target: int, purpose: pb.Hello.Purpose, refusal: str = "") -> bytes: ...
    def refusal(self, hello: pb.Hello, transport: asyncio.BaseTransport) -> str: ...
    def roster(self) -> bytes: ...
    def admit(self, connection: InboundConnection) -> bool: ...
    def register_sender(self, connection: InboundConnection) -> None: ...
    def responded(self, node_id: int) -> None: ...
    def closed(self, connection: InboundConnection) -> None: ...


def _ignore(frame: bytes) -> None:
    """Ignores what a rejected peer sends."""


class InboundConnection(asyncio.Protocol):
    """A connection that a peer opened: a Hello, then messages or a snapshot."""

    def __init__(self, peers: ConnectionOwner) -> None:
        self.source = 0  # the member that sends messages here, once it is accepted
        self.hello = pb.Hello()  # of that member
        self.handshake: asyncio.Task[None] | None = None
        self._peers = peers
        self._transport: asyncio.Transport | None = None
        self._hello_timer: asyncio.TimerHandle | None = None
        self._deframer = Deframer(MAX_HELLO_BYTES)
        self._handle: Callable[[bytes], None] = self._hello
        self._snapshot: SnapshotFrames | None = None
        self._snapshot_source = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports do not inherit from it
        if not self._peers.admit(self):
            self._transport.abort()
            return
        tune(self._transport)
        self._hello_timer = asyncio.get_running_loop().call_later(HELLO_TIMEOUT_S, self._transport.abort)

    def release(self) -> None:
        """Called when the connection is lost, or the TLS handshake failed."""
        self._handle = _ignore  # a bound method would keep this connection and its incomplete frame in a cycle
        self._peers.closed(self)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()
        elif self.handshake is not None:
            self.handshake.cancel()

    def abort(self) -> None:
        """Closes the connection at once."""
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        peers = self._peers
        peers.received_bytes[self.source] += len(data)
        try:
            for frame in self._cut(data):
                self._handle(frame)
        except (MalformedFrameError, DecodeError) as error:
            peers.receive_failures[self.source] += 1
            if peers.log_throttle.allows(f"{self.source}: {error}"):
                log.warning("malformed frame from peer", peer=f"{self.source:x}", error=str(error))
            if self._transport is not None and not self._transport.is_closing():
                self._transport.abort()

    def _cut(self, data: bytes) -> list[bytes]:
        """Returns the frames that are complete now. Raises MalformedFrameError for TLS, and if incomplete frames exceed the
        limit.
        """
        if self._hello_timer is not None and data.startswith(TLS_HANDSHAKE):
            self._write(PLAIN_TEXT_ONLY)
            self.close()
            raise MalformedFrameError("it uses TLS, but this port only accepts plain text")
        peers, deframer = self._peers, self._deframer
        before = deframer.held
        try:
            frames = deframer.feed(data)
        finally:
            peers.held_bytes += deframer.held - before
        if deframer.held > before and peers.held_bytes > MAX_HELD_BYTES:
            raise MalformedFrameError("too many incomplete frames")
        return frames

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 (asyncio's signature)
        self._stop_waiting()
        self._peers.held_bytes -= self._deframer.held
        if self._snapshot is not None:
            self._snapshot.end()
        self.release()

    def _stop_waiting(self) -> None:
        """Cancels the timeout for the Hello."""
        if self._hello_timer is not None:
            self._hello_timer.cancel()
            self._hello_timer = None

    def _write(self, frame: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(pack([frame]))

    def _hello(self, frame: bytes) -> None:
        hello = pb.Hello.FromString(frame)
        self._stop_waiting()
        assert self._transport is not None
        if hello.purpose != pb.Hello.JOIN and not self._peers.started:
            self._transport.abort()  # as if nothing listened here yet: otherwise every first start would log rejections
            return
        refusal = self._peers.refusal(hello, self._transport)
        self._write(self._peers.hello(hello.source, hello.purpose, refusal))
        self._handle = _ignore
        if refusal:
            if self._peers.log_throttle.allows(f"{hello.source}: {refusal}"):
                log.warning("peer connection rejected", source=f"{hello.source:x}", reason=refusal)
            self.close()
            return
        # Earlier versions stored values that are too large for a frame of messages.
        self._deframer.limit = MAX_HELD_BYTES if hello.purpose == pb.Hello.SNAPSHOT else MAX_FRAME_BYTES
        if hello.purpose == pb.Hello.JOIN:
            self._write(self._peers.roster())
            self.close()
        elif hello.purpose == pb.Hello.SNAPSHOT:
            self._snapshot_source = hello.source
            self._handle = self._snapshot_begins
        else:
            self.source, self.hello = hello.source, hello
            self._handle = self._message
            self._peers.register_sender(self)

    def _decode(self, frame: bytes, source: int) -> PeerMessage:
        """Decodes a frame, which must be from the member that opened this connection, and for this node."""
        message = decode(frame)
        if message.source != source or message.target != self._peers.node_id:
            raise MalformedFrameError(
                f"a message from {message.source:x} to {message.target:x} on the connection of {source:x}"
            )
        return message

    def _message(self, frame: bytes) -> None:
        message = self._decode(frame, self.source)
        if isinstance(message, InstallSnapshot):
            raise MalformedFrameError("an InstallSnapshot without its rows")
        if isinstance(message, RPC_MESSAGES):
            if isinstance(message, PeerResponse):
                self._peers.responded(self.source)
            self._peers.receiver.rpc_received(message)
        else:
            self._peers.receiver.receive(message)

    def _snapshot_begins(self, frame: bytes) -> None:
        message = self._decode(frame, self._snapshot_source)
        if not isinstance(message, InstallSnapshot):
            raise MalformedFrameError("a snapshot connection must begin with its InstallSnapshot")
        assert self._transport is not None
        self._snapshot = SnapshotFrames(self._transport)
        self._handle = self._snapshot.add
        self._peers.tasks.create_task(self._receive_snapshot(message, self._snapshot), name="snapshot from a peer")

    async def _receive_snapshot(self, message: InstallSnapshot, frames: SnapshotFrames) -> None:
        refusal = ""
        try:
            await self._peers.receiver.receive_snapshot(message, aiter(frames))
        except PeerError as error:
            refusal = str(error)
            log.warning("snapshot not installed", source=f"{message.source:x}", reason=refusal)
        self._write(self._peers.hello(message.source, pb.Hello.SNAPSHOT, refusal))
        self.close()
