"""Reports keepalives and lost connections of this node's clients to the leader.

    keepalives                                       all of one turn are one RENEW_LEASES request
    a client's connection closed without a GOAWAY    SHORTEN_LEASES: leases that are bound to its stream end after a grace period

A lease is bound to the streams that carried its keepalives on this node and requested it, and is reported when the last of
them has closed. A client has one at a time. But a node that stood still may read the end of the old one after the beginning of the new one.
A report may be lost: then the lease lives for its whole TTL.

A closed connection never shortens what another renewal was promised. The leader keeps what other nodes have renewed, and this node extends
the grace period in its report to the end of its own other renewals.
"""

from math import ceil, inf

from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader.primary_lessor import DEFERRED, pack_disconnects, pack_renewal, unpack_ids
from raftkv.server.replica.leader_request_batcher import BatchSettings, LeaderRequestBatcher
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.threshold import Threshold

MAX_IDS: Threshold = 10_000
MAX_WAITING = 200_000
MIN_PRUNED: Threshold = 1000
"""Bindings of revoked leases are dropped when the number of bindings has doubled since the last time, plus this number."""
MAX_GRACE_MS = 2**32 - 1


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
        self._now = replica.clock.now
        self._requests: LeaderRequestBatcher[int, int] = LeaderRequestBatcher(
            replica.call_leader,
            BatchSettings(
                kind=PeerMethod.RENEW_LEASES,
                pack=lambda lease_ids: pack_renewal(replica.term, lease_ids),
                unpack=unpack_ids,
                schedule=replica.at_next_turn,
                max_batch=MAX_IDS,
                max_waiting=MAX_WAITING,
                deferred=DEFERRED,
            ),
        )
        self._bindings: dict[int, tuple[BoundStream, ...]] = {}
        self._promised_at: dict[int, float] = {}
        """The time from which a lease has its whole TTL, whichever connection closes."""
        self._grace_ends: dict[int, float] = {}
        """The end of the longest grace period of a lease's closed connections."""
        self._max_bindings = MIN_PRUNED
        self._disconnected: list[BoundStream] = []
        """Streams whose connections closed in this turn. Their leases are bound until they are reported."""

    def renew(self, lease_id: int, stream: BoundStream | None = None) -> Reply[int]:
        """Renews a lease, and binds it to this stream, or to none. Returns its TTL in seconds, or 0 if there is no such lease.

        Raises:
            TooManyRequestsError: too many keepalives wait for the leader.
        """
        if stream is not None:
            self._bind(lease_id, stream)
        else:
            self._promised_at[lease_id] = self._now()
        if len(self._bindings) + len(self._promised_at) + len(self._grace_ends) > self._max_bindings:
            self._prune()
        return self._requests.request(lease_id)

    def release(self, stream: BoundStream) -> None:
        """The client has ended the stream: its leases live for their TTL."""
        for lease_id in stream.leases:
            self._unbind(lease_id, stream)
            self._promised_at[lease_id] = self._now()
        stream.leases.clear()

    def disconnected(self, stream: BoundStream) -> None:
        """The client's connection closed in the middle of the stream."""
        if not stream.leases:
            return
        if not self._disconnected:
            self._replica.at_next_turn(self._report)
        self._disconnected.append(stream)

    def _bind(self, lease_id: int, stream: BoundStream) -> None:
        if lease_id not in stream.leases:
            self._bindings[lease_id] = (*self._bindings.get(lease_id, ()), stream)
            stream.leases.add(lease_id)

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
        recent = self._now() - self._replica.settings.timeout_s  # this node may not have applied the grant yet
        self._promised_at = {lease_id: at for lease_id, at in self._promised_at.items() if at > recent or exists(lease_id)}
        self._grace_ends = {lease_id: end for lease_id, end in self._grace_ends.items() if exists(lease_id)}
        self._max_bindings = 2 * (len(self._bindings) + len(self._promised_at) + len(self._grace_ends)) + MIN_PRUNED

    def _end_of_promises(self, lease_id: int) -> float:
        """The time until which a lease must live when its last stream has closed."""
        promised_at = self._promised_at.get(lease_id)
        if promised_at is None:
            return self._grace_ends[lease_id]
        lease = self._replica.machine.lessor.leases.get(lease_id)
        return inf if lease is None else max(self._grace_ends[lease_id], promised_at + lease.ttl_s)

    def _report(self) -> None:
        streams, self._disconnected = self._disconnected, []
        graces, now = [], self._now()
        for stream in streams:
            for lease_id in stream.leases:
                self._grace_ends[lease_id] = max(self._grace_ends.get(lease_id, now), now + stream.grace_ms / 1000)
                left_ms = 1000 * (self._end_of_promises(lease_id) - now)
                if self._unbind(lease_id, stream) and left_ms <= MAX_GRACE_MS:
                    graces.append((lease_id, ceil(left_ms)))
            stream.leases.clear()
        replica = self._replica
        if not replica.leader:
            return
        for first in range(0, len(graces), MAX_IDS):
            report = pack_disconnects(replica.term, graces[first : first + MAX_IDS])
            # Once only: a report that is sent again could arrive after the client's next keepalive.
            replica.peer_rpc.call(replica.leader, PeerMethod.SHORTEN_LEASES, report, replica.settings.timeout_s)
