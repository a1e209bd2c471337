"""The server side of an HTTP/2 connection, without I/O (RFC 9113).

`receive_data` takes bytes, `outbox.take()` returns them. There are no event objects: the connection calls the receiver that
`accept` set on the stream. `receive_data` never raises because of a client's mistake: it sends RST_STREAM or GOAWAY, and after
GOAWAY `closed` is set.

    await preface --> await SETTINGS --> open --drain()--> draining --(PING acknowledged)--> last streams --> drained
                 any of them --protocol error or abuse--> closed
"""

from collections.abc import Callable
from typing import Final

from raftkv._runtime.clock import TokenBucket
from raftkv.server.http2 import frames
from raftkv.server.http2.frames import (
    ACK,
    DEFAULT_MAX_FRAME,
    END_HEADERS,
    END_STREAM,
    HEADER,
    HEADER_SIZE,
    MAX_STREAM_ID,
    MAX_WINDOW,
    PADDED,
    PREFACE,
    PRIORITIZED,
    STREAM_MASK,
    ConnectionProtocolError,
    ErrorCode,
    SettingId,
    StreamProtocolError,
)
from raftkv.server.http2.hpack import DEFAULT_TABLE_SIZE, Field
from raftkv.server.http2.limits import PingGuard, ReadProgress, ReceiveWindow, ServerLoad
from raftkv.server.http2.options import ServerOptions
from raftkv.server.http2.outbox import Outbox
from raftkv.server.http2.request_headers import HeadReader, RequestHead
from raftkv.server.http2.stream import Stream
from raftkv.server.http2.stream_ids import StreamIds

Accept = Callable[[Stream, RequestHead, tuple[Field, ...]], None]
"""Handles a new request: sets the receiver of the stream, or responds at once."""

MAX_FRAGMENTS: Final = 32
"""CONTINUATION frames of one header block (CVE-2024-27983 and others: endless header blocks)."""
EMPTY_FRAMES_BURST: Final = 1000.0
EMPTY_FRAMES_PER_SECOND: Final = 10.0
"""DATA frames without content that do not end the stream: they cost a client nothing."""
RAPID_RESET_SECONDS: Final = 0.005
"""A reset is rapid if it ends a stream of at most this age that has no response yet (CVE-2023-44487). Other resets are not limited:
calls time out in any number, and clients end keepalive streams of a single request this way.
"""
RESET_BURST: Final = 2000.0
RESETS_PER_SECOND: Final = 200.0
"""Rapid resets. The burst is in addition to one for each stream that may be open: a server that stood still reads calls together
with the resets of their timeouts.
"""
SETTINGS_BURST: Final = 100.0
SETTINGS_PER_SECOND: Final = 1.0
CONNECTION_LOST: Final = -1
"""Passed to `stream_reset` if the client's end of the connection closed without a GOAWAY, as after a crash. Not an HTTP/2 error
code.
"""
DRAIN_PING: Final = b"raftkv-d"
ALIVE_PING: Final = b"raftkv-a"
BDP_PING: Final = bytes([2, 4, 16, 16, 9, 14, 7, 7])
"""With this PING, grpc-go measures the bandwidth-delay product to size its windows. Its keepalives have another payload."""


