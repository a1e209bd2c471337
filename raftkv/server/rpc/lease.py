"""etcdserverpb.Lease: grants, revocations, keepalives and queries.

Grants and revocations go through the log. Only the leader knows the remaining TTLs, so keepalives and TimeToLive go to the
leader. The keepalives of one turn are one request. Their responses need no task for each stream.
"""

from asyncio import Future, get_running_loop
from collections.abc import AsyncIterator, Awaitable, Callable
from math import ceil
from random import Random
from typing import Any

from raftkv.errors import LeaseTooLongError, PermissionDeniedError, RequestError
from raftkv.pb import rpc
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.replica.leader.primary_lessor import pack_question
from raftkv.server.replica.renewals import BoundStream, Renewals
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.leader_monitor import LeaderMonitor
from raftkv.server.rpc.metadata import disconnect_grace_ms, needs_leader, request_id
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.rpc.stream_handler import ResponseStream, StreamHandler
from raftkv.server.state.command import LEASE_GRANT, LEASE_REVOKE, body
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.threshold import Threshold

MAX_TTL_S = 9_000_000_000
"""The longest TTL, as in etcd."""
LEASE_COST_BYTES = 64
"""Bytes that a lease counts for the space quota, as in etcd."""
MAX_PENDING: Threshold = 1000
"""Keepalives of one stream that may wait for the leader. Above it the stream is not read."""
MAX_BACKLOG_BYTES: Threshold = 64 * 1024
"""Responses that a client may leave unread. Above it the stream is not read."""


def shortest_ttl_s(election_timeout_s: float) -> int:
    """Returns the shortest TTL that is granted, as in etcd: a lease must survive a leader election."""
    return ceil(1.5 * election_timeout_s)


