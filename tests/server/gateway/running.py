"""Both servers on a free port with some methods, and an HTTP client."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple

import aiohttp

from raftkv.errors import KeyNotFoundError
from raftkv.pb import rpc
from raftkv.server.gateway.gateway import Gateway, Page
from raftkv.server.http2.options import Hooks, ServerOptions
from raftkv.server.http2.server import GrpcServer
from raftkv.server.metrics.calls import CallCounts
from raftkv.server.rpc.method import Call, Kind, RpcMethod

OF_THE_CLUSTER = ("cluster_id", "member_id", "raft_term")
LOOPBACK = "127.0.0.1"
MAX_MESSAGE_BYTES = 100_000
StartGateway = Callable[..., Awaitable["Running"]]

GRANT, KEEP_ALIVE, SNAPSHOT, PUT = "/v3/lease/grant", "/v3/lease/keepalive", "/v3/maintenance/snapshot", "/v3/kv/put"


def pass_time(seconds: float) -> None:
    """Puts the clock of the event loop forward: timers that are due by then run next."""
    loop = asyncio.get_running_loop()
    now = loop.time
    loop.time = lambda: now() + seconds  # type: ignore[method-assign]


class HttpResponse(NamedTuple):
    """A response."""

    status: int
    body: str

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Handlers:
    """Methods of all kinds, named as in etcd. They record their calls."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.requests: list[Any] = []
        self.go_on = asyncio.Event()
        """Requests with the key `wait` block until this is set."""
        self.cancelled = asyncio.Event()
        self.waiting = asyncio.Event()

    def methods(self) -> list[RpcMethod]:
        return [
            RpcMethod("/etcdserverpb.KV/Put", Kind.UNARY, rpc.PutRequest, rpc.PutResponse, self.put),
            RpcMethod(
                "/etcdserverpb.Lease/LeaseKeepAlive",
                Kind.BIDI,
                rpc.LeaseKeepAliveRequest,
                rpc.LeaseKeepAliveResponse,
                self.keep_alive,
            ),
            RpcMethod(
                "/etcdserverpb.Maintenance/Snapshot",
                Kind.SERVER_STREAM,
                rpc.SnapshotRequest,
                rpc.SnapshotResponse,
                self.snapshot,
            ),
        ]

    async def put(self, request: rpc.PutRequest, call: Call) -> rpc.PutResponse:
        self.calls.append(call)
        self.requests.append(request)
        if request.key == b"wait":
            await self._wait()
        if request.key == b"bug":
            raise ZeroDivisionError
        if request.key == b"missing":
            raise KeyNotFoundError
        return rpc.PutResponse(header=rpc.ResponseHeader(revision=7))

    async def keep_alive(
        self, requests: AsyncIterator[rpc.LeaseKeepAliveRequest], call: Call
    ) -> AsyncIterator[rpc.LeaseKeepAliveResponse]:
        self.calls.append(call)
        async for request in requests:
            self.requests.append(request)
            if request.ID == 404:
                raise KeyNotFoundError
            if request.ID == 500:
                raise ZeroDivisionError
            yield rpc.LeaseKeepAliveResponse(ID=request.ID, TTL=10)

    async def snapshot(self, request: rpc.SnapshotRequest, call: Call) -> AsyncIterator[rpc.SnapshotResponse]:
        self.calls.append(call)
        yield rpc.SnapshotResponse(remaining_bytes=1, blob=b"a")
        await self._wait()
        yield rpc.SnapshotResponse(blob=b"b")

    async def _wait(self) -> None:
        self.waiting.set()
        try:
            await self.go_on.wait()
        except asyncio.CancelledError:
            self.cancelled.set()
            raise


async def scrape(_request):
    return lambda: b"up 1\n"


class Running:
    """The running servers."""

    def __init__(
        self, *, methods: list[RpcMethod] | None = None, pages: dict[str, Page] | None = None, origins: tuple[str, ...] = ()
    ) -> None:
        self.handlers = Handlers()
        served = self.handlers.methods() if methods is None else methods
        self.counts = CallCounts(served)
        self.crashes: list[BaseException] = []
        hooks = Hooks(
            started=self.counts.started,
            handled=self.counts.handled,
            crashed=lambda _method, error: self.crashes.append(error),
        )
        self.gateway = Gateway(
            served, pages or {}, metrics=scrape, max_message_bytes=MAX_MESSAGE_BYTES, hooks=hooks, origins=origins
        )
        self.server = GrpcServer(
            served, options=ServerOptions(max_message_bytes=MAX_MESSAGE_BYTES), hooks=hooks, http1=self.gateway.protocol
        )
        self.port = 0
        self.session: aiohttp.ClientSession

    async def start(self) -> None:
        self.port = await self.server.listen(LOOPBACK, 0)
        self.session = aiohttp.ClientSession(f"http://{LOOPBACK}:{self.port}")

    async def stop(self) -> None:
        await self.session.close()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.gateway.stop())
            tasks.create_task(self.server.stop())

    async def post(self, path: str, body: Any, **headers: str) -> HttpResponse:
        """`body`: bytes, or a value to encode as JSON."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        names = {name.replace("_", "-"): value for name, value in headers.items()}
        async with self.session.post(path, data=data, headers=names) as response:
            return HttpResponse(response.status, await response.text())

    async def get(self, path: str, method: str = "GET") -> HttpResponse:
        async with self.session.request(method, path) as response:
            return HttpResponse(response.status, await response.text())

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Opens a connection for requests that an HTTP client would not send."""
        return await asyncio.open_connection(LOOPBACK, self.port)


def without_identity(value: Any) -> Any:
    """Removes values that differ between clusters."""
    if isinstance(value, dict):
        return {name: without_identity(part) for name, part in value.items() if name not in OF_THE_CLUSTER}
    if isinstance(value, list):
        return [without_identity(part) for part in value]
    return value
