"""Sends the keepalives of all leases of a client on one stream, and on one more for each `disconnect_grace`."""

import asyncio
from collections.abc import Callable
from math import ceil, inf

from raftkv._runtime.clock import suspended_s
from raftkv.client.transport.method import LEASE_KEEP_ALIVE_PATH
from raftkv.client.transport.reconnecting_stream import ReconnectingStream, StreamContext
from raftkv.errors import ClientClosedError, RaftKVError
from raftkv.pb import rpc
from raftkv.recipes.lease_term import response_timeout_s
from raftkv.recipes.signal import Signal

DISCONNECT_GRACE_HEADER = b"raftkv-disconnect-grace-ms"


class KeepaliveStream:
    """The user of a reconnecting stream, which is open while there are leases. Each lease has at most one pending keepalive.

    With a `disconnect_grace` in seconds, the cluster ends the leases that long after this client's connection has closed, for
    example because the process died, unless they are renewed before. The first keepalive on a stream binds a lease to the
    stream's connection, so each new stream starts with a keepalive for every lease.
    """

    def __init__(self, context: StreamContext, disconnect_grace: float | None = None) -> None:
        self._grace_s = disconnect_grace
        metadata = () if disconnect_grace is None else ((DISCONNECT_GRACE_HEADER, b"%d" % ceil(1000 * disconnect_grace)),)
        self._stream = ReconnectingStream(LEASE_KEEP_ALIVE_PATH, self, context, metadata)
        self._loop = context.loop
        self._received_at = 0.0
        """The time at which the stream was opened, or had its last response."""
        self._left_silent_server = False
        """Whether the previous server was left because it did not respond. Then this one gets more time, because all may be slow."""
        self._binding: set[int] = set()
        """Leases whose first keepalive on this stream has no response yet. That response does not count as a renewal."""
        self._leases: dict[int, LeaseRenewer] = {}
        self._closed = False
        self.last_failure: RaftKVError | None = None
        """Why the stream was last interrupted; None once it works again."""
        self.raft_term = 0
        """That of the last response."""
        self._grace_timer: asyncio.TimerHandle | None = None
        self._grace_ends_at = inf
        self.grace_passed = Signal(lambda: self._loop.time() + suspended_s() >= self._grace_ends_at)
        """Set while the stream has been interrupted for longer than `disconnect_grace`, so that its leases may have ended."""

    def add(self, lease: LeaseRenewer) -> None:
        """Adds a lease, which then calls `renew`. Raises ClientClosedError, and ValueError if the lease is already on the stream."""
        if self._closed:
            raise ClientClosedError
        if lease.id in self._leases:
            raise ValueError(f"lease {lease.id:x} is kept alive already")
        self._leases[lease.id] = lease
        self._bind(lease.id)
        self._stream.keep_open()

    def remove(self, lease: LeaseRenewer) -> None:
        """Removes a lease. Idempotent."""
        if self._leases.get(lease.id) is lease:
            del self._leases[lease.id]
            if not self._leases:
                self._stream.release()
                self._reset_grace()

    def renew(self, lease_id: int) -> bool:
        """Sends a keepalive. Returns False if the stream is not open; `stream_opened` is called when it is."""
        if not self._stream.is_open:
            self._stream.keep_open()  # asyncio.run cancels all tasks, while holders may still clean up
            return False
        self._stream.send(rpc.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
        return True

    def _bind(self, lease_id: int) -> None:
        if self._grace_s is not None and self.renew(lease_id):
            self._binding.add(lease_id)

    def reconnect_if_silent(self, timeout_s: float, *, was_slow: bool = False) -> None:
        """Switches to another server if this one has not responded for that time, or for twice as long after another was left or
        the last response `was_slow`.

        A response for any lease proves that the server works. Each switch loses the pending responses of all leases, and the new
        stream begins with a keepalive for each of them. So frequent switches would overload servers that are only slow.
        """
        if self._loop.time() - self._received_at >= timeout_s * (2 if self._left_silent_server or was_slow else 1):
            self._left_silent_server = True
            self._stream.abandon()

    def close(self) -> None:
        """Ends the stream for good."""
        self._closed = True
        self.failed(ClientClosedError())

    # --- StreamUser

    @property
    def wanted(self) -> bool:
        return bool(self._leases)

    def opened(self) -> None:
        self._received_at = self._loop.time()
        self._binding.clear()
        for lease in list(self._leases.values()):
            self._bind(lease.id)
            lease.stream_opened()

    def received(self, message: bytes) -> None:
        response = rpc.LeaseKeepAliveResponse.FromString(message)
        self._received_at, self._left_silent_server = self._loop.time(), False
        self.last_failure = None
        self._reset_grace()
        self.raft_term = response.header.raft_term
        binding = response.ID in self._binding
        self._binding.discard(response.ID)
        if (lease := self._leases.get(response.ID)) and not (binding and response.TTL):
            lease.on_response(response.TTL)

    def interrupted(self, error: RaftKVError) -> None:
        self.last_failure = error
        if self._grace_s is not None and self._grace_timer is None and self._leases:
            self._grace_timer = self._loop.call_later(self._grace_s, self.grace_passed.set)
            self._grace_ends_at = self._grace_timer.when() + suspended_s()

    def _reset_grace(self) -> None:
        if self._grace_timer is not None:
            self._grace_timer.cancel()
            self._grace_timer, self._grace_ends_at = None, inf
            self.grace_passed.clear()

    def failed(self, error: RaftKVError) -> None:
        leases, self._leases = self._leases, {}
        for lease in leases.values():
            lease.failed(error)


class LeaseRenewer:
    """Renews one lease on request, on as many streams as that takes.

    The lease is on the keepalive stream from `bind` or the first `renew` on, until `drop`, or until a whole TTL has passed
    without a `renew`.
    """

    def __init__(self, lease: int, ttl: int, keepalives: KeepaliveStream, loop: asyncio.AbstractEventLoop) -> None:
        self.id = lease
        self._ttl = ttl
        self._keepalives = keepalives
        self._loop = loop
        self._on_stream = False
        self._sent_at = 0.0
        self._was_slow = False
        self._response: asyncio.Future[int] | None = None
        self._expiry = loop.call_later(ttl, self.drop)
        self.dropped = False
        self._on_end: Callable[[RaftKVError | None], None] = lambda _: None

    @property
    def last_failure(self) -> RaftKVError | None:
        """Why the stream was last interrupted; None if it works."""
        return self._keepalives.last_failure

    @property
    def raft_term(self) -> int:
        """The cluster's term at the last renewal."""
        return self._keepalives.raft_term

    def bind(self, keepalives: KeepaliveStream, on_end: Callable[[RaftKVError | None], None]) -> None:
        """Adds the lease to `keepalives`, which is used from now on. Raises ClientClosedError, ValueError.

        `on_end` is called with None if the server no longer knows the lease although no renewal is pending, and with the error if
        the stream has ended for good.
        """
        self._keepalives, self._on_end = keepalives, on_end
        self._use_stream()

    async def renew(self) -> int:
        """Sends keepalives until there is a response. Returns the TTL in seconds; 0: the lease does not exist. One call at a
        time.

        Raises:
            RaftKVError: The stream has ended for good.
        """
        response = self._response = self._loop.create_future()
        try:
            self._use_stream()
            self._sent_at = self._loop.time()
            self._keepalives.renew(self.id)
            timeout_s = response_timeout_s(self._ttl)
            while not (await asyncio.wait([response], timeout=timeout_s))[0]:
                self._keepalives.reconnect_if_silent(timeout_s, was_slow=self._was_slow)
            self._was_slow = self._loop.time() - self._sent_at > timeout_s
            return int(response.result())
        finally:
            self._response = None

    def drop(self) -> None:
        """Removes the lease from the stream. Idempotent."""
        self.dropped = True
        self._on_stream = False
        self._keepalives.remove(self)
        self._expiry.cancel()

    def _use_stream(self) -> None:
        """Adds the lease to the stream if necessary, for another TTL."""
        if not self._on_stream:
            self._keepalives.add(self)
            self._on_stream = True
        self._expiry.cancel()
        self._expiry = self._loop.call_later(self._ttl, self.drop)

    # --- for KeepaliveStream

    def stream_opened(self) -> None:
        """Called when the stream is new: earlier keepalives are lost, and pending ones can be sent again."""
        if self._response is not None:
            self._sent_at = self._loop.time()
            self._keepalives.renew(self.id)

    def on_response(self, ttl: int) -> None:
        """Called with the TTL in seconds when the server has renewed the lease; 0: the lease does not exist."""
        if ttl > 0:
            self._ttl = ttl
        if self._response is not None and not self._response.done():
            self._response.set_result(ttl)
        elif ttl <= 0:
            self._on_end(None)

    def failed(self, error: RaftKVError) -> None:
        """Called when the stream has ended for good. The lease is no longer on it."""
        self._on_stream = False
        if self._response is not None and not self._response.done():
            self._response.set_exception(error)
        self._on_end(error)