class LeaseService:
    """The gRPC service."""

    def __init__(
        self, replica: Replica, quota: BackendQuota, authorizer: Authorizer, *, election_timeout_s: float, rng: Random
    ) -> None:
        """`rng` generates lease ids. Its seed must be unique to this node."""
        self.replica = replica
        self.renewals = Renewals(replica)
        self.leader_monitor = LeaderMonitor(lambda: replica.leader, replica.watches.loop, election_timeout_s)
        self._quota = quota
        self.authorizer = authorizer
        self._rng = rng
        self._shortest_ttl_s = shortest_ttl_s(election_timeout_s)

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        service, unary = "/etcdserverpb.Lease/", Kind.UNARY
        return [
            RpcMethod(service + "LeaseGrant", unary, rpc.LeaseGrantRequest, rpc.LeaseGrantResponse, self.grant),
            RpcMethod(service + "LeaseRevoke", unary, rpc.LeaseRevokeRequest, rpc.LeaseRevokeResponse, self.revoke),
            RpcMethod(
                service + "LeaseKeepAlive",
                Kind.BIDI,
                rpc.LeaseKeepAliveRequest,
                rpc.LeaseKeepAliveResponse,
                self.keep_alive,
            ),
            RpcMethod(
                service + "LeaseTimeToLive",
                unary,
                rpc.LeaseTimeToLiveRequest,
                rpc.LeaseTimeToLiveResponse,
                self.time_to_live,
            ),
            RpcMethod(service + "LeaseLeases", unary, rpc.LeaseLeasesRequest, rpc.LeaseLeasesResponse, self.leases),
        ]

    def grant(self, request: rpc.LeaseGrantRequest, call: Call) -> Reply[Any]:
        """Grants a lease. Its id and TTL are chosen before the proposal, so that all replicas have the same."""
        if request.TTL > MAX_TTL_S:
            raise LeaseTooLongError
        self._quota.check(LEASE_COST_BYTES)
        granted = rpc.LeaseGrantRequest(TTL=max(request.TTL, self._shortest_ttl_s), ID=request.ID or self._new_id())
        return self.replica.propose(
            body(LEASE_GRANT, granted.SerializeToString()), request_id(call.metadata), call.auth_info, caller=call
        )

    def revoke(self, request: rpc.LeaseRevokeRequest, call: Call) -> Awaitable[Any]:
        """Revokes a lease and deletes its keys.

        A request without the permission stays out of the log. The leader postpones an expiry while a revocation and a grant of its
        id are unapplied, so a user who repeated both could keep the lease of another user alive.
        """
        try:
            self.authorizer.check(call, request)
        except PermissionDeniedError:
            return self._revoke_after_catching_up(request, call)
        return self._propose_revocation(call)

    async def _revoke_after_catching_up(self, request: rpc.LeaseRevokeRequest, call: Call) -> Any:
        await self.replica.read(lambda: self.authorizer.check(call, request))
        return await self._propose_revocation(call)

    def _propose_revocation(self, call: Call) -> Reply[Any]:
        return self.replica.propose(body(LEASE_REVOKE, call.body), request_id(call.metadata), call.auth_info, caller=call)

    def keep_alive(self, requests: AsyncIterator[rpc.LeaseKeepAliveRequest], call: Call) -> _KeepAlives:
        """Renews leases while the stream is open."""
        return _KeepAlives(self, requests, call)

    async def time_to_live(self, request: rpc.LeaseTimeToLiveRequest, call: Call) -> rpc.LeaseTimeToLiveResponse:
        """Returns the remaining TTL of a lease and, if requested, its keys."""
        encoded = await self.replica.call_leader(PeerMethod.LEASE_TIME_TO_LIVE, pack_question(request.ID, keys=request.keys))
        response = rpc.LeaseTimeToLiveResponse.FromString(encoded)
        for key in response.keys:  # those that the leader returned, because this node may not have applied them yet
            self.authorizer.check(call, rpc.RangeRequest(key=key))
        self.fill_header(response.header)
        return response

    def leases(self, request: rpc.LeaseLeasesRequest, call: Call) -> Reply[Any]:  # noqa: ARG002 (the signature of handlers)
        """Returns the ids of all leases. The caller needs read permission for all of their keys."""
        return self.replica.read(lambda: self._all(call), len(self.replica.machine.lessor.leases))

    def disconnected(self, stream: BoundStream, call: Call) -> None:
        """Ends the leases of a stream whose connection has closed, if its user may revoke them now. Its keepalives were authorized
        against the state of this node, which may have lagged, and keys may have been attached since.
        """

        def authorize() -> None:
            for lease_id in stream.leases:
                self.authorizer.check_stream(call, rpc.LeaseRevokeRequest(ID=lease_id))

        def on_authorized(reply: Reply[None]) -> None:
            if reply.exception() is None:
                self.renewals.disconnected(stream)
            else:
                self.renewals.release(stream)

        if not stream.leases:
            return
        try:
            self.replica.read(authorize).add_done_callback(on_authorized)
        except RequestError:
            self.renewals.release(stream)

    def fill_header(self, header: rpc.ResponseHeader) -> None:
        """Fills the header of a response to a request that changes nothing."""
        self.replica.fill_header(header)
        header.revision = self.replica.store.revision

    def _all(self, call: Call) -> SlicedWork[rpc.LeaseLeasesResponse]:
        response = rpc.LeaseLeasesResponse()
        self.fill_header(response.header)
        ids = sorted(self.replica.machine.lessor.leases)
        if self.replica.machine.auth.enabled:
            yield from self._check_all_keys(call)
        for first in range(0, len(ids), SLICE_ROWS):
            response.leases.extend([rpc.LeaseStatus(ID=lease_id) for lease_id in ids[first : first + SLICE_ROWS]])
            yield
        return response

    def _check_all_keys(self, call: Call) -> SlicedWork[None]:
        permissions = self.replica.machine.auth.permissions(self.authorizer.current(call))
        keys = [] if permissions.is_root else list(self.replica.machine.lessor.by_key)
        for first in range(0, len(keys), SLICE_ROWS):
            if not all(map(permissions.may_read, keys[first : first + SLICE_ROWS])):
                raise PermissionDeniedError
            yield

    def _new_id(self) -> int:
        """Returns a random positive id. A collision within 2^63 ids is practically impossible."""
        return self._rng.randrange(1, 2**63)


