"""The state of a stream, as the server sees it (RFC 9113, section 5.1).

    idle --HEADERS--> open --END_STREAM from the client--> half-closed (remote) --END_STREAM from the server--> closed
                       |                                        |
                       +--- RST_STREAM from either side, or END_STREAM from the server (then RST_STREAM NO_ERROR) ---> closed

Only open and half-closed (remote) streams have an object, in `ServerConnection.streams`.
"""

from collections import deque
from typing import Protocol

from raftkv.server.http2.frames import ErrorCode


class Receiver(Protocol):
    """Gets the events of a stream. Methods are called while data is read: they must be fast and must not raise."""

    deadline: float | None
    """The time at which `expire` is called, on the event loop's clock."""

    def data_received(self, payload: bytes, end_stream: bool) -> None:  # noqa: FBT001 - called for each frame; a keyword argument is slower
        """Receives the content of a DATA frame. With `end_stream` it is the last one."""
        ...

    def stream_reset(self, code: ErrorCode | int) -> None:
        """The stream was ended by the client, by a protocol error or with its connection. No other call follows."""
        ...

    def drained(self) -> None:
        """All queued data was sent."""
        ...

    def expire(self) -> None:
        """The deadline has passed."""
        ...

    def stop(self) -> None:
        """The server stops."""
        ...


class Stream:
    """An open stream.

    Invariant: `queued` is the sum of the lengths in `queue`.
    """

    __slots__ = (
        "expected",
        "headers_sent",
        "id",
        "opened_at",
        "queue",
        "queued",
        "receive_window",
        "receiver",
        "remote_closed",
        "send_window",
        "trailers",
        "uncredited",
    )

    def __init__(self, stream_id: int, receive_window: int, send_window: int, expected: int, opened_at: float = 0.0) -> None:
        self.id = stream_id
        self.opened_at = opened_at
        self.receiver: Receiver | None = None
        self.receive_window = receive_window
        """Bytes that the client may still send."""
        self.uncredited = 0
        """Bytes that were read and not yet announced with WINDOW_UPDATE."""
        self.send_window = send_window
        """Bytes that the server may still send. Negative after the client reduced its initial window (section 6.9.2)."""
        self.expected = expected
        """Missing bytes of the content-length; -1 without one."""
        self.remote_closed = False
        self.headers_sent = False
        self.queue: deque[memoryview] | None = None
        """Data that waits for flow control; None if all was sent."""
        self.queued = 0
        self.trailers: bytes | None = None
        """The header block that ends the stream after the queue is sent."""
