"""Repeated queries as server-sent events (WHATWG HTML, 9.2).

    event: node_status   sent once a second: this node, its leader, its revision, and whether its state is stale. Without it,
                         the node or the network has failed, so no query may wait for a quorum
    event: <topic>       the response, if it has changed
    event: error         the query failed: {"code", "message"}; the stream ends

Browsers' EventSource cannot send headers, and tokens must not be in URLs, so the page reads the stream with fetch. Permissions
are checked again each second. All streams use one timer. A client that does not read is disconnected.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aiohttp.web import BaseRequest, StreamResponse

from raftkv.errors import InvalidArgumentError, RequestError, TooManyRequestsError
from raftkv.server.gateway.call import new_call
from raftkv.server.gateway.responses import SlowClientError, stream_response, within_send_timeout
from raftkv.server.rpc.audit.log import AuditLog
from raftkv.server.rpc.method import Call
from raftkv.server.ui.api import (
    RESPONSE_HEADERS,
    Json,
    QueryAuthorizer,
    QueryHandler,
    QueryParameters,
    audit_denial,
    error_response,
    to_json,
)

INTERVAL_S: Final = 1.0
MAX_STREAMS: Final = 100
"""Maximum for a node. Each open page has one."""


class EventStreams:
    """The streams of a node."""

    def __init__(
        self,
        authorizer: QueryAuthorizer,
        queries: Mapping[str, QueryHandler],
        node_status: Callable[[], Awaitable[Json]],
        audit: AuditLog,
    ) -> None:
        self._authorizer = authorizer
        self._audit = audit
        self._queries = queries
        self._node_status = node_status
        self._loop = asyncio.get_running_loop()
        self._streams = 0
        self._tick: asyncio.Future[None] | None = None
        self._stopped = False

    def stop(self) -> None:
        """Ends all streams."""
        self._stopped = True
        self._wake_streams()

    async def page(self, request: BaseRequest) -> StreamResponse:
        """Sends the stream for a `topic`. The other parameters are those of the query."""
        call = new_call(request.path, request)
        try:
            await self._authorizer.admit(request, call)
            query = self._queries.get(request.query.get("topic", ""))
            if query is None:
                raise InvalidArgumentError("raftkv: topics are " + ", ".join(sorted(self._queries)))
            if self._streams >= MAX_STREAMS:
                raise TooManyRequestsError
        except RequestError as error:
            audit_denial(self._audit, call, error, QueryParameters(request.query))
            return error_response(error)
        self._streams += 1
        try:
            return await self._stream(request, call, query)
        finally:
            self._streams -= 1

    async def _stream(self, request: BaseRequest, call: Call, query: QueryHandler) -> StreamResponse:
        response = stream_response(request, {**RESPONSE_HEADERS, "Content-Type": "text/event-stream"})
        await response.prepare(request)
        topic, parameters = request.query["topic"], QueryParameters(request.query)
        sent = b""
        while not self._stopped:
            status = await self._node_status()  # first, so that the response is as current as the status says
            try:
                self._authorizer.recheck(call)
                payload = to_json(await query(call, parameters))
            except RequestError as error:
                audit_denial(self._audit, call, error, parameters)
                data = {"code": int(error.code), "message": str(error)}
                await self._send(request, response, event("error", to_json(data)))
                break
            update = event(topic, payload) if payload != sent else b""
            sent = payload
            await self._send(request, response, event("node_status", to_json(status)) + update)
            await self._next_tick()
        await within_send_timeout(request, response.write_eof())
        return response

    async def _send(self, request: BaseRequest, response: StreamResponse, events: bytes) -> None:
        if request.transport is None or request.transport.is_closing():
            raise SlowClientError  # the client has disconnected
        await within_send_timeout(request, response.write(events))

    async def _next_tick(self) -> None:
        """Returns at the next tick, which all streams share."""
        if self._tick is None or self._tick.done():
            self._tick = self._loop.create_future()
            self._loop.call_later(INTERVAL_S, self._wake_streams)
        await asyncio.shield(self._tick)

    def _wake_streams(self) -> None:
        if self._tick is not None and not self._tick.done():
            self._tick.set_result(None)


def event(name: str, data: bytes) -> bytes:
    """Encodes an event. ASCII JSON has no line breaks, so one data line is enough."""
    return b"event: %s\ndata: %s\n\n" % (name.encode(), data)