class _KeepAlives(StreamHandler):
    """One keepalive stream. Sends responses in the order of the requests."""

    __slots__ = ("_bound", "_call", "_ended", "_not_full", "_pending", "_requests", "_response_stream", "_service")

    def __init__(self, service: LeaseService, requests: AsyncIterator[rpc.LeaseKeepAliveRequest], call: Call) -> None:
        assert call.response_stream is not None, "BIDI calls have a response_stream"
        self._service = service
        self._requests = requests
        self._call = call
        grace_ms = disconnect_grace_ms(call.metadata)
        self._bound = None if grace_ms is None else BoundStream(grace_ms)
        self._response_stream: ResponseStream = call.response_stream
        self._pending: list[tuple[int, Reply[int]]] = []
        self._not_full: Future[None] | None = None
        self._ended: Callable[[], None] | None = None
        if needs_leader(call.metadata):
            service.leader_monitor.add(call.response_stream.end)

    @property
    def full(self) -> bool:
        """Whether too many requests wait for the leader, or too many responses for the client."""
        return len(self._pending) >= MAX_PENDING or self._response_stream.backlog > MAX_BACKLOG_BYTES

    def take(self, request: rpc.LeaseKeepAliveRequest) -> None:
        """Renews one lease. A missing permission ends the stream."""
        self._service.authorizer.check_stream(self._call, request)
        reply = self._service.renewals.renew(request.ID, self._bound)
        self._pending.append((request.ID, reply))
        reply.add_done_callback(self._send_responses)

    def finish(self, ended: Callable[[], None]) -> None:
        """See StreamHandler."""
        if self._pending:
            self._ended = ended
        else:
            ended()

    def connection_lost(self) -> None:
        """See StreamHandler."""
        if self._bound is not None:
            self._service.disconnected(self._bound, self._call)
            self._bound = None

    def close(self) -> None:
        """See StreamHandler."""
        if self._bound is not None:
            self._service.renewals.release(self._bound)
            self._bound = None
        self._service.leader_monitor.remove(self._response_stream.end)
        pending, self._pending = self._pending, []
        for _, reply in pending:
            reply.cancel()

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        """For transports that do not know StreamHandler. Responses go through `response_stream`, so this only ends the stream."""
        self._response_stream.on_drained = self._resume_reading
        try:
            async for request in self._requests:
                self.take(request)
                while self.full:
                    await self._wait_until_not_full()
            while self._pending:
                await self._wait_until_not_full()
        finally:
            self.close()
        raise StopAsyncIteration

    def _send_responses(self, _: Reply[int]) -> None:
        """Sends the responses up to the first request that waits for the leader."""
        pending, sent = self._pending, 0
        for lease_id, reply in pending:
            if not reply.done():
                break
            sent += 1
            error = reply.exception()
            if error is not None:
                assert isinstance(error, RequestError)
                self._response_stream.end(error)
                return
            response = rpc.LeaseKeepAliveResponse(ID=lease_id, TTL=reply.result())
            replica = self._service.replica
            if self._call.client is not None:
                self._call.client.renewed(lease_id, replica.machine.lessor.exists)
            self._response_stream.send(replica.encoded_header(replica.store.revision) + response.SerializeToString())
        del pending[:sent]
        if not pending and self._ended is not None:
            self._ended()
        self._resume_reading()

    async def _wait_until_not_full(self) -> None:
        self._not_full = get_running_loop().create_future()
        await self._not_full

    def _resume_reading(self) -> None:
        if self._not_full is not None and not self._not_full.done():
            self._not_full.set_result(None)
