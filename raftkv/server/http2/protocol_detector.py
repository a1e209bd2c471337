"""From an accepted connection to its protocol: limits, TLS handshake, then HTTP/2 or HTTP/1.1.

accepted --(above max_connections or max_handshakes)--> closed
    --> TLS handshake, with a timeout --(certificate not allowed)--> closed
    --> first bytes, with a timeout
          ALPN h2, or the HTTP/2 preface --> GrpcProtocol
          a TLS handshake                --> closed
          anything else                  --> the HTTP/1.1 protocol, or closed
"""

import asyncio
from contextlib import suppress
from typing import cast

import structlog

from raftkv._cluster.tls import ServerTLS
from raftkv._cluster.tls.log_throttle import LogThrottle
from raftkv._net.tcp_keepalive import enable_keepalive
from raftkv.server.http2.frames import PREFACE
from raftkv.server.http2.protocol import GrpcProtocol, peer_address
from raftkv.server.http2.server_context import ServerContext
from raftkv.server.rpc.method import ConnectedClient

log = structlog.get_logger(__name__)

TLS_HANDSHAKE = b"\x16\x03"
"""First bytes of every TLS connection (RFC 8446, 5.1). No HTTP request begins with them."""

PLAIN_TEXT_ONLY = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\nthis port does not use TLS\n"
"""Sent to TLS clients on a port without TLS. They cannot read it, but report that the server does not use TLS."""


