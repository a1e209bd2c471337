"""Frames for the client, and data that waits for flow control (RFC 9113, sections 5.2 and 6.9).

A response that fits into the windows is three frames, joined at once. Otherwise its data is queued on the stream and sent in parts,
one frame for each stream in turn, as far as windows, the transport and WRITE_BUDGET allow.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

from raftkv.server.http2 import hpack
from raftkv.server.http2.frames import (
    DATA,
    DEFAULT_MAX_FRAME,
    DEFAULT_WINDOW,
    END_HEADERS,
    END_STREAM,
    HEADER,
    HEADERS,
    MAX_WINDOW,
    ConnectionProtocolError,
    ErrorCode,
    StreamProtocolError,
    header_frames,
)
from raftkv.server.http2.limits import ServerLoad
from raftkv.server.http2.stream import Stream
from raftkv.server.threshold import Threshold

WRITE_BUDGET: Threshold = 256 * 1024
"""Bytes of queued data in one write. The rest stays in the queues, where it counts against the limits."""
GATHERED_WRITE_BYTES: Threshold = 64 * 1024
"""From this size on, writing several pieces is cheaper than joining them, because the kernel must provide the memory for the copy.
"""
MAX_UNSENT_REPLIES: Final = 1000
"""Responses to PING, SETTINGS and protocol errors that the client has not read. More of them are a flood."""
MEASURED_BYTES: Final = DEFAULT_WINDOW // 4
"""With less data than this, a BDP ping changes nothing: the client enlarges its window only when two thirds of it were used."""


class Outbox:
    """The frames and queues of one connection.

    Invariants: `queued` is the sum over all streams; `_size` is the size of `_parts` without the headers of DATA frames; a stream
    in `_ready` has a queue, and a stream with a queue is in `_ready` unless its own window is closed; no queued piece is empty.
    """

    __slots__ = (
        "_load",
        "_parts",
        "_pumping",
        "_ready",
        "_replies",
        "_since_ack",
        "_size",
        "_table_size_update",
        "congested",
        "dequeued",
        "finished",
        "held_ack",
        "initial_window",
        "max_frame",
        "queued",
        "traffic",
        "unsent",
        "window",
    )

    def __init__(self, finished: Callable[[Stream], None], load: ServerLoad) -> None:
        self.finished = finished
        self._load = load
        self._parts: list[bytes | memoryview] = []
        self._size = 0
        self._replies = 0
        self._since_ack = 0
        """Bytes taken since the last acknowledgement of a BDP ping."""
        self.held_ack = b""
        self._table_size_update = b""
        self._ready: OrderedDict[int, Stream] = OrderedDict()
        """The streams that wait for their turn. Not a dict, which takes linear time to find its first item after many deletions."""
        self._pumping = False
        self.window = DEFAULT_WINDOW
        self.initial_window = DEFAULT_WINDOW
        self.max_frame = DEFAULT_MAX_FRAME
        self.congested = False
        """The transport's buffer is full, so data stays in the queues."""
        self.queued = 0
        self.dequeued = 0
        """All bytes that have left the queues for the client. It stops growing when the client stops reading."""
        self.unsent = 0
        """Bytes in the transport's buffer after the last write."""
        self.traffic = True
        """Whether headers or data were sent since the last PING, for gRPC's keepalive enforcement."""

    def __bool__(self) -> bool:
        """Returns whether there are frames to write."""
        return bool(self._parts)

    @property
    def unread(self) -> int:
        """Bytes that the client has not read: queued, ready or in the transport."""
        return self.queued + self._size + self.unsent

    @property
    def large(self) -> bool:
        """Whether pieces should be written without joining them."""
        return self._size >= GATHERED_WRITE_BYTES

    def take(self) -> bytes:
        """Returns all frames that are ready."""
        return b"".join(self.take_pieces())

    def take_pieces(self) -> list[bytes | memoryview]:
        """As `take`, without joining the pieces."""
        self._since_ack += self._size
        if self._since_ack >= MEASURED_BYTES:
            self.release_ack()
        pieces, self._parts = self._parts, []
        self._size = 0
        if not self.congested:
            self._replies = 0
        return pieces

    def control(self, frame: bytes) -> None:
        """Adds a control frame."""
        self._size += len(frame)
        self._parts.append(frame)

    def reply(self, frame: bytes) -> None:
        """Adds a control frame that responds to one from the client. Raises if too many of them are unread."""
        self._replies += 1
        if self._replies > MAX_UNSENT_REPLIES:
            raise ConnectionProtocolError(ErrorCode.ENHANCE_YOUR_CALM, "too many control frames without reading the responses")
        self._size += len(frame)
        self._parts.append(frame)

    def hold_ack(self, frame: bytes) -> None:
        """As `reply`, for the acknowledgement of a BDP ping, which waits for MEASURED_BYTES of responses or for `release_ack`.

        The client sends its next such ping with the first data after the acknowledgement. So prompt ones would add two writes
        and two wake-ups to each small response.
        """
        if self.held_ack:
            self.reply(frame)
            return
        self.held_ack = frame
        if self._since_ack >= MEASURED_BYTES:
            self.release_ack()

    def release_ack(self) -> None:
        """Adds the held acknowledgement, if there is one."""
        if self.held_ack:
            self.control(self.held_ack)
            self.held_ack, self._since_ack = b"", 0

    def respond(self, stream: Stream, headers: bytes, data: bytes, trailers: bytes) -> None:
        """Sends a whole response. Each header block fits into a frame."""
        size = len(data)
        if (
            size > stream.send_window
            or size > self.window
            or size > self.max_frame
            or self.congested
            or self._table_size_update
        ):
            self.headers(stream, headers)
            self.data(stream, data)
            self.trailers(stream, trailers)
            return
        self.traffic = True
        self.window -= size
        pack, stream_id = HEADER.pack, stream.id
        frames = b"".join(
            (
                pack(len(headers) << 8 | HEADERS, END_HEADERS, stream_id),
                headers,
                pack(size << 8 | DATA, 0, stream_id),
                data,
                pack(len(trailers) << 8 | HEADERS, END_HEADERS | END_STREAM, stream_id),
                trailers,
            )
        )
        self._size += len(frames)
        self._parts.append(frames)
        self.finished(stream)

    def headers(self, stream: Stream, block: bytes, *, end_stream: bool = False) -> None:
        """Sends a header block: the first one of a stream, or one after all data is sent."""
        assert stream.queue is None
        stream.headers_sent = self.traffic = True
        frames = header_frames(stream.id, self._table_size_update + block, end_stream=end_stream, max_frame=self.max_frame)
        self._size += len(frames)
        self._parts.append(frames)
        self._table_size_update = b""
        if end_stream:
            self.finished(stream)

    def data(self, stream: Stream, data: bytes) -> None:
        """Sends data after what the stream has queued."""
        size = len(data)
        if stream.queue is None and size <= self._sendable(stream) and size <= self.max_frame:
            self.traffic = True
            stream.send_window -= size
            self.window -= size
            self._size += size
            self._parts.append(HEADER.pack(size << 8 | DATA, 0, stream.id))
            self._parts.append(data)
            return
        if not size:
            return
        if stream.queue is None:
            stream.queue = deque()
            self.schedule(stream)
        stream.queue.append(memoryview(data))
        stream.queued += size
        self.queued += size
        self._load.response_bytes += size
        self.pump()

    def trailers(self, stream: Stream, block: bytes) -> None:
        """Ends the stream after its queued data. With an empty block there are no trailers: an empty DATA frame ends the stream."""
        if stream.queue is None:
            self._end(stream, block)
        else:
            stream.trailers = block

    def _end(self, stream: Stream, trailers: bytes) -> None:
        if trailers:
            self.headers(stream, trailers, end_stream=True)
        else:
            self._parts.append(HEADER.pack(DATA, END_STREAM, stream.id))
            self.finished(stream)

    def drop(self, stream: Stream) -> None:
        """Discards the queue of a stream."""
        if stream.queue is not None:
            self._ready.pop(stream.id, None)
            self.queued -= stream.queued
            self._load.response_bytes -= stream.queued
            stream.queue = None
            stream.queued = 0

    def schedule(self, stream: Stream) -> None:
        """Gives a stream a turn in `pump`, if it has queued data and its window is open."""
        if stream.queue is not None and stream.send_window > 0:
            self._ready[stream.id] = stream

    def pump(self) -> None:
        """Sends queued data as far as possible, one frame for each stream in turn. Streams that cannot send cost nothing."""
        if self._pumping:  # a receiver sends more when it is drained
            return
        self._pumping = True
        try:
            while self._ready and self.window > 0 and not self.congested and self._size < WRITE_BUDGET:
                stream = self._ready.popitem(last=False)[1]
                if stream.send_window > 0:  # SETTINGS may have closed it
                    self._send_one(stream)
        finally:
            self._pumping = False

    def _sendable(self, stream: Stream) -> int:
        """Returns how much data can be sent now. Negative if not even an empty frame can."""
        if self.congested or self._size >= WRITE_BUDGET:
            return -1
        return min(stream.send_window, self.window)

    def _send_one(self, stream: Stream) -> None:
        """Sends one frame of a stream's queue."""
        queue = stream.queue
        assert queue is not None
        piece = queue[0]
        size = min(len(piece), self._sendable(stream), self.max_frame)
        if size == len(piece):
            queue.popleft()
        else:
            queue[0] = piece[size:]
        self.traffic = True
        stream.send_window -= size
        stream.queued -= size
        self.window -= size
        self.queued -= size
        self.dequeued += size
        self._load.response_bytes -= size
        self._size += size
        self._parts.append(HEADER.pack(size << 8 | DATA, 0, stream.id))
        self._parts.append(piece[:size])
        if queue:
            self.schedule(stream)
        else:
            self._emptied(stream)

    def _emptied(self, stream: Stream) -> None:
        stream.queue = None
        if stream.trailers is not None:
            self._end(stream, stream.trailers)
        elif stream.receiver is not None:
            stream.receiver.drained()

    def grow(self, increment: int) -> None:
        """Handles WINDOW_UPDATE for the connection."""
        self.window += increment
        if self.window > MAX_WINDOW:
            raise ConnectionProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "the connection's window is too large")
        if self._ready:
            self.pump()

    def grow_stream(self, stream: Stream, increment: int) -> None:
        """Handles WINDOW_UPDATE for a stream."""
        stream.send_window += increment
        if stream.send_window > MAX_WINDOW:
            raise StreamProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "the stream's window is too large")
        if stream.queue is not None:
            self.schedule(stream)
            self.pump()

    def announce_unused_table(self) -> None:
        """Called when the client reduced its header table: the next block must announce that it is not used (RFC 7541, 4.2)."""
        self._table_size_update = hpack.SIZE_UPDATE_TO_ZERO
