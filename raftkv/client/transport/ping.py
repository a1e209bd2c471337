"""Decides when to ping a silent server.

    data received --silence of `after`--> PING --no data for `timeout`--> DEAD
      ^----------- any data --------------'

gRPC servers close connections that ping more often than every 5 s (grpc/doc/keepalive.md), so pings keep that distance.
"""

from enum import Enum
from typing import NamedTuple

MIN_PING_INTERVAL_S = 5.5
"""A little more than the servers' limit, because the network may deliver two pings closer together."""


class ConnectionOptions(NamedTuple):
    """The limits of a connection."""

    max_message_bytes: int
    """The maximum size of a received message."""
    keepalive_after: float
    """Seconds without received data, while calls are pending, after which the client sends a PING."""
    keepalive_timeout: float
    """Seconds to wait for any data after a PING."""


class PingAction(Enum):
    """The next action of the connection."""

    WAIT = "wait"
    PING = "ping"
    DEAD = "dead"


class Http2Ping:
    """Decides when to ping a silent server and when to give it up. Times are seconds of any one clock."""

    __slots__ = ("_after", "_pinged_at", "_received_at", "timeout")

    def __init__(self, *, now: float, after: float, timeout: float) -> None:
        self.timeout = timeout
        self._after = after
        self._received_at = now
        self._pinged_at = float("-inf")

    def on_data(self, now: float) -> None:
        """Called when data was received."""
        self._received_at = now

    def next_action(self, now: float) -> tuple[PingAction, float]:
        """Returns what to do now, and the seconds until the next check."""
        if self._received_at < self._pinged_at:
            give_up_at = self._pinged_at + self.timeout
            return (PingAction.DEAD, 0.0) if now >= give_up_at else (PingAction.WAIT, give_up_at - now)
        ping_at = max(self._received_at + self._after, self._pinged_at + MIN_PING_INTERVAL_S)
        if now < ping_at:
            return PingAction.WAIT, ping_at - now
        self._pinged_at = now
        return PingAction.PING, self.timeout
