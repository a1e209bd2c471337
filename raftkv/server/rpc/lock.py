"""v3lockpb.Lock: locks on the server, for clients without the recipe (etcd server/etcdserver/api/v3lock).

Election uses the same leases and cleanup.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

from raftkv.errors import CompactedError, RequestError
from raftkv.pb import rpc
from raftkv.pb.lock import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from raftkv.recipes.protocol import KV
from raftkv.recipes.waiters import Waiters, enter, wait_for_turn, withdraw
from raftkv.server.rpc.loopback import LoopbackClient
from raftkv.server.rpc.method import Call, Kind, RpcMethod

SESSION_TTL_S = 60
"""TTL of the leases of callers without one, as of etcd's sessions. They are not kept alive."""


def with_unknown_code[Response](
    handler: Callable[[Any, Call], Awaitable[Response]],
) -> Callable[[Any, Call], Awaitable[Response]]:
    """Wraps a handler so that its errors have the code Unknown: etcd's server returns the errors of its own
    client this way, and clients match the text.
    """

    async def handle(request: Any, call: Call) -> Response:
        try:
            return await handler(request, call)
        except RequestError as error:
            raise RequestError(str(error)) from error

    return handle


@asynccontextmanager
async def session_lease(store: KV, lease: int) -> AsyncGenerator[int]:
    """Provides the caller's lease, or a new one, which is revoked if the block fails."""
    if lease:
        yield lease
        return
    granted = (await store.grant(SESSION_TTL_S)).ID
    try:
        yield granted
    except BaseException:
        with suppress(RequestError):  # the lease expires
            await store.revoke(granted)
        raise


@asynccontextmanager
async def delete_on_failure(store: KV, key: bytes) -> AsyncGenerator[None]:
    """Deletes the key that the block puts if the block is cancelled, or fails with an error after which the key may exist."""
    try:
        yield
    except BaseException as error:
        if not isinstance(error, RequestError) or error.retryable or isinstance(error, CompactedError):
            with suppress(RequestError):  # the key is deleted with its lease
                await withdraw(store, key)
        raise


class LockService:
    """The gRPC service."""

    def __init__(self, loopback: LoopbackClient) -> None:
        self._loopback = loopback

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [
            RpcMethod("/v3lockpb.Lock/Lock", Kind.UNARY, LockRequest, LockResponse, with_unknown_code(self.lock)),
            RpcMethod("/v3lockpb.Lock/Unlock", Kind.UNARY, UnlockRequest, UnlockResponse, with_unknown_code(self.unlock)),
        ]

    async def lock(self, request: LockRequest, call: Call) -> LockResponse:
        """Returns when the caller holds the lock, with the key that represents it. A call that is cancelled deletes its key."""
        store = self._loopback.of(call)
        async with session_lease(store, request.lease) as lease:
            prefix = request.name + b"/"
            key = prefix + b"%x" % lease
            async with delete_on_failure(store, key):
                entry = await enter(store, Waiters(prefix), key, lease)
                header = entry.header if entry.before is None else await wait_for_turn(store, Waiters(prefix), entry.place)
            return LockResponse(header=header, key=key)

    async def unlock(self, request: UnlockRequest, call: Call) -> Any:
        """Deletes the key. As in etcd, the owner is not checked."""
        response = await self._loopback.of(call).delete(rpc.DeleteRangeRequest(key=request.key))
        return UnlockResponse(header=response.header)
