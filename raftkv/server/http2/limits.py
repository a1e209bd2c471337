"""Limits for clients: memory and calls of the whole server, the window of a connection, and PINGs."""

from typing import Final

from raftkv.server.http2.frames import DEFAULT_WINDOW, ConnectionProtocolError, ErrorCode

MAX_PING_STRIKES: Final = 2
IDLE_PING_INTERVAL_SECONDS: Final = 7200.0
"""The interval that gRPC servers require by default between PINGs of a client without calls."""
STALLED_READER_SECONDS: Final = 5.0
"""A client that reads nothing for so long has stopped reading. A shorter pause may be its garbage collector, or a lost packet."""


class ServerLoad:
    """Counters of all connections together: ten thousand connections within their own limits would still be too much."""

    __slots__ = ("calls", "request_bytes", "response_bytes")

    def __init__(self) -> None:
        self.calls = 0
        """Streams that are open or half-closed by their client."""
        self.request_bytes = 0
        """Incomplete or unread requests, and large requests until their response."""
        self.response_bytes = 0
        """Responses that clients have not read."""


class ReceiveWindow:
    """The receive window of a connection. Limits on memory count elsewhere, so received data is credited at once, in batches.

    Invariant: 0 <= _left, and _left is the window that the client knows or will know.
    """

    __slots__ = ("_left", "_size")

    def __init__(self, size: int) -> None:
        self._left = DEFAULT_WINDOW
        self._size = size

    def take(self, size: int) -> int:
        """Counts received data. Returns the increment to announce, mostly 0. Raises if the client exceeded the window."""
        self._left -= size
        if self._left * 2 >= self._size:
            return 0
        if self._left < 0:
            raise ConnectionProtocolError(ErrorCode.FLOW_CONTROL_ERROR, "more DATA than the connection's window allows")
        return self.refill()

    def refill(self) -> int:
        """Returns the increment that restores the full window."""
        increment = self._size - self._left
        self._left = self._size
        return increment


class ReadProgress:
    """Distinguishes a client that is reading large responses from one that has stopped. Used only while much is unread."""

    __slots__ = ("_dequeued", "_since")

    def __init__(self) -> None:
        self._dequeued = -1
        self._since = 0.0

    def is_stalled(self, dequeued: int, now: float) -> bool:
        """`dequeued`: the counter of the connection's outbox."""
        if dequeued != self._dequeued:
            self._dequeued, self._since = dequeued, now
        return now - self._since >= STALLED_READER_SECONDS


class PingGuard:
    """The keepalive enforcement of gRPC (proposal A8): a PING that comes too soon is a strike, and the third strike ends the
    connection.

    Traffic from the server resets the strikes, because clients measure the bandwidth with PINGs while data arrives.
    """

    __slots__ = ("_idle_interval", "_interval", "_last", "_strikes")

    def __init__(self, *, interval: float, permit_without_calls: bool) -> None:
        self._interval = interval
        self._idle_interval = interval if permit_without_calls else IDLE_PING_INTERVAL_SECONDS
        self._last: float | None = None
        self._strikes = 0

    def allow(self, *, traffic: bool, calls: int, now: float) -> bool:
        """Returns whether the connection may stay open after a PING at `now`.

        `traffic`: whether headers or data were sent since the last PING. `calls`: calls in progress.
        """
        last, self._last = self._last, now
        if traffic:
            self._strikes = 0
            return True
        interval = self._interval if calls else self._idle_interval
        if last is not None and now - last < interval:
            self._strikes += 1
        return self._strikes <= MAX_PING_STRIKES
