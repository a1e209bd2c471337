"""HTTP on the clients' port: routing and graceful shutdown.

    /v3/...     POST: the JSON gateway, with a path for each method (`paths`); GET with Upgrade: a WebSocket for a stream
    pages       /health, /livez, /readyz, /version, /metrics and the dashboard

    connection --request--> in a call --response--> idle, for at most KEEPALIVE_SECONDS
    drain: closes idle connections, and the others after their response
    stop:  fails calls that do not end in time with StoppedError

aiohttp parses requests. It has no listener: the gRPC server passes on connections and HTTP/2 streams that are not gRPC to
`protocol`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http import HTTPMethod, HTTPStatus
from typing import Any, Final

from aiohttp.web import BaseRequest, Response, Server, StreamResponse

from raftkv.server.gateway.call import CallDependencies, GatewayCall, connected_client
from raftkv.server.gateway.headers import cors_headers
from raftkv.server.gateway.hosts import HostCheck
from raftkv.server.gateway.paths import current_path
from raftkv.server.gateway.responses import CORS, not_allowed, send, text_response
from raftkv.server.gateway.routes import routes
from raftkv.server.gateway.websocket import WebSocketCall, is_websocket_request
from raftkv.server.http2.options import Hooks
from raftkv.server.rpc.method import RpcMethod
from raftkv.server.threads import block_sigusr1

KEEPALIVE_SECONDS: Final = 75.0
"""The time for which a connection may be idle, or take to send the head of a request."""
DRAIN_SECONDS: Final = 0.5
METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Page = Callable[[BaseRequest], Awaitable[StreamResponse]]
"""Handles GET. Returns a Response to send, or a stream that it has sent itself."""


class Gateway:
    """Serves HTTP requests. Created and used on a running event loop. Order: construct, `drain`, `stop`."""

    def __init__(
        self,
        methods: Iterable[RpcMethod],
        pages: Mapping[str, Page],
        *,
        metrics: Callable[[BaseRequest], Awaitable[Callable[[], bytes]]],
        max_message_bytes: int,
        actions: Mapping[str, Page] | None = None,
        hooks: Hooks | None = None,
        origins: Collection[str] = (),
        hosts: HostCheck | None = None,
        on_drain: Callable[[], None] = lambda: None,
    ) -> None:
        """`metrics` returns the function that answers a scrape in a thread. Pages of `origins` may use the API. `drain` calls
        `on_drain`, which must end pages that are streams. `actions` are pages that handle POST.

        Raises:
            TypeError: a message type cannot be converted to JSON.
        """
        self._routes = routes(methods)
        self._pages = {**pages, "/metrics": self._scrape}
        self._actions = actions or {}
        self._metrics = metrics
        self._origins = origins
        self._hosts = hosts
        self._on_drain = on_drain
        self._worker = ThreadPoolExecutor(1, "raftkv-gateway", initializer=block_sigusr1)
        self._worker.submit(bool)  # starts the thread now, because the limit of threads may be reached at the first scrape
        self._dependencies = CallDependencies(hooks or Hooks(), max_message_bytes, self._worker, lambda: self._stopping)
        self._calls: dict[Any, asyncio.Task[Any]] = {}
        """Maps each connection in a call to the call's task."""
        self._idle = asyncio.Event()
        self._idle.set()
        self._stopping = False
        self._server = Server(
            self._handle,
            handler_cancellation=True,
            keepalive_timeout=KEEPALIVE_SECONDS,
            access_log=None,
            lingering_time=1.0,
            auto_decompress=False,
        )

    def protocol(self) -> asyncio.BaseProtocol:
        """Returns the protocol for a new connection."""
        return self._server()

    def drain(self) -> None:
        """Closes idle connections, and the others after their response."""
        self._on_drain()
        for connection in self._server.connections:
            if connection in self._calls:
                connection.close()
            else:
                connection.force_close()

    async def stop(self, grace_seconds: float = 0.0) -> None:
        """Waits up to `grace_seconds` for calls in progress, then fails the rest with StoppedError."""
        self.drain()
        await self._wait_idle(grace_seconds)
        self._stopping = True
        for task in list(self._calls.values()):
            task.cancel()
        await self._wait_idle(DRAIN_SECONDS)
        await self._server.shutdown(0.0)
        self._worker.shutdown(wait=False, cancel_futures=True)

    async def _wait_idle(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._idle.wait()

    # --- requests -------------------------------------------------------------------------------------------------

    async def _handle(self, request: BaseRequest) -> StreamResponse:
        task = asyncio.current_task()
        assert task is not None
        self._calls[request.protocol] = task
        self._idle.clear()
        if (client := connected_client(request)) is not None:
            client.requests += 1
        try:
            return await self._dispatch(request)
        except ConnectionError:
            if request.transport is not None:
                request.transport.abort()
            return Response()  # the client has disconnected
        finally:
            del self._calls[request.protocol]
            if not self._calls:
                self._idle.set()

    async def _scrape(self, request: BaseRequest) -> Response:
        text = await asyncio.get_running_loop().run_in_executor(self._worker, await self._metrics(request))
        return text_response(text, headers={"Content-Type": METRICS_TYPE})

    async def _dispatch(self, request: BaseRequest) -> StreamResponse:
        path = current_path(request.path)
        allowed = cors_headers(request.headers, self._origins)
        CORS.set(allowed)
        if refusal := self._hosts and self._hosts.refusal(request):
            response = text_response(refusal, HTTPStatus.MISDIRECTED_REQUEST)
            response.force_close()
            await send(request, response)
            return response
        if allowed and request.method == HTTPMethod.OPTIONS:
            response = text_response("")
            await send(request, response)
            return response
        route = self._routes.get(path)
        if route is not None and request.method == HTTPMethod.POST:
            return await GatewayCall(route, request, self._dependencies).run()
        if route is not None and is_websocket_request(request, route):
            return await WebSocketCall(route, request, self._dependencies).run()
        page = self._pages.get(path) or self._actions.get(path)
        page_method = HTTPMethod.POST if path in self._actions else HTTPMethod.GET
        if page is not None and request.method == page_method:
            paged = await page(request)
            if not isinstance(paged, Response):
                return paged
            response = paged
        elif page is not None:
            response = not_allowed(page_method)
        elif route is not None:
            response = not_allowed()
        else:
            response = text_response("Not Found\n" if path.startswith("/v3/") else "404 page not found\n", HTTPStatus.NOT_FOUND)
        if request.can_read_body:
            response.force_close()
        await send(request, response)
        return response
