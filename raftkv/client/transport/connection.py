"""One HTTP/2 connection to a server: the socket, flow control, and the calls that share them.

    dialled --SETTINGS--> open --GOAWAY, or no stream ids left--> draining --last call ends--> closed
        `---------------- connection lost, protocol error, no response to a PING -------------^

All data of one event loop iteration is sent in one `transport.write`. A call counts as sent when the end of its request is in
such a write. Before that the server cannot have executed it, so it may be retried elsewhere even if it is a write.

While calls are pending, the connection pings a silent server (`ping`), to notice a dead one before the calls time out.

All methods run on the event loop's thread.
"""

import asyncio
import encodings.idna  # noqa: F401   # imported here because name resolution imports it in a thread; see `forked.IMPORT_LOCK`
import logging
import socket
import ssl
from collections import deque
from enum import Enum
from typing import cast

from raftkv._net.tcp_keepalive import disable_keepalive
from raftkv.client.transport import framing
from raftkv.client.transport.channel import CallResult, Metadata, UnaryCall
from raftkv.client.transport.credentials import reason_of
from raftkv.client.transport.endpoint import ServerAddress, peer_of
from raftkv.client.transport.exchange import Exchange, Headers, StreamExchange, UnaryExchange, fail
from raftkv.client.transport.framing import (
    ACK,
    DATA,
    END_STREAM,
    MAX_PAYLOAD_BYTES,
    FramingError,
    error_name,
    frame,
    window_update,
)
from raftkv.client.transport.lease_keepalive import DISCONNECT_GRACE_HEADER
from raftkv.client.transport.ping import ConnectionOptions, Http2Ping, PingAction
from raftkv.errors import ConnectionBrokenError, RequestError

__all__ = ["Connection", "ConnectionOptions"]

STREAM_WINDOW_BYTES = 4 * 1024 * 1024
CONNECTION_WINDOW_BYTES = 64 * 1024 * 1024
CREDIT_BYTES = STREAM_WINDOW_BYTES // 4
"""Consumed bytes return to a window in steps of this size, so that small messages cause no write of their own."""
MAX_CALLS_PER_WRITE = 256
"""More calls that begin in one iteration of the event loop wait for the next one, which first reads responses."""
FIRST_FRAME_TYPES = {b"\x04", b"\x07", b""}  # SETTINGS, or an immediate GOAWAY; or the data is too short to contain the type


if (_hpack_log := logging.getLogger("hpack")).level == logging.NOTSET:
    _hpack_log.setLevel(logging.INFO)  # it logs each header of each call, so that a program's own DEBUG lines would be lost


class State(Enum):
    """See the diagram at the top of the module."""

    DIALLED = "dialled"
    OPEN = "open"
    DRAINING = "draining"
    CLOSED = "closed"


