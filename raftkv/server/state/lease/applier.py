"""Applies the lease commands of the log.

    grant        from a client: the TTL is final, because the proposer has raised it to the cluster's minimum
    revoke       from a client: deletes the lease's keys in one revision, in key order
    expire       from the leader: revokes several leases, with one revision for each that has keys
    checkpoint   from the leader: stores the remaining TTLs, so that the next leader does not start from the full ones

The leader's commands about time are valid only in its own term. An entry of another term is rejected: a deposed leader proposed
it, and its successor may have confirmed renewals since.
"""

from collections.abc import Sequence

from raftkv.errors import LeaseNotFoundError, NotLeaderError
from raftkv.pb.command import CheckpointLeases, ExpireLeases
from raftkv.pb.rpc import LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse
from raftkv.server.state.lease.lessor import Lessor
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork

Events = Sequence[Event]


class LeaseApplier:
    """Applies the commands to the lessor and the store."""

    def __init__(self, lessor: Lessor, store: MvccStore) -> None:
        self._lessor = lessor
        self._store = store
        self.granted = 0
        """Leases granted since this process started."""
        self.revoked = 0
        """Leases revoked or expired since this process started."""
        self.expired = 0

    def grant(self, request: LeaseGrantRequest) -> tuple[LeaseGrantResponse, Events]:
        """Grants a lease. Raises LeaseExistsError."""
        lease = self._lessor.grant(request.ID, request.TTL)
        self.granted += 1
        response = LeaseGrantResponse(ID=lease.id, TTL=lease.ttl_s)
        response.header.revision = self._store.revision
        return response, ()

    def revoke(self, request: LeaseRevokeRequest) -> SlicedWork[tuple[LeaseRevokeResponse, Events]]:
        """Revokes a lease and deletes its keys. Raises LeaseNotFoundError."""
        if not self._lessor.is_usable(request.ID):
            raise LeaseNotFoundError
        keys = yield from self._lessor.sorted_keys(request.ID)
        events = yield from self._store.delete_groups([keys])
        self._lessor.remove(request.ID)
        self.revoked += 1
        response = LeaseRevokeResponse()
        response.header.revision = self._store.revision
        return response, events

    def expire(self, request: ExpireLeases, term: int) -> SlicedWork[tuple[None, Events]]:
        """Revokes those of the leases that still exist. `term`: the entry's term.

        Raises:
            NotLeaderError: the proposing leader was deposed before the entry was appended.
        """
        _check_term(request.term, term)
        expired = [lease_id for lease_id in dict.fromkeys(request.ids) if self._lessor.exists(lease_id)]
        keys: dict[int, list[bytes]] = {}
        for lease_id in expired:
            keys[lease_id] = yield from self._lessor.sorted_keys(lease_id)
        events = yield from self._store.delete_groups(list(keys.values()))
        for lease_id in expired:
            self._lessor.remove(lease_id)
        self.revoked += len(expired)
        self.expired += len(expired)
        return None, events

    def checkpoint(self, request: CheckpointLeases, term: int) -> tuple[None, Events]:
        """Stores the remaining TTLs of leases. Raises as `expire` does."""
        _check_term(request.term, term)
        for lease_id, remaining_s in zip(request.ids, request.remaining_s, strict=True):
            self._lessor.checkpoint(lease_id, remaining_s)
        return None, ()


def _check_term(leader: int, entry: int) -> None:
    if leader != entry:
        raise NotLeaderError
