"""etcdserverpb.KV/RangeStream of etcd 3.7: a range in parts, as fast as the client reads them."""

from asyncio import Semaphore
from collections.abc import AsyncIterator, Callable, Generator
from typing import Any, Final, cast

from raftkv._net.wire import varint
from raftkv.pb import rpc
from raftkv.server.encoding.tags import tag
from raftkv.server.replica.read_scheduler import SHORT_ROWS
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.kv import KVService
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state.mvcc.checks import check_range_stream
from raftkv.server.state.mvcc.sliced_work import SlicedWork

METHOD: Final = "/etcdserverpb.KV/RangeStream"
RANGE_RESPONSE_TAG: Final = tag(rpc.RangeStreamResponse, "range_response")
MAX_RANGE_STREAMS: Final = 256
"""Long range streams in progress, and short ones. Each holds a view of the database until its client has read it. Further ones wait."""


class RangeStreamService:
    """The method RangeStream. It is an async generator, which mypyc cannot compile, so it is not in `KVService`."""

    def __init__(self, replica: Replica, keys: KVService, authorizer: Authorizer) -> None:
        self._replica = replica
        self._keys = keys
        self._authorizer = authorizer
        self._running = Semaphore(MAX_RANGE_STREAMS)
        self._running_short = Semaphore(MAX_RANGE_STREAMS)

    def methods(self) -> list[RpcMethod]:
        """Returns the method."""
        return [RpcMethod(METHOD, Kind.SERVER_STREAM, rpc.RangeRequest, rpc.RangeStreamResponse, self.range_stream)]

    def checks(self) -> dict[str, Callable[[Any], None]]:
        """Maps the method to its check that needs no state."""
        return {METHOD: check_range_stream}

    async def range_stream(self, request: rpc.RangeRequest, call: Call) -> AsyncIterator[list[bytes]]:
        """Reads keys as `KVService.range` does, and sends them in parts. All parts belong to one revision. Merged, they are the
        response of `range`. The last one has `header`, `count` and `more`.
        """
        check_range_stream(request)
        pieces: list[bytes] = []

        def begin() -> tuple[int, Any]:
            if self._replica.machine.auth.enabled:
                self._authorizer.check(call, request)
            return self._replica.store.revision, self._replica.store.range(request, pieces)

        rows = self._replica.store.estimate_rows(request)
        async with self._running if rows > SHORT_ROWS else self._running_short:
            revision, response = await self._keys.consistent(begin, call, serializable=request.serializable, rows=rows)
            if isinstance(response, Generator):
                work, response = response, None
                try:
                    while response is None:
                        for piece in pieces:
                            yield _stream_response(piece)
                        pieces.clear()
                        response = await self._replica.read_local(lambda: _next_slice(work), rows)
                        self._authorizer.check_stream(call, request)
                finally:
                    work.close()
            for piece in pieces:
                yield _stream_response(piece)
            yield _stream_response(self._keys.filled(response, revision).SerializeToString())


def _next_slice(work: SlicedWork[rpc.RangeResponse]) -> SlicedWork[rpc.RangeResponse | None]:
    """Runs one slice when the read scheduler has time for it. Returns the result of `work` after the last slice, else None."""
    yield
    try:
        next(work)
    except StopIteration as end:
        return cast("rpc.RangeResponse", end.value)
    return None


def _stream_response(encoded: bytes) -> list[bytes]:
    """Returns a RangeStreamResponse for an encoded RangeResponse."""
    return [RANGE_RESPONSE_TAG, varint(len(encoded)), encoded]
