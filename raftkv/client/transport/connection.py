"""One HTTP/2 connection to a server: the sans-I/O `h2`, the socket, and the calls that share them.

    dialled --SETTINGS--> open --GOAWAY, or no stream ids left--> draining --last call ends--> closed
        `---------------- connection lost, protocol error, no response to a PING -------------^

All data of one event loop iteration is sent in one `transport.write`. A call counts as sent when the end of its request is in
such a write. Before that the server cannot have executed it, so it may be retried elsewhere even if it is a write.

While calls are pending, the connection pings a silent server (`control_frames`), to notice a dead one before the calls time out.

All methods run on the event loop's thread.
"""

import asyncio
import encodings.idna  # noqa: F401   # imported here because name resolution imports it in a thread; see `forked.IMPORT_LOCK`
import logging
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum
from typing import Any, ClassVar, cast

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import (
    DataReceived,
    Event,
    RemoteSettingsChanged,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
    WindowUpdated,
)
from h2.exceptions import NoAvailableStreamIDError, ProtocolError
from h2.settings import SettingCodes, Settings
from hpack import NeverIndexedHeaderTuple

from raftkv.client.transport.channel import CallResult, Metadata, UnaryCall
from raftkv.client.transport.control_frames import ConnectionOptions, GoAway, GoAwayFilter, Http2Ping, PingAction
from raftkv.client.transport.credentials import reason_of
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.exchange import Exchange, Headers, StreamExchange, UnaryExchange, fail, rejection_text
from raftkv.errors import ConnectionBrokenError, RequestError

__all__ = ["Connection", "ConnectionOptions"]

STREAM_WINDOW_BYTES = 4 * 1024 * 1024
CONNECTION_WINDOW_BYTES = 64 * 1024 * 1024
INITIAL_WINDOW_BYTES = 65_535  # the initial window of every connection (RFC 9113, 6.9.2)
MIN_STREAMS_TO_COUNT = 100
MAX_CALLS_PER_WRITE = 256
"""More calls that begin in one iteration of the event loop wait for the next one, which first reads responses."""
PING_DATA = b"raftkv??"
FIRST_FRAME_TYPES = {b"\x04", b"\x07", b""}  # SETTINGS, or an immediate GOAWAY; or the data is too short to contain the type
MAX_TIMEOUT_MS = 99_999_999  # gRPC allows eight digits


if (_hpack_log := logging.getLogger("hpack")).level == logging.NOTSET:
    _hpack_log.setLevel(logging.INFO)  # it logs each header of each call, so that a program's own DEBUG lines would be lost


class State(Enum):
    """See the diagram at the top of the module."""

    DIALLED = "dialled"
    OPEN = "open"
    DRAINING = "draining"
    CLOSED = "closed"


class _Http2(H2Connection):
    """Header validation is off: the client builds its own headers correctly, and uses only three of the server's."""

    def __init__(self) -> None:
        super().__init__(
            H2Configuration(
                client_side=True,
                header_encoding=None,
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
                validate_inbound_headers=False,
                normalize_inbound_headers=False,
            )
        )
        wanted = {SettingCodes.ENABLE_PUSH: 0, SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES}
        self.local_settings = Settings(client=True, initial_values=wanted)
        self._next_count = MIN_STREAMS_TO_COUNT

    @property
    def open_outbound_streams(self) -> int:
        """Always 0, because `Connection` itself keeps to the server's limit.

        h2 asks for it before each call, and would go through all streams, which takes seconds with thousands of open calls. That
        also removes ended streams, so it is done whenever their number has doubled.
        """
        if len(self.streams) >= self._next_count:
            self._next_count = MIN_STREAMS_TO_COUNT + 2 * super().open_outbound_streams
        return 0


