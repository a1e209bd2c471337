"""The state of a client's connection to its cluster, for logs and listeners.

    idle --a response--> connected --the endpoint fails, is silent, or has no leader--> disconnected --a response--> connected

It follows calls and streams, and sends nothing itself: a client without a lease or a watch notices a failure at its next call.
"""

import logging
from collections.abc import Callable, Mapping
from enum import Enum
from typing import NamedTuple

from raftkv.client.transport.endpoint import ServerAddress
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.signal import call_back

_LOG = ClientLogger("connection")
MAX_LOGGED_REASONS = 100
"""For one period without a connection."""


class ConnectionState(Enum):
    """Whether the cluster responds. Locks and leases outlast DISCONNECTED for their TTL."""

    IDLE = "idle"
    """The client has made no call in this process."""
    CONNECTED = "connected"
    DISCONNECTED = "disconnected"
    CLOSED = "closed"


class ConnectionStatus(NamedTuple):
    """The state of a client's connection."""

    state: ConnectionState
    endpoint: str = ""
    """The `host:port` that responds, or that has failed."""
    reason: str = ""
    """Why it has failed."""


ConnectionListener = Callable[[ConnectionStatus], object]


class ConnectionTracker:
    """Reports each change once, however many calls and attempts notice it."""

    def __init__(self, listeners: Mapping[object, ConnectionListener]) -> None:
        self.status = ConnectionStatus(ConnectionState.IDLE)
        self.endpoint: ServerAddress | None = None
        """None unless it is connected."""
        self._listeners = listeners
        self._last: ServerAddress | None = None
        """The endpoint of `status`."""
        self._logged: set[tuple[ServerAddress, str]] = set()
        """The failures since the last response."""

    def connected(self, endpoint: ServerAddress) -> None:
        """Called when an endpoint has responded."""
        if endpoint == self.endpoint or self.status.state is ConnectionState.CLOSED:
            return
        self.endpoint = endpoint
        self._logged.clear()
        if self._last in {None, endpoint}:
            _LOG.log(logging.INFO if self.status.endpoint else logging.DEBUG, "connected to %s", endpoint)
        else:
            _LOG.info("endpoint changed from %s to %s", self._last, endpoint)
        self._last = endpoint
        self._report(ConnectionStatus(ConnectionState.CONNECTED, endpoint.authority))

    def failed(self, endpoint: ServerAddress, reason: str, *, connecting: bool = False) -> None:
        """Called when the client leaves an endpoint. `connecting`: it got no connection there.

        The first failure rarely shows why a client stays disconnected, so each further reason is logged, too, once.
        """
        reason = reason.removeprefix(f"{endpoint}: ")
        if endpoint == self.endpoint or self.status.state is ConnectionState.IDLE:
            self.endpoint, self._last = None, endpoint
            self._logged.add((endpoint, reason))
            _LOG.warning("disconnected from %s: %s", endpoint, reason)
            self._report(ConnectionStatus(ConnectionState.DISCONNECTED, endpoint.authority, reason))
        elif (
            connecting
            and self.endpoint is None
            and (endpoint, reason) not in self._logged
            and len(self._logged) < MAX_LOGGED_REASONS
        ):
            self._logged.add((endpoint, reason))
            _LOG.warning("cannot connect to %s: %s", endpoint, reason)

    def closed(self) -> None:
        """Called when the program closes the client."""
        self.endpoint = None
        self._report(ConnectionStatus(ConnectionState.CLOSED))

    def _report(self, status: ConnectionStatus) -> None:
        self.status = status
        for listener in list(self._listeners.values()):
            call_back(listener, status)
