"""The six calls that recipes make. The client, the server and the simulator implement them, so recipes run in all three.

All calls run on one event loop. A `txn` whose caller is cancelled may still be executed at any later time. So recipes let
such a request finish in a background task (`Session.start`), and then undo it.
"""

from collections.abc import AsyncGenerator, Callable
from contextvars import ContextVar
from typing import Protocol

from raftkv.pb import rpc

RESOLVES_DOUBT: ContextVar[bool] = ContextVar("raftkv_resolves_doubt", default=False)
"""Set around a write that a new call must not repeat. While it is in doubt, even a client that fails fast waits for the cluster."""


class OpenWatch(Protocol):
    """What a copy of the keys must know of its watch beside the events."""

    @property
    def cluster_id(self) -> int:
        """Of the cluster that has created the watch."""
        ...

    @property
    def live(self) -> bool:
        """Whether it has neither ended nor waits to be continued, or for the proof that the history is the same. For any thread."""
        ...

    def report(self, *, resumed: Callable[[int], object], progressed: Callable[[int], object]) -> None:
        """From now on, `resumed` gets the server's revision at each reconnection, and `progressed` revisions up to which all
        events have been read.
        """
        ...

    def request_progress(self) -> bool:
        """Requests a call of `progressed`. Returns False if the server's response would prove nothing."""
        ...


WatchCreated = Callable[[OpenWatch], object]


class UnaryKV(Protocol):
    """Calls with one request and one response."""

    async def range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        """Reads keys. Linearizable, unless the request is serializable."""
        ...

    async def txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        """Executes a transaction. One that only reads must have no comparisons, so that plain ranges can replace it (`reads`)."""
        ...

    async def grant(self, ttl: int) -> rpc.LeaseGrantResponse:
        """Grants a lease of `ttl` seconds; the server may grant more."""
        ...


class KV(UnaryKV, Protocol):
    """All six calls."""

    def watch(
        self, request: rpc.WatchCreateRequest, *, created: WatchCreated | None = None
    ) -> AsyncGenerator[rpc.WatchResponse]:
        """Yields responses with events, in order and without gaps from `start_revision` on. Close it after use (`aclosing`).

        To miss no change, read first, and start the watch at the revision after that read.

        `created` is for background work, which must know whether it is watching. It is called when the watch exists. Such a watch
        also raises the refusals after which others are retried silently.

        Raises:
            CompactedError: The required history has been compacted.
        """
        ...

    async def keep_alive(self, lease: int) -> int:
        """Renews a lease. Returns its TTL in seconds; 0: it does not exist."""
        ...

    async def revoke(self, lease: int) -> None:
        """Revokes a lease, which deletes its keys. Raises LeaseNotFoundError."""
        ...


class SessionKV(KV, Protocol):
    """The calls of a client outside of the server, whose connection may close."""

    def end_with_connection(self, lease: int, grace: float, expired: Callable[[], None]) -> None:
        """From now on the cluster ends the lease `grace` seconds after the connection has closed unexpectedly, unless it is
        renewed before.

        `expired` is called if the lease no longer exists after the client has reconnected.
        """
        ...