class Connection(asyncio.Protocol):
    """One connection. `raw_socket` is its socket, which a forked child closes."""

    needs_close = False
    """It closes by itself when it has drained."""

    def __init__(
        self, endpoint: ServerAddress, raw_socket: socket.socket, options: ConnectionOptions, loop: asyncio.AbstractEventLoop
    ) -> None:
        self.loop = loop
        self.raw_socket = raw_socket
        self.opened: asyncio.Future[None] = loop.create_future()
        """Done when the server has sent its SETTINGS; fails with the reason if it does not."""
        self.closed: asyncio.Future[None] = loop.create_future()
        self._endpoint = endpoint
        self._options = options
        self._state = State.DIALLED
        self._h2 = _Http2()
        self._filter = GoAwayFilter()
        self._transport: asyncio.Transport
        self._exchanges: dict[int, Exchange] = {}
        self._blocked: dict[int, Exchange] = {}  # with data that waits for a flow-control window
        self._unflushed: list[Exchange] = []  # whose last data is in h2's buffer
        self._slot_waiters: deque[asyncio.Future[None]] = deque()
        self._max_streams = 100  # until the server's SETTINGS arrive; RFC 9113, 6.5.2 recommends at least 100
        self._writable = True
        self._flush_is_due = False
        self._keepalive = Http2Ping(now=loop.time(), after=options.keepalive_after, timeout=options.keepalive_timeout)
        self._watchdog: asyncio.TimerHandle | None = None
        self._headers_of_path: dict[str, Headers] = {}

    # --- calls

    @property
    def usable(self) -> bool:
        """Whether it accepts new calls."""
        return self._state is State.OPEN

    async def unary(self, call: UnaryCall) -> CallResult:
        """As `Channel.unary`."""
        while self._free_streams() <= 0:
            await self._wait_for_slot()
        exchange = UnaryExchange(call, self.loop.create_future(), self._options.max_message_bytes)
        self._start(exchange, call.path, call.metadata, call.timeout)
        try:
            return await exchange.outcome
        except asyncio.CancelledError:
            self.cancel(exchange)
            raise

    async def stream(self, path: str, metadata: Metadata) -> StreamExchange:
        """As `Channel.stream`."""
        while self._free_streams() <= 0:
            await self._wait_for_slot()
        exchange = StreamExchange(self, self.loop, self._options.max_message_bytes)
        self._start(exchange, path, metadata, None)
        return exchange

    def pump(self, exchange: Exchange) -> None:
        """Passes an exchange's data to h2, as far as the flow-control windows allow."""
        stream_id, sending = exchange.stream_id, exchange.sending
        if stream_id not in self._exchanges or exchange.all_sent:
            return
        while len(sending) > (room := self._room(stream_id)):
            if room <= 0:
                self._blocked[stream_id] = exchange
                break
            self._h2.send_data(stream_id, bytes(sending[:room]))
            del sending[:room]
        else:
            self._blocked.pop(stream_id, None)
            self._send_rest(exchange)
        exchange.on_room()
        self._flush_soon()

    def credit(self, exchange: Exchange, size: int) -> None:
        """Returns bytes to the stream's window after its messages were read."""
        if exchange.stream_id in self._exchanges:
            with suppress(ProtocolError):  # the stream has ended in the same read
                self._h2.increment_flow_control_window(size, exchange.stream_id)
            self._flush_soon()

    def cancel(self, exchange: Exchange) -> None:
        """Resets the stream of a call."""
        if self._forget(exchange.stream_id) is not None:
            self._reset(exchange.stream_id)
            self._flush_soon()

    async def close(self) -> None:
        """Ends all calls, and returns when the socket is closed."""
        if self._state is not State.CLOSED:
            self._shut("the client was closed")
            if self._transport.get_write_buffer_size():  # the server does not read, so a graceful close could wait forever
                self._transport.abort()
            else:
                self._transport.close()
        await asyncio.shield(self.closed)

    def abort(self, reason: str) -> None:
        """Ends all calls and closes the socket at once."""
        if self._state is not State.CLOSED:
            self._shut(reason)
            self._transport.abort()

    # --- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's class has the same methods but another base
        self._h2.initiate_connection()
        self._h2.increment_flow_control_window(CONNECTION_WINDOW_BYTES - INITIAL_WINDOW_BYTES)
        self._flush()

    def data_received(self, data: bytes) -> None:
        self._keepalive.on_data(self.loop.time())
        if self._state is State.DIALLED and data[3:4] not in FIRST_FRAME_TYPES:
            self.abort("no gRPC server listens there")
            return
        passed, goaways = self._filter.feed(data)
        try:
            events = self._h2.receive_data(passed)
        except ProtocolError as error:
            self.abort(f"HTTP/2 protocol error: {error}")
            return
        for event in events:
            handler = self._handlers.get(type(event))
            if handler is not None:
                handler(self, event)
        for goaway in goaways:
            self._on_goaway(goaway)
        self._flush()

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        reason = reason_of(exc) if isinstance(exc, ssl.SSLError) else str(exc or "the server closed the connection")
        if self._state is State.DIALLED and self._endpoint.tls and not isinstance(exc, ssl.SSLError):
            reason += " after the TLS handshake: it may want a client certificate that it trusts and that has not expired (--cert, --key)"
        self._shut(reason)
        if not self.closed.done():
            self.closed.set_result(None)

    # --- sending

    def _start(self, exchange: Exchange, path: str, metadata: Metadata, timeout: float | None) -> None:
        """Opens a stream for the exchange and passes its first frames to h2. Raises ConnectionBrokenError (not sent)."""
        if self._state is not State.OPEN:
            raise self._broken("the connection is closing", sent=False)
        try:
            exchange.stream_id = stream_id = self._h2.get_next_available_stream_id()
        except NoAvailableStreamIDError:
            self._drain()
            raise self._broken("the connection has no stream ids left", sent=False) from None
        self._exchanges[stream_id] = exchange
        self._h2.send_headers(stream_id, self._headers(path, metadata, timeout))
        self.pump(exchange)
        if self._watchdog is None:
            self._watchdog = self.loop.call_later(self._options.keepalive_after, self._watch)

    def _headers(self, path: str, metadata: Metadata, timeout: float | None) -> Headers:
        """The headers of a request. Those that differ from call to call are not added to the HPACK table."""
        known = self._headers_of_path.get(path)
        if known is None:
            known = self._headers_of_path[path] = _request_headers(path, self._endpoint)
        headers = known.copy()
        if timeout is not None:
            headers.append(NeverIndexedHeaderTuple(b"grpc-timeout", _grpc_timeout(timeout)))
        headers.extend(NeverIndexedHeaderTuple(name, value) for name, value in metadata)
        return headers

    def _room(self, stream_id: int) -> int:
        return min(self._h2.local_flow_control_window(stream_id), self._h2.max_outbound_frame_size)

    def _send_rest(self, exchange: Exchange) -> None:
        if exchange.sending or exchange.half_closed:
            self._h2.send_data(exchange.stream_id, bytes(exchange.sending), end_stream=exchange.half_closed)
            exchange.sending.clear()
        if exchange.half_closed:
            exchange.all_sent = True
            self._unflushed.append(exchange)

    def _flush_soon(self) -> None:
        if not self._flush_is_due:
            self._flush_is_due = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_is_due = False
        if not self._writable or self._state is State.CLOSED:
            return
        data = self._h2.data_to_send()
        if data:
            self._transport.write(data)
        if self._unflushed:
            flushed, self._unflushed = self._unflushed, []
            for exchange in flushed:
                exchange.on_flushed()
            self._free_slots()

    # --- receiving

    def _on_headers(self, event: Any) -> None:
        if exchange := self._exchanges.get(event.stream_id):
            exchange.on_headers(event.headers)

    def _on_trailers(self, event: Any) -> None:
        if exchange := self._exchanges.get(event.stream_id):
            exchange.on_trailers(event.headers)

    def _on_data(self, event: Any) -> None:
        stream_id, size = event.stream_id, event.flow_controlled_length
        exchange = self._exchanges.get(stream_id)
        if size and (exchange is None or exchange.keeps_window):
            self._h2.increment_flow_control_window(size)  # of the connection, so that a slow stream does not block the others
        else:
            self._h2.acknowledge_received_data(size, stream_id)
        if exchange is None:
            return
        try:
            exchange.on_data(event.data, size)
        except RequestError as error:
            self.cancel(exchange)
            exchange.on_refused(rejection_text(error), error.code)

    def _on_ended(self, event: Any) -> None:
        exchange = self._forget(event.stream_id)
        if exchange is not None:
            if not exchange.all_sent:  # the response came before the end of the request, for example because that is too large
                self._reset(event.stream_id)
            exchange.on_end()
        self._close_if_drained()

    def _on_reset(self, event: Any) -> None:
        exchange = self._forget(event.stream_id)
        if exchange is not None:
            refused = event.error_code == ErrorCodes.REFUSED_STREAM
            reason = f"the server reset the call ({_error_name(event.error_code)})"
            exchange.on_broken(self._broken(reason, sent=exchange.sent and not refused))
        self._close_if_drained()

    def _on_window(self, event: Any) -> None:
        if event.stream_id == 0:
            self._pump_blocked()
        elif exchange := self._blocked.get(event.stream_id):
            self.pump(exchange)

    def _on_settings(self, event: Any) -> None:
        changed = event.changed_settings.get(SettingCodes.MAX_CONCURRENT_STREAMS)
        if changed is not None:
            self._max_streams = changed.new_value
        elif not self.opened.done():
            self._max_streams = self._h2.remote_settings.max_concurrent_streams  # not set: no limit
        if not self.opened.done():
            self._state = State.OPEN
            self.opened.set_result(None)
        self._pump_blocked()
        self._free_slots()

    def _on_goaway(self, goaway: GoAway) -> None:
        debug = goaway.debug.decode("utf-8", "replace")
        reason = f"the server is going away ({_error_name(goaway.error_code)}{': ' if debug else ''}{debug})"
        self._drain(reason)
        for stream_id in [number for number in self._exchanges if number > goaway.last_stream]:
            exchange = self._forget(stream_id)
            if exchange is not None:
                exchange.on_broken(self._broken(reason, sent=False))
        self._close_if_drained()

    # --- state changes

    def _drain(self, reason: str = "") -> None:
        if self._state is State.DIALLED and not self.opened.done():
            fail(self.opened, self._broken(reason, sent=False))
        if self._state in {State.DIALLED, State.OPEN}:
            self._state = State.DRAINING
            self._free_slots()

    def _close_if_drained(self) -> None:
        if self._state is State.DRAINING and not self._exchanges:
            self._flush()
            self._transport.close()

    def _shut(self, reason: str) -> None:
        """Fails all pending calls and marks the connection as closed."""
        if self._state is State.CLOSED:
            return
        self._send_goaway()
        self._state = State.CLOSED
        if self._watchdog is not None:
            self._watchdog.cancel()
        exchanges, self._exchanges = self._exchanges, {}
        for exchange in exchanges.values():
            exchange.on_broken(self._broken(reason, sent=exchange.sent))
        self._blocked.clear()
        self._unflushed.clear()
        if not self.opened.done():
            fail(self.opened, self._broken(reason, sent=False))
        self._free_slots()

    def _send_goaway(self) -> None:
        """Sends GOAWAY if that does not block. Requests that count as unsent must not leave h2's buffer with it."""
        if self._unflushed or not self._writable or self._transport.is_closing():
            return
        with suppress(ProtocolError):  # h2 has already sent GOAWAY for the error that ends the connection
            self._h2.close_connection()
        self._transport.write(self._h2.data_to_send())

    def _forget(self, stream_id: int) -> Exchange | None:
        exchange = self._exchanges.pop(stream_id, None)
        self._blocked.pop(stream_id, None)
        if exchange is not None and self._slot_waiters:
            self._free_slots()
        return exchange

    def _reset(self, stream_id: int) -> None:
        with suppress(ProtocolError):  # the stream has already ended
            self._h2.reset_stream(stream_id, ErrorCodes.CANCEL)

    def _pump_blocked(self) -> None:
        for exchange in list(self._blocked.values()):
            self.pump(exchange)

    async def _wait_for_slot(self) -> None:
        waiter: asyncio.Future[None] = self.loop.create_future()
        self._slot_waiters.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            self._free_slots()  # passes the slot on, because this caller was woken for it
            raise
        if self._state is not State.OPEN:
            raise self._broken("the connection is closing", sent=False)

    def _free_streams(self) -> int:
        return min(self._max_streams - len(self._exchanges), MAX_CALLS_PER_WRITE - len(self._unflushed))

    def _free_slots(self) -> None:
        """Wakes as many waiting calls as there are free streams, or all of them if the connection accepts no more calls."""
        room = self._free_streams() if self._state is State.OPEN else len(self._slot_waiters)
        while room > 0 and self._slot_waiters:
            waiter = self._slot_waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)
                room -= 1

    def _broken(self, reason: str, *, sent: bool) -> ConnectionBrokenError:
        return ConnectionBrokenError(str(self._endpoint), reason, sent=sent)

    def _watch(self) -> None:
        """While calls are pending: pings a silent server, and closes the connection if there is no response."""
        self._watchdog = None
        if not self._exchanges:
            return
        action, seconds = self._keepalive.next_action(self.loop.time())
        if action is PingAction.DEAD:
            self.abort(f"no response to a ping within {self._keepalive.timeout:g} s")
            return
        if action is PingAction.PING:
            self._h2.ping(PING_DATA)
            self._flush()
        self._watchdog = self.loop.call_later(seconds, self._watch)

    _handlers: ClassVar[Mapping[type[Event], Callable[["Connection", Any], None]]] = {
        ResponseReceived: _on_headers,
        DataReceived: _on_data,
        TrailersReceived: _on_trailers,
        StreamEnded: _on_ended,
        StreamReset: _on_reset,
        WindowUpdated: _on_window,
        RemoteSettingsChanged: _on_settings,
    }


def _request_headers(path: str, endpoint: ServerAddress) -> Headers:
    return [
        (b":method", b"POST"),
        (b":scheme", b"https" if endpoint.tls else b"http"),
        (b":path", path.encode()),
        (b":authority", str(endpoint).encode()),
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc"),
        (b"user-agent", b"raftkv-python"),
    ]


def _grpc_timeout(seconds: float) -> bytes:
    """Whole milliseconds, at least one."""
    return b"%dm" % min(max(1, round(seconds * 1000)), MAX_TIMEOUT_MS)


def _error_name(code: int) -> str:
    return ErrorCodes(code).name if code in list(ErrorCodes) else f"error {code}"
