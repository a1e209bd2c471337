"""Reports keepalives and lost connections of this node's clients to the leader.

    keepalives                                       all of one turn are one RENEW_LEASES request
    a client's connection closed without a GOAWAY    SHORTEN_LEASES: leases that are bound to its stream end after a grace period

A lease is bound to the streams that carried its keepalives on this node, if the last one requested it, and is reported when the last of
them has closed. A client has one at a time. But a node that stood still may read the end of the old one after the beginning of the new one.
The leader keeps what other nodes have renewed. A report may be lost: then the lease lives for its whole TTL.
"""

from raftkv.reply import Reply
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader.primary_lessor import pack_disconnects, pack_renewal, unpack_ids
from raftkv.server.replica.leader_request_batcher import BatchSettings, LeaderRequestBatcher
from raftkv.server.replica.replica import Replica
from raftkv.server.threshold import Threshold

MAX_IDS: Threshold = 10_000
MAX_WAITING = 200_000
MIN_PRUNED: Threshold = 1000
"""Bindings of revoked leases are dropped when the number of bindings has doubled since the last time, plus this number."""


class BoundStream:
    """A keepalive stream whose leases end with its connection."""

    __slots__ = ("grace_ms", "leases")

    def __init__(self, grace_ms: int) -> None:
        self.grace_ms = grace_ms
        """For how long a lease lives after the connection has closed."""
        self.leases: set[int] = set()


class Renewals:
    """Sends keepalives to the leader, and reports connections that closed."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._requests: LeaderRequestBatcher[int, int] = LeaderRequestBatcher(
            replica.call_leader,
            BatchSettings(
                kind=PeerMethod.RENEW_LEASES,
                pack=lambda lease_ids: pack_renewal(replica.term, lease_ids),
                unpack=unpack_ids,
                schedule=replica.at_next_turn,
                max_batch=MAX_IDS,
                max_waiting=MAX_WAITING,
            ),
        )
        self._bindings: dict[int, tuple[BoundStream, ...]] = {}
        self._max_bindings = MIN_PRUNED
        self._disconnected: list[BoundStream] = []
        """Streams whose connections closed in this turn. Their leases are bound until they are reported."""

    def renew(self, lease_id: int, stream: BoundStream | None = None) -> Reply[int]:
        """Renews a lease, and binds it to this stream, or to none. Returns its TTL in seconds, or 0 if there is no such lease.

        Raises:
            TooManyRequestsError: too many keepalives wait for the leader.
        """
        if stream is not None or self._bindings:
            self._bind(lease_id, stream)
        return self._requests.request(lease_id)

    def release(self, stream: BoundStream) -> None:
        """The client has ended the stream: its leases live for their TTL."""
        for lease_id in stream.leases:
            self._unbind(lease_id, stream)
        stream.leases.clear()

    def disconnected(self, stream: BoundStream) -> None:
        """The client's connection closed in the middle of the stream."""
        if not stream.leases:
            return
        if not self._disconnected:
            self._replica.at_next_turn(self._report)
        self._disconnected.append(stream)

    def _bind(self, lease_id: int, stream: BoundStream | None) -> None:
        if stream is None:
            self._drop(lease_id)
        elif lease_id not in stream.leases:
            self._bindings[lease_id] = (*self._bindings.get(lease_id, ()), stream)
            stream.leases.add(lease_id)
            if len(self._bindings) > self._max_bindings:
                self._prune()

    def _unbind(self, lease_id: int, stream: BoundStream) -> bool:
        """Returns whether it was the last stream of the lease."""
        left = tuple(other for other in self._bindings[lease_id] if other is not stream)
        if left:
            self._bindings[lease_id] = left
        else:
            del self._bindings[lease_id]
        return not left

    def _drop(self, lease_id: int) -> None:
        for stream in self._bindings.pop(lease_id, ()):
            stream.leases.remove(lease_id)

    def _prune(self) -> None:
        """Clients can name any id, and a stream may outlive its leases."""
        exists = self._replica.machine.lessor.exists
        for lease_id in [lease_id for lease_id in self._bindings if not exists(lease_id)]:
            self._drop(lease_id)
        self._max_bindings = 2 * len(self._bindings) + MIN_PRUNED

    def _report(self) -> None:
        streams, self._disconnected = self._disconnected, []
        graces = []
        for stream in streams:
            graces += [(lease_id, stream.grace_ms) for lease_id in stream.leases if self._unbind(lease_id, stream)]
            stream.leases.clear()
        replica = self._replica
        if not replica.leader:
            return
        for first in range(0, len(graces), MAX_IDS):
            report = pack_disconnects(replica.term, graces[first : first + MAX_IDS])
            # Once only: a report that is sent again could arrive after the client's next keepalive.
            replica.peer_rpc.call(replica.leader, PeerMethod.SHORTEN_LEASES, report, replica.settings.timeout_s)
