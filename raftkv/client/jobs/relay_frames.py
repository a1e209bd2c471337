"""The frames between a worker (relay_link.py) and the relay of its agent (relay.py), on a socket in Linux's abstract namespace.

worker                  relay
HELLO   -->             once: its world and its identity. A relay with another identity closes the connection
        <--  STATUS     the job's status for this node, now and after each change
CALL    -->             the name of a method, a space, and the request
        <--  RESPONSE, or ERROR with a gRPC code and a text, or REFUSED: make this call yourself
CANCEL  -->             the worker no longer waits for a call
PING   <-->             the agent's event loop is running. A ping with a number precedes a call, and is always returned,
                        with the body DISCONNECTED while the cluster does not respond to the agent
"""

import asyncio
import os
import socket
import struct
from collections.abc import Callable
from typing import cast

from raftkv.client.jobs.calls import JobClient

HELLO, STATUS, CALL, RESPONSE, ERROR, REFUSED, CANCEL, PING = range(8)
DISCONNECTED = b"disconnected"
MAX_CALL_BYTES = 64 * 1024
_VERSION = 1
_HEAD = struct.Struct(">BQI")
"""The kind, the number of the call or the token of the world, and the length of the body."""


def identity(calls: JobClient, job: str, node: str) -> bytes:
    """An agent speaks only for a client with its own cluster, user and certificate."""
    certificate = getattr(getattr(calls, "_tls", None), "cert_file", None)
    return repr((_VERSION, sorted(calls.endpoints), getattr(calls, "_user", None), str(certificate), job, node)).encode()


def user_of(connection: socket.socket) -> int:
    """Returns the user of the process at the other end. An abstract address has no permissions."""
    _process, user, _group = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return int(user)


class FrameConnection(asyncio.Protocol):
    """One end of a connection. It closes unless the other process has the same user."""

    def __init__(
        self, on_frame: Callable[[int, int, bytes], None], on_close: Callable[[], None], max_bytes: int = 1 << 32
    ) -> None:
        self._on_frame = on_frame
        self._on_close = on_close
        self._max_bytes = max_bytes
        self._transport: asyncio.Transport | None = None
        self._received = bytearray()
        self.congested = False
        """Whether the other end has stopped reading."""
        self.on_drained: Callable[[], None] = lambda: None

    def send(self, kind: int, number: int = 0, body: bytes = b"") -> None:
        """Does nothing if the connection is closed."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(_HEAD.pack(kind, number, len(body)) + body)

    def close(self) -> None:
        """Closes at once, and calls `on_close` the first time."""
        if (transport := self._transport) is not None:
            self._transport = None
            transport.abort()
            self._on_close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if user_of(transport.get_extra_info("socket")) != os.geteuid():
            self.close()

    def connection_lost(self, _error: Exception | None) -> None:
        if self._transport is not None:
            self._transport = None
            self._on_close()

    def pause_writing(self) -> None:
        self.congested = True

    def resume_writing(self) -> None:
        self.congested = False
        self.on_drained()

    def data_received(self, data: bytes) -> None:
        received = self._received
        received += data
        while self._transport is not None and len(received) >= _HEAD.size:
            kind, number, size = _HEAD.unpack_from(received)
            if size > self._max_bytes:
                self.close()
            if size > self._max_bytes or len(received) < _HEAD.size + size:
                return
            body = bytes(received[_HEAD.size : _HEAD.size + size])
            del received[: _HEAD.size + size]
            self._on_frame(kind, number, body)
