"""etcdserverpb.Watch.

The task of the handler only reads requests. Events go from the hub through `call.response_stream` to the connection, in the turn
in which they are applied.
"""

from asyncio import Future, get_running_loop
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.audit.log import AuditLog
from raftkv.server.rpc.leader_monitor import LeaderMonitor
from raftkv.server.rpc.metadata import needs_leader
from raftkv.server.rpc.method import CODE_NAMES, Call, Kind, RpcMethod
from raftkv.server.rpc.quota_limiter import QuotaLimiter, WatchCounter
from raftkv.server.rpc.stream_handler import ResponseStream
from raftkv.server.watch import WatchStream

Authorize = Callable[[rpc.WatchCreateRequest, Call], None]
"""Raises RequestError if the caller may not watch the range. The request is unchanged: its range_end is not interpreted yet."""


def allow_all(request: rpc.WatchCreateRequest, call: Call) -> None:
    """Used without authentication."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchSettings:
    """Settings of watches."""

    progress_interval_s: float = 600.0
    """Seconds between two progress notifications."""
    fragment_bytes: int = 2 * 1024 * 1024
    """Responses above this size are sent in fragments, if the client requests that."""
    election_timeout_s: float = 1.0


class WatchService:
    """The gRPC service."""

    def __init__(
        self,
        replica: Replica,
        settings: WatchSettings,
        authorize: Authorize = allow_all,
        quota_limiter: QuotaLimiter | None = None,
        audit: AuditLog | None = None,
    ) -> None:
        self.audit = audit
        self.authorize = authorize
        self.quota_limiter = quota_limiter
        self.settings = settings
        self.replica = replica
        replica.watches.fragment_bytes = settings.fragment_bytes
        self.leader_monitor = LeaderMonitor(lambda: replica.leader, replica.watches.loop, settings.election_timeout_s)

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [RpcMethod("/etcdserverpb.Watch/Watch", Kind.BIDI, rpc.WatchRequest, rpc.WatchResponse, self.watch)]

    def watch(self, requests: AsyncIterator[rpc.WatchRequest], call: Call) -> _WatchCall:
        """Creates and cancels watches as the client requests, until one side ends the stream."""
        return _WatchCall(self, requests, call)


class _WatchCall:
    """One stream. It is iterated like a response iterator, but sends all responses through `response_stream`."""

    def __init__(self, service: WatchService, requests: AsyncIterator[rpc.WatchRequest], call: Call) -> None:
        assert call.response_stream is not None, "BIDI calls have a response_stream"
        self._service = service
        self._requests = requests
        self._call = call
        self._response_stream: ResponseStream = call.response_stream
        self._not_full: Future[None] | None = None
        self._stream: WatchStream

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        service, response_stream = self._service, self._response_stream
        counter = None if service.quota_limiter is None else WatchCounter(service.quota_limiter, self._call)
        stream = self._stream = WatchStream(
            service.replica.watches, response_stream, service.settings.progress_interval_s, counter, self._lost_permission
        )
        response_stream.on_drained = self._drained
        if needs_leader(self._call.metadata):
            service.leader_monitor.add(response_stream.end)
        try:
            await self._handle_requests()
            await get_running_loop().create_future()  # the client sends no more requests, but still receives events
        finally:
            service.leader_monitor.remove(response_stream.end)
            stream.close()
        raise StopAsyncIteration

    async def _handle_requests(self) -> None:
        async for request in self._requests:
            self._handle(request)
            while self._stream.full:  # stops reading requests from a client that does not read responses
                self._not_full = get_running_loop().create_future()
                await self._not_full

    def _handle(self, request: rpc.WatchRequest) -> None:
        match request.WhichOneof("request_union"):
            case "create_request":
                create = request.create_request
                self._stream.create(create, self._denied(create))
            case "cancel_request":
                self._stream.cancel(request.cancel_request.watch_id)
            case "progress_request":
                self._stream.progress()
            case _:
                pass  # as in etcd: requests of later versions are ignored, so that they do not end other watches

    def _denied(self, request: rpc.WatchCreateRequest) -> str:
        """Returns why the caller may not watch the range, or an empty string."""
        if reason := self._lost_permission(request):
            return reason
        quota_limiter = self._service.quota_limiter
        if quota_limiter is None or not quota_limiter.limits_watches:
            return ""
        return quota_limiter.watch_rejection(request, self._call)

    def _lost_permission(self, request: rpc.WatchCreateRequest) -> str:
        """Returns why the caller may no longer watch the range, or an empty string. As in etcd, an expired token is no reason."""
        try:
            self._service.authorize(request, self._call)
        except RequestError as error:
            if self._service.audit is not None:
                self._service.audit.failed(self._call, error, request)
            return _go_text(error)
        return ""

    def _drained(self) -> None:
        self._stream.drained()
        if self._not_full is not None and not self._not_full.done():
            self._not_full.set_result(None)


def _go_text(error: RequestError) -> str:
    """Returns an error as grpc-go prints it: etcd's clients search for the text in it."""
    return f"rpc error: code = {CODE_NAMES[error.code]} desc = {error}"