class Connection(asyncio.Protocol):
    """One connection. `raw_socket` is its socket, which a forked child closes."""

    needs_close = False
    """It closes by itself when it has drained."""

    def __init__(
        self, endpoint: ServerAddress, raw_socket: socket.socket, options: ConnectionOptions, loop: asyncio.AbstractEventLoop
    ) -> None:
        self.loop = loop
        self.raw_socket = raw_socket
        self.peer = peer_of(raw_socket)
        self.opened: asyncio.Future[None] = loop.create_future()
        """Done when the server has sent its SETTINGS; fails with the reason if it does not."""
        self.closed: asyncio.Future[None] = loop.create_future()
        self._endpoint = endpoint
        self._options = options
        self._state = State.DIALLED
        self._reader = framing.FrameReader()
        self._output: list[bytes] = []
        self._next_stream = 1
        self._send_window = self._initial_send_window = framing.DEFAULT_WINDOW  # of the connection; of a new stream
        self._received = 0  # bytes that are not yet returned to the connection's window
        self._transport: asyncio.Transport
        self._exchanges: dict[int, Exchange] = {}
        self._blocked: dict[int, Exchange] = {}  # with data that waits for a flow-control window
        self._unflushed: list[Exchange] = []  # whose last data is in the output
        self._slot_waiters: deque[asyncio.Future[None]] = deque()
        self._max_streams = framing.LAST_STREAM  # until the server sets a limit
        self._writable = True
        self._flush_is_due = False
        self._keepalive = Http2Ping(now=loop.time(), after=options.keepalive_after, timeout=options.keepalive_timeout)
        self._watchdog: asyncio.TimerHandle | None = None

    # --- calls

    @property
    def usable(self) -> bool:
        """Whether it accepts new calls."""
        return self._state is State.OPEN

    def close_if_idle(self) -> None:
        """Closes it unless it carries a call."""
        if self._state is State.OPEN and not self._exchanges:
            self._state = State.DRAINING
            self._close_if_drained()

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
        if DISCONNECT_GRACE_HEADER in dict(metadata):
            disable_keepalive(self.raw_socket)
        exchange = StreamExchange(self, self.loop, self._options.max_message_bytes)
        self._start(exchange, path, metadata, None)
        return exchange

    def pump(self, exchange: Exchange) -> None:
        """Moves an exchange's data to the output, as far as the flow-control windows allow."""
        stream_id, sending = exchange.stream_id, exchange.sending
        if stream_id not in self._exchanges or exchange.all_sent:
            return
        while len(sending) > (room := max(0, min(exchange.send_window, self._send_window, MAX_PAYLOAD_BYTES))):
            if not room:
                self._blocked[stream_id] = exchange
                break
            self._send_data(exchange, room, 0)
        else:
            self._blocked.pop(stream_id, None)
            self._send_rest(exchange)
        exchange.on_room()
        self._flush_soon()

    def credit(self, exchange: Exchange, size: int) -> None:
        """Returns bytes to the stream's window after its messages were read."""
        exchange.owed += size
        if exchange.owed >= CREDIT_BYTES and exchange.stream_id in self._exchanges:
            self._output.append(window_update(exchange.stream_id, exchange.owed))
            exchange.receive_window += exchange.owed
            exchange.owed = 0
            self._flush_soon()

    def cancel(self, exchange: Exchange) -> None:
        """Resets the stream of a call."""
        if self._forget(exchange.stream_id) is not None:
            self._reset(exchange.stream_id)
            self._flush_soon()
            self._close_if_drained()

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
        self._output.append(framing.preface(stream_window=STREAM_WINDOW_BYTES, connection_window=CONNECTION_WINDOW_BYTES))
        self._flush()

    def data_received(self, data: bytes) -> None:
        self._keepalive.on_data(self.loop.time())
        if self._state is State.DIALLED and data[3:4] not in FIRST_FRAME_TYPES:
            self.abort("no gRPC server listens there")
            return
        try:
            for kind, flags, stream_id, payload, headers in self._reader.feed(data):
                if stream_id:
                    self._on_stream_frame(kind, flags, stream_id, payload, headers)
                else:
                    self._on_connection_frame(kind, flags, payload)
        except FramingError as error:
            self.abort(str(error))
        self._flush()

    def pause_writing(self) -> None:
        self._writable = False

    def resume_writing(self) -> None:
        self._writable = True
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        reason = reason_of(exc) if isinstance(exc, ssl.SSLError) else str(exc or "the server closed the connection")
        if self._state is State.DIALLED and self._endpoint.tls and not isinstance(exc, ssl.SSLError):
            reason += " after the TLS handshake: it may want a client certificate that it trusts and that has not expired or been revoked (--cert, --key)"
        self._shut(reason)
        if not self.closed.done():
            self.closed.set_result(None)

    # --- sending

    def _start(self, exchange: Exchange, path: str, metadata: Metadata, timeout: float | None) -> None:
        """Opens a stream for the exchange and adds its first frames to the output. Raises ConnectionBrokenError (not sent)."""
        if self._state is not State.OPEN:
            raise self._broken("the connection is closing", sent=False)
        if self._next_stream > framing.LAST_STREAM:
            self._drain()
            self._close_if_drained()
            raise self._broken("the connection has no stream ids left", sent=False)
        self._output.append(framing.request_headers(self._next_stream, self._endpoint, path, metadata, timeout))
        exchange.stream_id, self._next_stream = self._next_stream, self._next_stream + 2
        exchange.send_window, exchange.receive_window = self._initial_send_window, STREAM_WINDOW_BYTES
        self._exchanges[exchange.stream_id] = exchange
        self.pump(exchange)
        if self._watchdog is None:
            self._watchdog = self.loop.call_later(self._options.keepalive_after, self._watch)

    def _send_data(self, exchange: Exchange, size: int, flags: int) -> None:
        self._output.append(frame(DATA, flags, exchange.stream_id, bytes(exchange.sending[:size])))
        del exchange.sending[:size]
        exchange.send_window -= size
        self._send_window -= size

    def _send_rest(self, exchange: Exchange) -> None:
        if exchange.sending or exchange.half_closed:
            self._send_data(exchange, len(exchange.sending), END_STREAM if exchange.half_closed else 0)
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
        if self._output:
            output, self._output = self._output, []
            self._transport.write(b"".join(output))
        if self._unflushed:
            flushed, self._unflushed = self._unflushed, []
            for exchange in flushed:
                exchange.on_flushed()
            self._free_slots()

    # --- receiving

    def _on_stream_frame(self, kind: int, flags: int, stream_id: int, payload: bytes, headers: Headers) -> None:
        if kind == DATA:
            self._received += len(payload)  # returned at once, so that a slow stream does not block the others
            if self._received >= CREDIT_BYTES:
                self._output.append(window_update(0, self._received))
                self._received = 0
        exchange = self._exchanges.get(stream_id)
        if exchange is None:  # this side has ended the call
            return
        if kind == DATA:
            self._on_data(exchange, framing.unpadded(payload, flags), len(payload))
        elif kind == framing.HEADERS:
            exchange.on_headers(headers)
        elif kind == framing.RST_STREAM:
            self._on_reset(exchange, int.from_bytes(payload))
        elif kind == framing.WINDOW_UPDATE:
            exchange.send_window += int.from_bytes(payload) & framing.MAX_WINDOW
            if stream_id in self._blocked:
                self.pump(exchange)
        if flags & END_STREAM and kind in {DATA, framing.HEADERS}:
            self._on_ended(stream_id)

    def _on_connection_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == framing.WINDOW_UPDATE:
            self._send_window += int.from_bytes(payload) & framing.MAX_WINDOW
            self._pump_blocked()
        elif kind == framing.PING and not flags & ACK:
            self._output.append(frame(framing.PING, ACK, 0, payload))
        elif kind == framing.SETTINGS and not flags & ACK:
            self._on_settings(payload)
        elif kind == framing.GOAWAY:
            self._on_goaway(payload)

    def _on_data(self, exchange: Exchange, data: bytes, size: int) -> None:
        exchange.receive_window -= size
        if exchange.receive_window < 0:
            raise FramingError("more data than the stream's window allows")
        if not exchange.keeps_window:
            self.credit(exchange, size)
        try:
            exchange.on_data(data, size)
        except RequestError as error:
            self.cancel(exchange)
            exchange.on_refused(error)

    def _on_ended(self, stream_id: int) -> None:
        exchange = self._forget(stream_id)
        if exchange is not None:
            if not exchange.all_sent:  # the response came before the end of the request, for example because that is too large
                self._reset(stream_id)
            exchange.on_end()
        self._close_if_drained()

    def _on_reset(self, exchange: Exchange, code: int) -> None:
        self._forget(exchange.stream_id)
        reason = f"the server reset the call ({error_name(code)})"
        exchange.on_broken(self._broken(reason, sent=exchange.sent and code != framing.REFUSED_STREAM))
        self._close_if_drained()

    def _on_settings(self, payload: bytes) -> None:
        for setting, value in framing.SETTING.iter_unpack(payload):
            if setting == framing.MAX_CONCURRENT_STREAMS:
                self._max_streams = value
            elif setting == framing.INITIAL_WINDOW_SIZE:  # also changes the windows of open streams (RFC 9113, 6.9.2)
                for exchange in self._exchanges.values():
                    exchange.send_window += value - self._initial_send_window
                self._initial_send_window = value
        self._output.append(frame(framing.SETTINGS, ACK, 0))
        if not self.opened.done():
            self._state = State.OPEN
            self.opened.set_result(None)
        self._pump_blocked()
        self._free_slots()

    def _on_goaway(self, payload: bytes) -> None:
        """The server accepts no more calls, and has not processed those above its last stream (RFC 9113, 6.8)."""
        last_stream, code = int.from_bytes(payload[:4]) & framing.LAST_STREAM, int.from_bytes(payload[4:8])
        debug = payload[8:].decode("utf-8", "replace")
        reason = f"the server is going away ({error_name(code)}{': ' if debug else ''}{debug})"
        self._drain(reason)
        for stream_id in [number for number in self._exchanges if number > last_stream]:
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
        """Sends GOAWAY if that does not block. Requests that count as unsent must not leave with it."""
        if self._unflushed or not self._writable or self._transport.is_closing():
            return
        self._transport.write(b"".join([*self._output, frame(framing.GOAWAY, 0, 0, bytes(8))]))

    def _forget(self, stream_id: int) -> Exchange | None:
        exchange = self._exchanges.pop(stream_id, None)
        self._blocked.pop(stream_id, None)
        if exchange is not None and self._slot_waiters:
            self._free_slots()
        return exchange

    def _reset(self, stream_id: int) -> None:
        self._output.append(frame(framing.RST_STREAM, 0, stream_id, framing.CANCEL.to_bytes(4)))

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
            self._output.append(frame(framing.PING, 0, 0, framing.PING_DATA))
            self._flush()
        self._watchdog = self.loop.call_later(seconds, self._watch)
