"""An HTTP/2 connection on the event loop: connects the transport, the HTTP/2 core and the calls, and handles timeouts.

All data of one turn leaves in one write: the first method that adds to the outbox schedules a flush.
"""

import asyncio
import errno
from collections.abc import Callable, Coroutine
from typing import Any, Final, cast

import structlog

from raftkv._cluster.tls.names import common_name
from raftkv._net.tcp_keepalive import disable_keepalive
from raftkv._net.wire import frame_message, frame_prefix
from raftkv.errors import MalformedRequestError
from raftkv.server.http2.calls import ServerCall
from raftkv.server.http2.connection import CONNECTION_LOST, ServerConnection
from raftkv.server.http2.frames import ErrorCode
from raftkv.server.http2.hpack import Field
from raftkv.server.http2.http1_bridge import Http1Bridge
from raftkv.server.http2.metadata import parse_timeout, value_of
from raftkv.server.http2.outbox import WRITE_BUDGET, Outbox
from raftkv.server.http2.request_headers import RequestHead
from raftkv.server.http2.routing import ErrorResponse, NotGrpc, Route
from raftkv.server.http2.server_context import ServerContext
from raftkv.server.http2.stream import Stream
from raftkv.server.http2.streaming import StreamingCall
from raftkv.server.http2.unary import ServerStreamCall, UnaryServerCall
from raftkv.server.rpc.metadata import DISCONNECT_GRACE
from raftkv.server.rpc.method import ConnectedClient, Kind
from raftkv.server.threshold import Threshold

log = structlog.get_logger(__name__)

PING_ACK_DELAY_SECONDS: Final = 0.1
"""The longest time for which the acknowledgement of a BDP ping is held (Outbox.hold_ack)."""
SHARED_BODY_BYTES: Threshold = 16 * 1024
"""Messages above this size are not copied for each recipient."""
CLOSE_DELAY_SECONDS: Final = 1.0
"""How long a client may take to read the last data before the connection closes."""
MAX_UNSENT_BYTES: Final = 1 << 20
"""Bytes in the transport's buffer above which the connection is not read until the client reads: responses wait in the queues of
their streams, but each further request would add headers, a reset or an error.
"""
EXPIRY_PAUSE_SECONDS: Final = 10e-6
"""For each open stream: the pause between two searches for calls whose deadline has passed, so that searching takes a bounded share
of the time. With 10,000 streams on a connection, a call ends up to 0.1 s late.
"""

_UNREACHABLE: Final = frozenset({errno.ETIMEDOUT, errno.EHOSTUNREACH, errno.ENETUNREACH})
"""Errors after which the client's process may still run, because its machine or the network does not respond."""


