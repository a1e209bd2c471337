"""The TLS listener of a node.

asyncio's own TLS listener does not report connections that never finish their handshake, so nothing could count or end them
(CVE-2026-73500), and it keeps the context that it was started with. This one accepts sockets itself: a connection is counted
before its handshake, which has a deadline and uses the current context.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

import structlog

from raftkv._cluster.tls.contexts import ServerTLS
from raftkv._cluster.tls.log_throttle import LogThrottle
from raftkv.errors import StoppedError

log = structlog.get_logger(__name__)

BACKLOG = 100
PAUSE_SECONDS = 1.0
"""After accept() has failed, because file descriptors or memory are exhausted."""
PLAIN_TEXT = {"HTTP_REQUEST", "HTTPS_PROXY_REQUEST", "WRONG_VERSION_NUMBER", "UNKNOWN_PROTOCOL", "PACKET_LENGTH_TOO_LONG"}
"""OpenSSL's reason codes for data that is not TLS."""


class PendingConnection(Protocol):
    """The protocol of a connection during its handshake. The listener sets `handshake`, which may be cancelled."""

    handshake: asyncio.Task[None] | None

    def release(self) -> None:
        """Called if the handshake fails."""
        ...


class TLSListener:
    """Accepts TLS connections on all addresses of a host name."""

    def __init__(
        self,
        tls: ServerTLS,
        create_protocol: Callable[[], Any],
        start_task: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        *,
        handshake_seconds: float,
        protocols: tuple[str, ...] = (),
    ) -> None:
        """`create_protocol` returns an asyncio.Protocol that is a PendingConnection, or None to reject the connection.
        `start_task` starts and owns the tasks.
        """
        self._tls = tls
        self._create_protocol = create_protocol
        self._start_task = start_task
        self._handshake_seconds = handshake_seconds
        self._protocols = protocols
        self._loop = asyncio.get_running_loop()
        self._throttle = LogThrottle(self._loop.time)
        self._sockets: list[socket.socket] = []
        self._accepting: list[asyncio.Task[None]] = []
        self._unclaimed: set[socket.socket] = set()
        """Those whose handshake has not begun. Its task may be cancelled before that."""

    async def open(self, host: str, port: int) -> int:
        """Starts listening. Returns the port. Raises OSError."""
        addresses = await self._loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, address in dict.fromkeys((family, address) for family, _, _, _, address in addresses):
            listener = socket.create_server(address[:2], family=family, backlog=BACKLOG)
            listener.setblocking(False)
            self._sockets.append(listener)
            self._accepting.append(self._start_task(self._accept(listener)))
        return int(self._sockets[0].getsockname()[1])

    async def close(self) -> None:
        """Stops accepting connections."""
        for accepting in self._accepting:
            accepting.cancel()
        await asyncio.gather(*self._accepting, return_exceptions=True)
        for listener in self._sockets:
            listener.close()

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                connection, address = await self._next_connection(listener)
            except OSError:
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            pending = self._create_protocol()
            if pending is None:
                connection.close()
                continue
            work = self._handshake(pending, connection, str(address[0]))
            try:
                pending.handshake = self._start_task(work)
            except StoppedError:
                work.close()
                connection.close()
                pending.release()
            else:
                self._unclaimed.add(connection)
                pending.handshake.add_done_callback(partial(self._close_unclaimed, connection))

    async def _next_connection(self, listener: socket.socket) -> tuple[socket.socket, Any]:
        """Like `loop.sock_accept`, which loses a socket if it is cancelled in the turn in which it accepts."""
        while True:
            with suppress(BlockingIOError):
                connection, address = listener.accept()
                connection.setblocking(False)
                return connection, address
            readable = asyncio.Event()
            self._loop.add_reader(listener, readable.set)
            try:
                await readable.wait()
            finally:
                self._loop.remove_reader(listener)

    def _close_unclaimed(self, connection: socket.socket, _handshake: object) -> None:
        if connection in self._unclaimed:
            self._unclaimed.remove(connection)
            connection.close()

    async def _handshake(self, pending: Any, connection: socket.socket, address: str) -> None:
        """Performs the handshake. An error ends only this connection."""
        self._unclaimed.discard(connection)
        try:
            await self._start_tls(pending, connection)
        except Exception as error:  # noqa: BLE001 (an exception in a task would end the node)
            pending.release()
            self._log_failure(error, address)
        except asyncio.CancelledError:
            pending.release()
            raise

    async def _start_tls(self, pending: Any, connection: socket.socket) -> None:
        seconds = self._handshake_seconds
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            context = self._tls.context(*self._protocols)
        except BaseException:
            connection.close()  # from the next call on, the event loop closes it
            raise
        await self._loop.connect_accepted_socket(
            lambda: pending, connection, ssl=context, ssl_handshake_timeout=seconds, ssl_shutdown_timeout=seconds
        )

    def _log_failure(self, error: Exception, address: str) -> None:
        """Logs a failed handshake. Each reason is throttled, because a port scan causes many."""
        if isinstance(error, OSError) and not isinstance(error, ssl.SSLError):
            return
        reason = getattr(error, "reason", None) or ""
        if reason in PLAIN_TEXT:
            text = "not a TLS connection: does the URL start with http:// instead of https://?"
        elif isinstance(error, ssl.SSLCertVerificationError):
            text = f"certificate verification failed: {error.verify_message}"
        else:
            text = reason.lower().replace("_", " ") or str(error) or type(error).__name__
        if self._throttle.allows(text):
            log.warning("TLS handshake failed", address=address, reason=text)
