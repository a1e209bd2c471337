"""TCP keepalive for both ends of a client connection, so that NATs and load balancers do not drop it while it is idle.

A connection that carries connection-bound leases sends no probes. The response to one may be a reset, which would end the leases of a
client that is only paused. Their renewals keep such a connection in use.
"""

import socket
from contextlib import suppress
from typing import Any

OPTIONS = {"TCP_KEEPIDLE": 15, "TCP_KEEPALIVE": 15, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 60}
"""A probe every 15 s. Lost probes end the connection after 15 minutes, as lost data does on Linux. TCP_KEEPALIVE is macOS's name."""


def enable_keepalive(connection: Any) -> None:
    """Takes a socket, or a transport's wrapper of one. Ignores a connection that has closed."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in OPTIONS.items():
            if hasattr(socket, option):
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


def disable_keepalive(connection: Any) -> None:
    """Reverts `enable_keepalive`."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
