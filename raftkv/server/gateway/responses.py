"""HTTP responses, and timeouts for clients that do not read them."""

import asyncio
from collections.abc import Awaitable, Mapping
from contextvars import ContextVar
from http import HTTPStatus
from typing import Final

from aiohttp import HttpVersion11
from aiohttp.web import BaseRequest, Response, StreamResponse

SEND_SECONDS: Final = 30.0
"""How long a client may take to read a response, or one message of a stream."""
CORS: Final = ContextVar[Mapping[str, str]]("CORS")
"""The CORS headers for the response to the current request. aiohttp's `RequestKey` would exclude its older versions."""
JSON: Final = "application/json"
TEXT: Final = "text/plain; charset=utf-8"

_HEADERS: Final = {"Server": "raftkv", "X-Content-Type-Options": "nosniff"}
_UNBUFFERED: Final = {"X-Accel-Buffering": "no"}
"""Otherwise nginx holds back the messages of a stream until its buffer is full."""


class SlowClientError(ConnectionError):
    """The client did not read its response in time. The connection is closed."""


def json_text_response(body: str, status: int = HTTPStatus.OK) -> Response:
    """Returns a JSON response."""
    return Response(body=body.encode(), status=status, headers={**_HEADERS, "Content-Type": JSON})


def text_response(body: str | bytes, status: int = HTTPStatus.OK, *, headers: dict[str, str] | None = None) -> Response:
    """Returns a text response."""
    return Response(
        body=body.encode() if isinstance(body, str) else body,
        status=status,
        headers={**_HEADERS, "Content-Type": TEXT, **(headers or {})},
    )


def not_allowed(allowed: str | None = None) -> Response:
    """Returns 405 for a path that has other HTTP methods."""
    headers = {"Allow": allowed} if allowed is not None else None
    return text_response("Method Not Allowed\n", HTTPStatus.METHOD_NOT_ALLOWED, headers=headers)


def stream_response(request: BaseRequest, headers: Mapping[str, str] | None = None) -> StreamResponse:
    """Returns the response for a stream, by default of JSON lines."""
    response = StreamResponse(headers={**_HEADERS, **_UNBUFFERED, "Content-Type": JSON, **(headers or {})})
    if request.version >= HttpVersion11:
        response.enable_chunked_encoding()
    else:
        response.force_close()  # HTTP/1.0, nginx's default, has no chunks: the end of the connection ends the body
    return response


async def prepare(request: BaseRequest, response: StreamResponse) -> None:
    """Sends the headers, including the CORS headers (`headers.cors_headers`) that `Gateway` has chosen."""
    response.headers.update(CORS.get({}))
    await response.prepare(request)


async def within_send_timeout(request: BaseRequest, sending: Awaitable[object]) -> None:
    """Waits for `sending`.

    Raises:
        SlowClientError: the client did not read in time.
    """
    try:
        async with asyncio.timeout(SEND_SECONDS):
            await sending
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
        raise SlowClientError from None


async def send(request: BaseRequest, response: Response) -> None:
    """Sends a response and waits until the client has read most of it."""

    async def sending() -> None:
        await prepare(request, response)
        await response.write_eof()
        await request.writer.drain()

    await within_send_timeout(request, sending())