class ServerConnection:
    """One client's connection.

    Invariants: `_required_type` is the only valid type of the next frame, None if all are valid; `_block` is set if and only if
    that type is CONTINUATION; `streams` has all streams that are open or half-closed by the client, and no others.
    """

    __slots__ = (
        "_accept",
        "_block",
        "_block_flags",
        "_block_stream",
        "_dispatch",
        "_empty_frames",
        "_final_goaway_sent",
        "_fragments",
        "_heads",
        "_ids",
        "_load",
        "_now",
        "_options",
        "_pings",
        "_preface_received",
        "_reading",
        "_received_at",
        "_required_type",
        "_resets",
        "_rest",
        "_settings",
        "_window",
        "client_leaving",
        "closed",
        "draining",
        "outbox",
        "protocol_error",
        "ready",
        "streams",
    )

    def __init__(
        self, options: ServerOptions, accept: Accept, now: Callable[[], float], load: ServerLoad | None = None
    ) -> None:
        self._options = options
        self._load = load = load or ServerLoad()
        self._accept = accept
        self._now = now
        self._received_at = now()
        self.streams: dict[int, Stream] = {}
        self.outbox = Outbox(self._finished, load)
        self.closed = False
        """Received data is ignored. The outbox has the last frames."""
        self.protocol_error = ""
        """What the client has done wrong, if the connection was closed for that."""
        self.ready = False
        """The preface and the first SETTINGS frame have been received."""
        self.draining = False
        self.client_leaving = False
        """The client has sent GOAWAY, so it closes the connection on purpose."""
        self._final_goaway_sent = False
        """Whether the GOAWAY with the last stream id was sent. Later streams are refused."""
        self._heads = HeadReader(options.max_header_list_bytes)
        self._rest = b""
        self._preface_received = False
        self._required_type: int | None = frames.SETTINGS
        self._block: bytes | None = None
        self._block_stream = self._block_flags = self._fragments = 0
        self._ids = StreamIds()
        self._reading = ReadProgress()
        self._window = ReceiveWindow(options.connection_window_bytes)
        self._empty_frames = TokenBucket(burst=EMPTY_FRAMES_BURST, per_second=EMPTY_FRAMES_PER_SECOND, now=now())
        self._resets = TokenBucket(burst=RESET_BURST + options.max_concurrent_streams, per_second=RESETS_PER_SECOND, now=now())
        self._settings = TokenBucket(burst=SETTINGS_BURST, per_second=SETTINGS_PER_SECOND, now=now())
        self._pings = PingGuard(
            interval=options.min_ping_interval_seconds,
            permit_without_calls=options.permit_pings_without_calls,
        )
        self._dispatch: tuple[Callable[[int, int, bytes], None], ...] = (
            self._on_data,
            self._on_headers,
            self._on_priority,
            self._on_rst_stream,
            self._on_settings,
            self._on_push_promise,
            self._on_ping,
            self._on_goaway,
            self._on_window_update,
            self._on_continuation,
        )

    # --- called by the protocol -----------------------------------------------------------------------------------

    def start(self) -> None:
        """Sends the server's SETTINGS (section 3.4) and enlarges the window of the connection."""
        options = self._options
        self.outbox.control(
            frames.settings(
                (
                    (SettingId.MAX_CONCURRENT_STREAMS, options.max_concurrent_streams),
                    (SettingId.INITIAL_WINDOW_SIZE, options.stream_window_bytes),
                    (SettingId.MAX_HEADER_LIST_SIZE, options.max_header_list_bytes),
                )
            )
        )
        self._enlarge_window(self._window.refill())

    def _enlarge_window(self, increment: int) -> None:
        """Lets the client send more on the connection."""
        if increment:
            self.outbox.control(frames.window_update(0, increment))

    def reset(self, stream: Stream, code: ErrorCode) -> None:
        """Ends a stream with RST_STREAM. Does not call its receiver."""
        stream.receiver = None
        self._remove(stream)
        self._end_early(stream.id, code)

    def consumed(self, stream: Stream, size: int) -> None:
        """Lets the client send `size` more bytes on a stream. WINDOW_UPDATE is sent for half a window at a time."""
        stream.uncredited += size
        if stream.uncredited * 2 >= self._options.stream_window_bytes and not stream.remote_closed:
            self.outbox.control(frames.window_update(stream.id, stream.uncredited))
            stream.receive_window += stream.uncredited
            stream.uncredited = 0

    def ping(self) -> None:
        """Sends a PING. Any data from the client proves that it is alive."""
        self.outbox.control(frames.ping(ALIVE_PING))

    def drain(self) -> None:
        """Accepts no new calls. Sends a GOAWAY without limit, then, when the client has acknowledged a PING, one with the last
        stream id (section 6.8).
        """
        if not self.draining and not self.closed:
            self.draining = True
            self.outbox.control(frames.goaway(MAX_STREAM_ID, ErrorCode.NO_ERROR, b"graceful_stop"))
            self.outbox.control(frames.ping(DRAIN_PING))

    @property
    def drained(self) -> bool:
        """Whether all streams have ended after `drain`."""
        return self._final_goaway_sent and not self.streams

    def close(self, code: ErrorCode, text: str) -> None:
        """Ends the connection with GOAWAY and all streams with `code`."""
        if not self.closed:
            self.outbox.control(frames.goaway(self._ids.last, code, text.encode()))
            self.disconnect(code)

    def disconnect(self, code: ErrorCode | int) -> None:
        """Marks the connection as closed and ends all streams with `code`."""
        self.closed = True
        self._rest = b""
        for stream in list(self.streams.values()):
            self._abort_stream(stream, code)

    def release(self) -> None:
        """Breaks the reference cycles of a connection that is disconnected and receives no more data."""
        self._dispatch = ()
        self._accept = self.outbox.finished = _ignore

    # --- bytes ----------------------------------------------------------------------------------------------------

    def receive_data(self, data: bytes) -> None:
        """Receives data in parts of any size. Never raises because of what a client sends."""
        if self.closed:
            return
        self._received_at = self._now()
        if self._rest:
            data = self._rest + data
            self._rest = b""
        try:
            at = 0 if self._preface_received else self._preface(data)
            if at >= 0:
                at = self._frames(data, at)
        except ConnectionProtocolError as error:
            self.protocol_error = str(error)
            self.close(error.code, str(error))
            return
        if at < len(data) and not self.closed:
            self._rest = data[max(at, 0) :]

    def _preface(self, data: bytes) -> int:
        """Returns the offset of the first frame, or -1 if the preface is incomplete."""
        if data[: len(PREFACE)] != PREFACE[: len(data)]:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "invalid HTTP/2 preface")
        if len(data) < len(PREFACE):
            return -1
        self._preface_received = True
        return len(PREFACE)

    def _frames(self, data: bytes, at: int) -> int:
        """Handles all complete frames. Returns the offset of the first incomplete one."""
        end, unpack, dispatch = len(data), HEADER.unpack_from, self._dispatch
        while end - at >= HEADER_SIZE:
            length, flags, stream_id = unpack(data, at)
            kind = length & 0xFF
            length >>= 8
            if length > DEFAULT_MAX_FRAME:
                raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "frame exceeds SETTINGS_MAX_FRAME_SIZE")
            start = at + HEADER_SIZE
            if start + length > end:
                break
            at = start + length
            if self._required_type is not None and kind != self._required_type:
                raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "unexpected frame type")
            if kind < len(dispatch):
                stream_id &= STREAM_MASK
                try:
                    dispatch[kind](flags, stream_id, data[start:at])
                except StreamProtocolError as error:
                    self._stream_error(stream_id, error.code)
        return at

    # --- requests -------------------------------------------------------------------------------------------------

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        """HEADERS, section 6.2."""
        if not stream_id & 1:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "HEADERS on an even stream id")
        if flags & PADDED:
            payload = _unpadded(payload)
        if flags & PRIORITIZED:
            if len(payload) < 5:
                raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "HEADERS too short for its priority")
            payload = payload[5:]
        if flags & END_HEADERS:
            self._header_block(flags, stream_id, payload)
            return
        self._required_type = frames.CONTINUATION
        self._block, self._block_stream, self._block_flags, self._fragments = payload, stream_id, flags, 0

    def _on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        """CONTINUATION, section 6.10."""
        if self._block is None or stream_id != self._block_stream:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without its HEADERS")
        self._block += payload
        self._fragments += 1
        if len(self._block) > 2 * self._options.max_header_list_bytes or self._fragments > MAX_FRAGMENTS:
            raise ConnectionProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "header block too large")
        if flags & END_HEADERS:
            block, self._block, self._required_type = self._block, None, None
            self._header_block(self._block_flags, stream_id, block)

    def _header_block(self, flags: int, stream_id: int, block: bytes) -> None:
        """Handles the headers of a request, or its trailers."""
        if stream_id <= self._ids.last:
            self._late_headers(flags, stream_id, block)
            return
        self._ids.open(stream_id)
        head, volatile = self._heads.read(block)
        options = self._options
        if (
            len(self.streams) >= options.max_concurrent_streams
            or self._final_goaway_sent
            or (self.outbox.unread > options.max_queued_bytes and self._has_stopped_reading())
        ):
            raise StreamProtocolError(ErrorCode.REFUSED_STREAM, "too many streams or unread responses")
        stream = Stream(
            stream_id, options.stream_window_bytes, self.outbox.initial_window, head.content_length, self._received_at
        )
        self.streams[stream_id] = stream
        self._load.calls += 1
        if not flags & END_STREAM:
            self._accept(stream, head, volatile)
            return
        if stream.expected > 0:
            raise StreamProtocolError(ErrorCode.PROTOCOL_ERROR, "less data than content-length")
        stream.remote_closed = True
        self._accept(stream, head, volatile)
        if stream.receiver is not None:
            stream.receiver.data_received(b"", True)

    def _has_stopped_reading(self) -> bool:
        """Large responses wait in the queues. Frames outside them accumulate only if the client floods the server."""
        outbox = self.outbox
        return outbox.unread - outbox.queued > self._options.max_queued_bytes or self._reading.is_stalled(
            outbox.dequeued, self._received_at
        )

    def _late_headers(self, flags: int, stream_id: int, block: bytes) -> None:
        """Handles trailers, and headers on a closed stream. They are decoded in any case, because HPACK tables must stay in sync."""
        stream = self.streams.get(stream_id)
        try:
            self._heads.trailers(block)
        except StreamProtocolError:
            if stream is not None and not stream.remote_closed:
                raise
        if stream is None:
            self._ids.check_late(stream_id)
            return
        if stream.remote_closed:
            raise StreamProtocolError(ErrorCode.STREAM_CLOSED, "HEADERS after the end of the stream")
        if not flags & END_STREAM:
            raise StreamProtocolError(ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
        self._content(stream, b"", end_stream=True)

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        """DATA, section 6.1. Padding counts for flow control."""
        size = len(payload)
        self._enlarge_window(self._window.take(size))
        stream = self.streams.get(stream_id)
        if stream is None:
            self._ids.check_late(stream_id)
            return
        if stream.remote_closed:
            raise StreamProtocolError(ErrorCode.STREAM_CLOSED, "DATA after the end of the stream")
        stream.receive_window -= size
        if stream.receive_window < 0:
            raise StreamProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "more DATA than the stream's window allows")
        if flags & PADDED:
            payload = _unpadded(payload)
            self.consumed(stream, size - len(payload))
        if not flags & END_STREAM and not payload and not self._empty_frames.take(self._now()):
            raise ConnectionProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too many empty DATA frames")
        self._content(stream, payload, end_stream=bool(flags & END_STREAM))

    def _content(self, stream: Stream, payload: bytes, *, end_stream: bool) -> None:
        """Passes on the content of a request and checks its content-length (section 8.1.1)."""
        if stream.expected >= 0:
            stream.expected -= len(payload)
            if stream.expected < 0 or (end_stream and stream.expected):
                raise StreamProtocolError(ErrorCode.PROTOCOL_ERROR, "content-length and data differ")
        stream.remote_closed = end_stream
        if stream.receiver is not None:
            stream.receiver.data_received(payload, end_stream)

    # --- other frames ---------------------------------------------------------------------------------------------

    def _on_priority(self, _flags: int, stream_id: int, payload: bytes) -> None:
        """PRIORITY, section 6.3: deprecated; checked and ignored."""
        if not stream_id:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        if len(payload) != 5:
            raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY must have five bytes")

    def _on_rst_stream(self, _flags: int, stream_id: int, payload: bytes) -> None:
        """RST_STREAM, section 6.4. On a stream that was never opened, the RFC demands an error of the connection. But grpcio up
        to 1.71 sends that for a call that ends before its HEADERS have left, and etcd ignores it.
        """
        if len(payload) != 4:
            raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM must have four bytes")
        stream = self.streams.get(stream_id)
        if not stream_id & 1:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "RST_STREAM on an even stream id")
        if stream is None:
            rapid = not self._ids.was_used(stream_id)
        else:
            rapid = not stream.headers_sent and self._received_at - stream.opened_at <= RAPID_RESET_SECONDS
        if rapid and not self._resets.take(self._received_at):
            raise ConnectionProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too many streams reset")
        if stream is not None:
            self._abort_stream(stream, int.from_bytes(payload, "big"))

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        """SETTINGS, section 6.5."""
        if stream_id:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        if flags & ACK:
            if payload:
                raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS acknowledged with content")
            if not self.ready:
                raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "the first SETTINGS is an acknowledgement")
            return
        if len(payload) % 6:
            raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "length of SETTINGS is not a multiple of six")
        if not self._settings.take(self._now()):
            raise ConnectionProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too many SETTINGS")
        window = self.outbox.initial_window
        for setting, value in frames.parse_settings(payload):
            self._apply_setting(setting, value)
        self.outbox.reply(frames.SETTINGS_ACK)  # before any data: clients enforce their old settings until they have read it
        if self.outbox.initial_window != window:  # once, though a frame may repeat the setting thousands of times
            self._resize_windows(self.outbox.initial_window - window)
        self._required_type = None
        self.ready = True

    def _apply_setting(self, setting: int, value: int) -> None:
        """Section 6.5.2. Unknown settings are ignored."""
        outbox = self.outbox
        if setting == SettingId.INITIAL_WINDOW_SIZE:
            if value > MAX_WINDOW:
                raise ConnectionProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "SETTINGS_INITIAL_WINDOW_SIZE is too large")
            outbox.initial_window = value
        elif setting == SettingId.MAX_FRAME_SIZE:
            if not DEFAULT_MAX_FRAME <= value <= frames.LARGEST_MAX_FRAME:
                raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "SETTINGS_MAX_FRAME_SIZE is out of range")
            outbox.max_frame = value
        elif setting == SettingId.HEADER_TABLE_SIZE:
            if value < DEFAULT_TABLE_SIZE:
                outbox.announce_unused_table()
        elif setting == SettingId.ENABLE_PUSH and value > 1:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "SETTINGS_ENABLE_PUSH is neither 0 nor 1")

    def _resize_windows(self, change: int) -> None:
        """Section 6.9.2: a change of the initial window applies to open streams too."""
        for stream in self.streams.values():
            stream.send_window += change
            if stream.send_window > MAX_WINDOW:
                raise ConnectionProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "SETTINGS_INITIAL_WINDOW_SIZE overflows a window")
            self.outbox.schedule(stream)
        self.outbox.pump()

    def _on_push_promise(self, _flags: int, _stream_id: int, _payload: bytes) -> None:
        """PUSH_PROMISE, section 6.6."""
        raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE from a client")

    def _on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        """PING, section 6.7."""
        if stream_id:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        if len(payload) != 8:
            raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "PING must have eight bytes")
        if flags & ACK:
            if payload == DRAIN_PING and self.draining and not self._final_goaway_sent:
                self._final_goaway_sent = True
                self.outbox.control(frames.goaway(self._ids.last, ErrorCode.NO_ERROR, b"graceful_stop"))
            return
        if payload == BDP_PING:
            self.outbox.hold_ack(frames.ping(payload, ack=True))
        else:
            self.outbox.reply(frames.ping(payload, ack=True))
        traffic, self.outbox.traffic = self.outbox.traffic, False
        if not self._pings.allow(traffic=traffic, calls=len(self.streams), now=self._now()):
            raise ConnectionProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")

    def _on_goaway(self, _flags: int, stream_id: int, payload: bytes) -> None:
        """GOAWAY, section 6.8: servers open no streams, so there is nothing to end. The client closes the connection."""
        if stream_id:
            raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
        if len(payload) < 8:
            raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY must have at least eight bytes")
        self.client_leaving = True

    def _on_window_update(self, _flags: int, stream_id: int, payload: bytes) -> None:
        """WINDOW_UPDATE, section 6.9."""
        if len(payload) != 4:
            raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE must have four bytes")
        increment = int.from_bytes(payload, "big") & MAX_WINDOW
        if not stream_id:
            if not increment:
                raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE with increment 0")
            self.outbox.grow(increment)
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            self._ids.check_used(stream_id)
            return
        if not increment:
            raise StreamProtocolError(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE with increment 0")
        self.outbox.grow_stream(stream, increment)

    # --- end of streams -------------------------------------------------------------------------------------------

    def _finished(self, stream: Stream) -> None:
        """Called when a response is complete. If the client still sends its request, it gets RST_STREAM NO_ERROR (section 8.1)."""
        stream.receiver = None
        del self.streams[stream.id]
        self._load.calls -= 1
        if not stream.remote_closed:
            self._end_early(stream.id, ErrorCode.NO_ERROR)

    def _abort_stream(self, stream: Stream, code: ErrorCode | int) -> None:
        """Ends a stream without a complete response and calls its receiver."""
        receiver, stream.receiver = stream.receiver, None
        self._remove(stream)
        if receiver is not None:
            receiver.stream_reset(code)

    def _remove(self, stream: Stream) -> None:
        self.outbox.drop(stream)
        del self.streams[stream.id]
        self._load.calls -= 1

    def _stream_error(self, stream_id: int, code: ErrorCode) -> None:
        """Ends a stream because of a protocol error (section 5.4.2)."""
        stream = self.streams.get(stream_id)
        if stream is not None:
            self._abort_stream(stream, code)
        if self._ids.end_early(stream_id):
            self.outbox.reply(frames.rst_stream(stream_id, code))

    def _end_early(self, stream_id: int, code: ErrorCode) -> None:
        """Sends RST_STREAM, unless one was sent before."""
        if self._ids.end_early(stream_id):
            self.outbox.control(frames.rst_stream(stream_id, code))


def _ignore(*_: object) -> None:
    """No-op."""


def _unpadded(payload: bytes) -> bytes:
    """Removes the padding of DATA and HEADERS (sections 6.1 and 6.2)."""
    if not payload:
        raise ConnectionProtocolError(ErrorCode.FRAME_SIZE_ERROR, "padded frame without pad length")
    padding = payload[0]
    if padding >= len(payload):
        raise ConnectionProtocolError(ErrorCode.PROTOCOL_ERROR, "padding exceeds the frame")
    return payload[1 : len(payload) - padding]