class GrpcProtocol(asyncio.Protocol):
    """A client's HTTP/2 connection.

    Invariants: `_deadline_timer` is set for the earliest deadline of an open call or earlier, but not before `_next_expiry_at`;
    `_flush_scheduled` is true if and only if a flush is scheduled; `_stalled_timer` is set if and only if reading is paused.
    """

    def __init__(self, shared: ServerContext, on_lost: Callable[[], None]) -> None:
        self._shared = shared
        self._on_lost = on_lost
        self.options = shared.options
        self.hooks = shared.hooks
        self.blocks = shared.blocks
        self.start_task: Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]] = shared.tasks.start
        self.peer = ""
        self.identity = ""
        self.buffered = 0
        self._loop = asyncio.get_running_loop()
        self.now = self._loop.time
        self.client = ConnectedClient("", self.now())
        self.load = shared.load
        self._connection = ServerConnection(shared.options, self._accept, self.now, shared.load)
        self._outbox = self._connection.outbox
        self._transport: asyncio.Transport | None = None
        self._flusher = shared.flusher
        self._flush_scheduled = False
        self._ack_timer: asyncio.TimerHandle | None = None
        self._closing = False
        self._aborted = False
        """Whether the server closed the connection because the client does not respond."""
        self._received_data = True
        """Whether data arrived since the last check that the client is alive."""
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._deadline_due = self._next_expiry_at = 0.0
        self._alive_timer: asyncio.TimerHandle | None = None
        self._stalled_timer: asyncio.TimerHandle | None = None
        self._unread = 0
        """Bytes that the client had not read at the last check, plus those written since."""

    # --- from the transport ---------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called when the client has sent the HTTP/2 preface or negotiated h2."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports do not inherit from asyncio's
        self.peer = self.client.address = peer_address(transport.get_extra_info("peername"))
        if self.options.trust_common_names:
            self.identity = self.client.user = common_name(transport.get_extra_info("peercert"))
        self._shared.connections.add(self)
        self._alive_timer = self._loop.call_later(self.options.handshake_seconds, self._check_handshake)
        self._connection.start()
        self._flush()

    def data_received(self, data: bytes) -> None:
        """Handles requests. Responses that are available at once leave before the event loop continues."""
        hooks = self.hooks
        if hooks.received is not None:
            hooks.received(len(data))
        self._received_data = True
        scheduled, self._flush_scheduled = self._flush_scheduled, True
        self._connection.receive_data(data)
        if self._outbox.held_ack and self._ack_timer is None:
            self._ack_timer = self._loop.call_later(PING_ACK_DELAY_SECONDS, self._release_ack)
        if not scheduled:
            self._flush()

    def eof_received(self) -> bool:
        """Closes the connection: gRPC has no half-closed connections."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Ends all calls. Calls get CONNECTION_LOST if the client's end has closed, as after a crash of its process."""
        self._transport = None
        for timer in (self._deadline_timer, self._alive_timer, self._stalled_timer, self._ack_timer):
            if timer is not None:
                timer.cancel()
        self._count_unsent(0)
        self._shared.connections.discard(self)
        may_still_run = self._aborted or getattr(exc, "errno", None) in _UNREACHABLE
        self._connection.disconnect(ErrorCode.CANCEL if may_still_run or self._connection.client_leaving else CONNECTION_LOST)
        self._connection.release()
        self._on_lost()

    def pause_writing(self) -> None:
        """From now on, data stays in the queues of the streams."""
        self._outbox.congested = True

    def resume_writing(self) -> None:
        """Resumes writing and reading."""
        self._outbox.congested = False
        self._count_unsent(0)
        if self._stalled_timer is not None:
            self._stalled_timer.cancel()
            self._stalled_timer = None
            if self._transport is not None:
                self._transport.resume_reading()
        self._outbox.pump()
        self._flush_soon()

    def _count_unsent(self, size: int) -> None:
        """Counts the transport's buffer for this connection and for the server."""
        self.load.response_bytes += size - self._outbox.unsent
        self._outbox.unsent = size

    def _limit_unread(self, transport: asyncio.Transport, written: int) -> None:
        """Stops reading from a client that does not read, if too much is unread."""
        self._unread += written
        size = transport.get_write_buffer_size()
        self._count_unsent(size)
        if self._stalled_timer is None and (size > MAX_UNSENT_BYTES or self.load.response_bytes > self.options.max_held_bytes):
            transport.pause_reading()
            self._expect_client_to_read(size)

    def _expect_client_to_read(self, size: int) -> None:
        self._unread = size
        self._stalled_timer = self._loop.call_later(self.options.keepalive_timeout_seconds, self._check_client_reads)

    def _check_client_reads(self) -> None:
        """Closes the connection if the client has read nothing since the last check."""
        transport = self._transport
        if transport is None:
            return
        size = transport.get_write_buffer_size()
        if size < self._unread:
            self._expect_client_to_read(size)
        else:
            log.warning("client connection closed: the client does not read responses", peer=self.peer, unsent_bytes=size)
            self._abort(transport)

    def _release_ack(self) -> None:
        self._ack_timer = None
        self._outbox.release_ack()
        self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._flusher.add(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        transport, outbox = self._transport, self._outbox
        if transport is None:
            return
        if outbox:
            size = _write(transport, outbox)
            if self.hooks.sent is not None:
                self.hooks.sent(size)
            if outbox.congested:
                self._limit_unread(transport, size)
        connection = self._connection
        if connection.closed or (connection.draining and connection.drained):
            self._close_soon(transport)
        elif outbox.queued and not outbox.congested:
            outbox.pump()
            if outbox:
                self._flush_soon()

    def _close_soon(self, transport: asyncio.Transport) -> None:
        """Closes the transport after a delay: received data that is unread at a close would make the kernel discard the last
        responses.
        """
        if not self._closing:
            self._closing = True
            reason = self._connection.protocol_error
            if reason and self._shared.protocol_errors.allows(reason):
                log.warning("client connection closed: HTTP/2 protocol error", peer=self.peer, reason=reason)
            self._loop.call_later(CLOSE_DELAY_SECONDS, self._close_transport, transport)

    def _close_transport(self, transport: asyncio.Transport) -> None:
        """Closes the transport, and aborts it if the client does not read the rest in time."""
        if transport.get_write_buffer_size():
            self._loop.call_later(self.options.keepalive_timeout_seconds, transport.abort)
        transport.close()

    # --- from the HTTP/2 core -------------------------------------------------------------------------------------

    def _accept(self, stream: Stream, head: RequestHead, volatile: tuple[Field, ...]) -> None:
        route = head.route
        if route is None:
            route = head.route = self._shared.router.route(head)
        load, options = self.load, self.options
        if load.calls > options.max_calls or load.response_bytes > options.max_held_bytes:
            self._outbox.headers(stream, self._shared.too_many_requests, end_stream=True)
            return
        if isinstance(route, ErrorResponse):
            self._outbox.headers(stream, route.block, end_stream=True)
            return
        if isinstance(route, NotGrpc):
            self._accept_http1(stream, head, volatile)
            return
        self.client.uses_grpc = True
        self.client.requests += 1
        kind = route.method.kind
        if kind is Kind.UNARY:
            call: ServerCall = UnaryServerCall(self, stream, route, None)
        elif kind is Kind.SERVER_STREAM:
            call = ServerStreamCall(self, stream, route, None)
        else:
            call = StreamingCall(self, stream, route, None)
            self._exempt_bound_leases(route)
        stream.receiver = call
        if volatile and not self._take_volatile(call, volatile):
            return
        if isinstance(call, StreamingCall):
            call.start()

    def _exempt_bound_leases(self, route: Route) -> None:
        """Stops TCP keepalive if this stream binds leases to the connection (raftkv._net.tcp_keepalive)."""
        if DISCONNECT_GRACE in route.metadata and self._transport is not None:
            connection = self._transport.get_extra_info("socket")
            if connection is not None:
                disable_keepalive(connection)

    def _accept_http1(self, stream: Stream, head: RequestHead, volatile: tuple[Field, ...]) -> None:
        factory, transport = self._shared.http1, self._transport
        assert factory is not None
        assert transport is not None
        bridge = Http1Bridge(self, stream, cast("asyncio.Protocol", factory()), transport)
        stream.receiver = bridge
        bridge.start(head, volatile)

    def _take_volatile(self, call: ServerCall, volatile: tuple[Field, ...]) -> bool:
        """Sets the deadline and the metadata that only this call has. Returns False if that ended the call."""
        try:
            for name, value in volatile:
                if name == "grpc-timeout":
                    call.deadline = self.now() + parse_timeout(value)
                    self._set_deadline_timer(call.deadline)
                else:
                    call.add_metadata(name, value_of(name, value))
        except MalformedRequestError as error:
            call.fail(error)
            return False
        if call.deadline is not None and call.deadline <= self.now():
            call.expire()
            return False
        return True

    # --- from the calls -------------------------------------------------------------------------------------------

    def holds_too_much(self) -> bool:
        """Whether unread responses fill the server's limit, or those of this client half of it, which leaves room for others."""
        limit = self.options.max_held_bytes
        return 2 * self._outbox.unread > limit or (self.load.response_bytes > limit and self._outbox.queued > 0)

    def send_response(self, stream: Stream, message: bytes) -> None:
        """Sends a whole response: headers, one message, status OK."""
        blocks = self.blocks
        self._outbox.respond(stream, blocks.headers, frame_message(message), blocks.ok)
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._flusher.add(self._flush)

    def send_pieces(self, stream: Stream, pieces: list[bytes]) -> None:
        """Sends a whole response that is too large to be joined."""
        outbox, size = self._outbox, sum(map(len, pieces))
        outbox.headers(stream, self.blocks.headers)
        outbox.data(stream, frame_prefix(size))
        for piece in pieces:
            outbox.data(stream, piece)
        outbox.trailers(stream, self.blocks.ok)
        self._flush_soon()

    def send_message(self, stream: Stream, message: bytes) -> None:
        """Sends a message of a streaming response."""
        if not stream.headers_sent:
            self._outbox.headers(stream, self.blocks.headers)
        self._outbox.data(stream, frame_message(message))
        self._flush_soon()

    def send_each(self, stream: Stream, body: bytes, tails: list[bytes]) -> None:
        """Sends messages that differ only in their tails, which have equal lengths. Large messages share the body."""
        outbox = self._outbox
        if not stream.headers_sent:
            outbox.headers(stream, self.blocks.headers)
        prefix = frame_prefix(len(body) + len(tails[0]))
        if len(body) < SHARED_BODY_BYTES:
            outbox.data(stream, (prefix + body).join((b"", *tails)))
        else:
            for tail in tails:
                for piece in (prefix, body, tail):
                    outbox.data(stream, piece)
        self._flush_soon()

    def send_head(self, stream: Stream, block: bytes) -> None:
        """Sends the headers of a response that is not gRPC."""
        self._outbox.headers(stream, block)
        self._flush_soon()

    def send_data(self, stream: Stream, data: bytes) -> None:
        """Sends content of a response that is not gRPC."""
        self._outbox.data(stream, data)
        self._flush_soon()

    def send_trailers(self, stream: Stream, block: bytes) -> None:
        """Ends a streaming response."""
        self._outbox.trailers(stream, block)
        self._flush_soon()

    def send_error(self, stream: Stream, block: bytes) -> None:
        """Sends a response without a message."""
        self._outbox.headers(stream, block, end_stream=True)
        self._flush_soon()

    def reset(self, stream: Stream, code: ErrorCode) -> None:
        self._connection.reset(stream, code)
        self._flush_soon()

    def consumed(self, stream: Stream, size: int) -> None:
        """Lets the client send more on the stream."""
        self._connection.consumed(stream, size)
        self._flush_soon()

    def crashed(self, route: Route, error: BaseException) -> None:
        """Reports an exception that is not a RequestError."""
        if self.hooks.crashed is not None:
            self.hooks.crashed(route.method, error)
        else:
            message = f"the handler of {route.method.path} failed"
            self._loop.call_exception_handler({"message": message, "exception": error, "protocol": self})

    # --- timers -------------------------------------------------------------------------------------------------

    def _set_deadline_timer(self, deadline: float) -> None:
        """Sets the timer to the earliest deadline. All calls share it, because most end long before their deadline."""
        deadline = max(deadline, self._next_expiry_at)
        timer = self._deadline_timer
        if timer is not None:
            if self._deadline_due <= deadline:
                return
            timer.cancel()
        self._deadline_due = deadline
        self._deadline_timer = self._loop.call_at(deadline, self._expire_calls)

    def _expire_calls(self) -> None:
        self._deadline_timer = None
        now, earliest = self.now(), None
        for stream in list(self._connection.streams.values()):
            call = stream.receiver
            if call is None or call.deadline is None:
                continue
            if call.deadline <= now:
                call.expire()
            elif earliest is None or call.deadline < earliest:
                earliest = call.deadline
        self._next_expiry_at = now + len(self._connection.streams) * EXPIRY_PAUSE_SECONDS
        if earliest is not None:
            self._set_deadline_timer(earliest)

    def _check_handshake(self) -> None:
        if not self._connection.ready:
            self._connection.close(ErrorCode.SETTINGS_TIMEOUT, "no settings in time")
            self._flush_soon()
            return
        self._alive_timer = self._loop.call_later(self.options.keepalive_interval_seconds, self._check_alive)

    def _check_alive(self) -> None:
        """Sends a PING if nothing arrived since the last check."""
        wait, then = self.options.keepalive_interval_seconds, self._check_alive
        if not self._received_data and self._stalled_timer is None:
            self._connection.ping()
            self._flush_soon()
            wait, then = self.options.keepalive_timeout_seconds, self._check_ping_acknowledged
        self._received_data = False
        self._alive_timer = self._loop.call_later(wait, then)

    def _check_ping_acknowledged(self) -> None:
        if self._received_data or self._stalled_timer is not None:
            self._check_alive()
        elif self._transport is not None:
            self._abort(self._transport)

    def _abort(self, transport: asyncio.Transport) -> None:
        self._aborted = True
        transport.abort()

    # --- from the server ------------------------------------------------------------------------------------------

    def drain(self) -> None:
        """Accepts no new calls and closes after the last one."""
        self._connection.drain()
        self._flush_soon()

    def close(self) -> None:
        """Fails all calls with StoppedError and closes the connection."""
        for stream in list(self._connection.streams.values()):
            if stream.receiver is not None:
                stream.receiver.stop()
        self._connection.close(ErrorCode.NO_ERROR, "server stopped")
        self._flush_soon()


def _write(transport: asyncio.Transport, outbox: Outbox) -> int:
    """Writes everything that is ready. Returns the number of bytes."""
    if not outbox.large:
        data = outbox.take()
        transport.write(data)
        return len(data)
    # At most about WRITE_BUDGET at once: a TLS transport passes on all data of one call, and counts only that of later calls.
    pieces = outbox.take_pieces()
    written = size = begin = 0
    for end, piece in enumerate(pieces, 1):
        size += len(piece)
        if size >= WRITE_BUDGET:
            transport.writelines(pieces[begin:end])
            written, size, begin = written + size, 0, end
    if size:
        transport.writelines(pieces[begin:])
    return written + size


def peer_address(peername: Any) -> str:
    """Returns `ip:port`, with brackets around an IPv6 address."""
    if isinstance(peername, tuple) and len(peername) >= 2:
        host, port = peername[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return str(peername or "")