class ConnectionLimiter:
    """Counts the open connections of a server, on all its ports, and rejects those above the limits."""

    __slots__ = ("_connections", "_empty", "_throttle", "handshakes", "shared")

    def __init__(self, shared: ServerContext) -> None:
        self.shared = shared
        self.handshakes = 0
        """Open connections whose TLS handshake has not finished."""
        self._connections: set[ProtocolDetector] = set()
        self._throttle = LogThrottle(asyncio.get_running_loop().time)
        self._empty = asyncio.Event()
        self._empty.set()

    def __len__(self) -> int:
        return len(self._connections)

    @property
    def connections(self) -> list[ProtocolDetector]:
        """The open connections."""
        return list(self._connections)

    def admit(self, connection: ProtocolDetector) -> bool:
        """Counts a connection. Returns False if there are too many. Idempotent."""
        if connection not in self._connections:
            limit = self.shared.options.max_connections
            if len(self._connections) >= limit:
                if self._throttle.allows("too many connections"):
                    log.warning("client connection rejected: too many connections", limit=limit)
                return False
            self._connections.add(connection)
            self._empty.clear()
        return True

    def new_connection(self, tls: ServerTLS) -> ProtocolDetector | None:
        """Returns the protocol for a connection that starts its TLS handshake, or None if there are too many."""
        if self.handshakes >= self.shared.options.max_handshakes:
            return None
        connection = ProtocolDetector(self, tls)
        if self.admit(connection):
            return connection
        connection.release()
        return None

    def log_rejection(self, address: object, reason: str) -> None:
        """Logs why a connection is rejected, at a limited rate."""
        if self._throttle.allows(reason):
            log.warning("client connection rejected", address=str(address), reason=reason)

    def release(self, connection: ProtocolDetector) -> None:
        """Removes a closed connection. Idempotent."""
        self._connections.discard(connection)
        if not self._connections:
            self._empty.set()

    async def wait_empty(self, seconds: float) -> None:
        """Waits until all connections are closed, but not longer than `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._empty.wait()


class ProtocolDetector(asyncio.Protocol):
    """The protocol of a new connection. Hands the transport over to HTTP/2, or forwards the events of an HTTP/1.1 connection until
    it closes, so that the limiter can count it.

    Invariant: the limiter has it from `admit` until the connection is lost.
    """

    def __init__(self, limiter: ConnectionLimiter, tls: ServerTLS | None = None) -> None:
        self._limiter = limiter
        self._tls = tls
        self._in_handshake = tls is not None
        limiter.handshakes += self._in_handshake
        self._transport: asyncio.Transport | None = None
        self._early = b""
        """Data received before the protocol is known."""
        self._timer: asyncio.TimerHandle | None = None
        self._http1: asyncio.Protocol | None = None
        self.handshake: asyncio.Task[None] | None = None
        self.client: ConnectedClient | None = None
        """None during the TLS handshake."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called after the TLS handshake, if there is one."""
        self._transport = cast("asyncio.Transport", transport)
        self._end_handshake()
        if not self._limiter.admit(self) or not self._is_allowed(transport):
            self._transport.abort()
            return
        self.client = ConnectedClient(peer_address(transport.get_extra_info("peername")), asyncio.get_running_loop().time())
        if (connection := transport.get_extra_info("socket")) is not None:
            enable_keepalive(connection)
        tls = transport.get_extra_info("ssl_object")
        negotiated = tls.selected_alpn_protocol() if tls is not None else None
        if negotiated == "h2":
            self._start_http2(self._transport)
        elif negotiated is not None:
            self._start_http1(self._transport)
        else:
            seconds = self._limiter.shared.options.handshake_seconds
            self._timer = asyncio.get_running_loop().call_later(seconds, self.abort)

    def data_received(self, data: bytes) -> None:
        """Receives the first bytes of any connection, and all data of an HTTP/1.1 connection."""
        if self._http1 is not None:
            self._http1.data_received(data)
            return
        assert self._transport is not None
        self._early += data
        if not PREFACE.startswith(self._early[: len(PREFACE)]):
            self._start_http1(self._transport)
        elif len(self._early) >= len(PREFACE):
            self._start_http2(self._transport)

    def _is_allowed(self, transport: asyncio.BaseTransport) -> bool:
        """Checks the client's certificate against the allowed names."""
        reason = "" if self._tls is None else self._tls.refusal(transport.get_extra_info("peercert"))
        if reason:
            self._limiter.log_rejection(transport.get_extra_info("peername"), reason)
        return not reason

    def _end_handshake(self) -> None:
        if self._in_handshake:
            self._in_handshake = False
            self._limiter.handshakes -= 1

    def _start_http2(self, transport: asyncio.Transport) -> None:
        self._stop_timer()
        protocol = GrpcProtocol(self._limiter.shared, self.release)
        self.client = protocol.client
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        if self._early:
            protocol.data_received(self._early)
        self._early = b""

    def _start_http1(self, transport: asyncio.Transport) -> None:
        self._stop_timer()
        if self._early.startswith(TLS_HANDSHAKE):
            self._reject_tls(transport)
            return
        factory = self._limiter.shared.http1
        if factory is None:
            transport.close()
            return
        self._http1 = cast("asyncio.Protocol", factory())
        self._http1.connection_made(transport)
        if self._early:
            self._http1.data_received(self._early)
        self._early = b""

    def _reject_tls(self, transport: asyncio.Transport) -> None:
        self._limiter.log_rejection(
            transport.get_extra_info("peername"),
            "the client uses TLS, but this port does not: its URL must begin with http://, not https://",
        )
        transport.write(PLAIN_TEXT_ONLY)
        transport.close()

    # --- forwarded to HTTP/1.1 --------------------------------------------------------------------------------------

    def eof_received(self) -> bool | None:
        return self._http1.eof_received() if self._http1 is not None else False

    def pause_writing(self) -> None:
        if self._http1 is not None:
            self._http1.pause_writing()

    def resume_writing(self) -> None:
        if self._http1 is not None:
            self._http1.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._http1 is not None:
            self._http1.connection_lost(exc)
        self.release()

    # --- closing ----------------------------------------------------------------------------------------------------

    @property
    def detecting(self) -> bool:
        """Whether the protocol is not known yet."""
        return self._transport is None or self._timer is not None

    def release(self) -> None:
        """Called when the connection is lost, or its handshake failed."""
        self._stop_timer()
        self._end_handshake()
        self._limiter.release(self)

    def abort(self) -> None:
        """Closes the connection at once."""
        if self._transport is not None:
            self._transport.abort()
        elif self.handshake is not None:
            self.handshake.cancel()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
