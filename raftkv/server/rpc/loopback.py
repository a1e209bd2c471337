"""The KV client of recipes that run on a node, for Lock and Election: it calls the node's own methods on behalf of a client.

So their requests pass the same checks as the client's own: authentication, quotas, alarms and limits.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping
from functools import partial
from typing import Any

from google.protobuf.message import Message

from raftkv.errors import CompactedError, RequestError, UnavailableError
from raftkv.pb import rpc
from raftkv.recipes.protocol import WatchCreated
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call, RpcMethod
from raftkv.server.watch import WatchStream

NO_PROGRESS_S = 1e9
"""Recipes need no progress notifications."""
OWN_METADATA = "raftkv-"
"""Metadata with this prefix, such as a request id, belongs to the client's request and not to the calls made for it."""


class LoopbackClient:
    """Creates a LoopbackKV for each call."""

    def __init__(self, replica: Replica, authorizer: Authorizer, methods: Mapping[str, RpcMethod]) -> None:
        self.replica = replica
        self.authorizer = authorizer
        self.methods = methods

    def of(self, call: Call) -> LoopbackKV:
        """Returns a client that acts on behalf of the caller."""
        return LoopbackKV(self, call)


class LoopbackKV:
    """Implements raftkv.recipes.protocol.KV."""

    def __init__(self, node: LoopbackClient, call: Call) -> None:
        self._node = node
        self._call = call
        self._metadata = {name: value for name, value in call.metadata.items() if not name.startswith(OWN_METADATA)}

    async def range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        return await self._call_method("/etcdserverpb.KV/Range", request, rpc.RangeResponse)

    async def txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        return await self._call_method("/etcdserverpb.KV/Txn", request, rpc.TxnResponse)

    async def delete(self, request: rpc.DeleteRangeRequest) -> rpc.DeleteRangeResponse:
        """Deletes keys unconditionally, for Unlock."""
        return await self._call_method("/etcdserverpb.KV/DeleteRange", request, rpc.DeleteRangeResponse)

    async def grant(self, ttl: int) -> rpc.LeaseGrantResponse:
        return await self._call_method("/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=ttl), rpc.LeaseGrantResponse)

    async def revoke(self, lease: int) -> None:
        await self._call_method("/etcdserverpb.Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease), rpc.LeaseRevokeResponse)

    async def keep_alive(self, lease: int) -> int:
        """Returns the remaining TTL. Clients of Lock and Election keep their leases alive themselves."""
        request = rpc.LeaseTimeToLiveRequest(ID=lease)
        response = await self._call_method("/etcdserverpb.Lease/LeaseTimeToLive", request, rpc.LeaseTimeToLiveResponse)
        return int(max(0, response.TTL))

    async def watch(
        self, request: rpc.WatchCreateRequest, *, created: WatchCreated | None = None
    ) -> AsyncGenerator[rpc.WatchResponse]:
        """Subscribes to the watch hub directly: a waiting call costs a watch and no task."""
        assert created is None, "the recipes that a member serves have no background work"
        hub, authorizer = self._node.replica.watches, self._node.authorizer
        authorizer.check(self._call, request)
        responses = WatchResponseQueue()
        stream = WatchStream(hub, responses, NO_PROGRESS_S, None, partial(_lost_permission, authorizer, self._call))
        responses.on_drained = stream.drained
        try:
            stream.create(request)
            while True:
                response = await responses.next()
                if response.canceled:
                    # if the user has lost the permission, this raises the error
                    authorizer.check(self._call, request)
                    raise CompactedError if response.compact_revision else RequestError(response.cancel_reason)
                if response.events:
                    authorizer.check(self._call, request)
                    yield response
        finally:
            stream.close()

    async def _call_method[Response: Message](self, path: str, request: Message, response_type: type[Response]) -> Response:
        call = self._call
        body = request.SerializeToString()
        inner = Call(path, self._metadata, call.deadline, call.peer, call.identity, body, call.auth_info)
        response: Any = await self._node.methods[path].handler(request, inner)  # type: ignore[misc] # unary: it can be awaited
        if isinstance(response, list):
            response = b"".join(response)
        if isinstance(response, bytes):
            return response_type.FromString(response)
        assert isinstance(response, response_type)
        return response


def _lost_permission(authorizer: Authorizer, call: Call, request: Message) -> str:
    """Returns why the caller may no longer watch this, or an empty string."""
    try:
        authorizer.check_stream(call, request)
    except RequestError as error:
        return str(error)
    return ""


class WatchResponseQueue:
    """Receives the responses of a watch in this process, in place of a client's connection. Implements ResponseSink.
    The hub sends nothing while the backlog is large, so the queue is bounded.
    """

    __slots__ = ("_abandoned", "_backlog", "_messages", "_reader", "on_drained")

    def __init__(self) -> None:
        self._messages: deque[bytes] = deque()
        self._abandoned = False
        self._backlog = 0
        self._reader: asyncio.Future[None] | None = None
        self.on_drained: Callable[[], None] = lambda: None

    @property
    def backlog(self) -> int:
        """Bytes that have not been read."""
        return self._backlog

    def send(self, message: bytes) -> None:
        """Adds a response."""
        self._messages.append(message)
        self._backlog += len(message)
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    def send_each(self, body: bytes, tails: list[bytes]) -> None:
        """Adds a response for each of the tails."""
        for tail in tails:
            self.send(body + tail)

    def abandon(self) -> None:
        """Discards everything; the reader gets UnavailableError."""
        self._abandoned = True
        self._messages.clear()
        self._backlog = 0
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    async def next(self) -> rpc.WatchResponse:
        """Returns the next response. Raises UnavailableError after `abandon`."""
        while not self._messages:
            if self._abandoned:
                raise UnavailableError
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        message = self._messages.popleft()
        self._backlog -= len(message)
        if not self._messages:
            self.on_drained()
        return rpc.WatchResponse.FromString(message)
