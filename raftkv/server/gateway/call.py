"""A call through the gateway: reads the request, calls the handler, and sends the response.

The handlers are those of the gRPC services. Only the token authenticates the caller: the client certificate may belong to a proxy
(CVE-2018-16886), so `Call.identity` is empty.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Executor
from contextlib import aclosing, nullcontext
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final, Protocol

from aiohttp.web import BaseRequest, StreamResponse
from google.protobuf.message import Message

from raftkv._net.wire import too_large
from raftkv.errors import Code, DeadlineExceededError, RequestError, StoppedError
from raftkv.server.gateway.body import JsonStream, send_continue, whole_body
from raftkv.server.gateway.headers import check_origin, metadata, timeout_s
from raftkv.server.gateway.json_text import JsonError
from raftkv.server.gateway.response_stream import GatewayResponseStream, drop_frames
from raftkv.server.gateway.responses import (
    CORS,
    SlowClientError,
    json_text_response,
    prepare,
    send,
    stream_response,
    within_send_timeout,
)
from raftkv.server.gateway.routes import GatewayRoute
from raftkv.server.gateway.status import HTTP_STATUS, error_body, error_line
from raftkv.server.http2.http1_bridge import Http1Bridge
from raftkv.server.http2.options import Hooks
from raftkv.server.http2.protocol_detector import ProtocolDetector
from raftkv.server.rpc.method import Call, ConnectedClient, Kind, RpcResponse

LARGE_BYTES: Final = 32 * 1024
"""Larger messages are converted in a thread, because they would block the event loop for a millisecond or more."""
JSON_GROWTH: Final = 2
"""Maximum size of a JSON request relative to its message. Base64 adds a third."""
RESPONSE_COPIES: Final = 6
"""A response exists as pieces, joined, decoded, and as JSON in parts, joined and encoded."""


@dataclass(frozen=True, slots=True)
class CallDependencies:
    """Shared by all calls of a gateway."""

    hooks: Hooks
    max_message_bytes: int
    worker: Executor
    """A single thread, so that large messages take at most half of the interpreter's time."""
    stopping: Callable[[], bool]


class GatewayCall:
    """One call in progress."""

    def __init__(self, route: GatewayRoute, request: BaseRequest, dependencies: CallDependencies) -> None:
        self._route = route
        self._method = route.method
        self._request = request
        self._dependencies = dependencies
        self._loop = asyncio.get_running_loop()
        self._handler_call = new_call(self._method.path, request)
        self._response: StreamResponse | None = None
        """The response, once it has started."""
        self._handling = False
        """Whether the handler of a stream has started. Then errors are sent as the last line of the stream."""

    async def run(self) -> StreamResponse:
        """Runs the call and sends its response, or an error, unless the connection is lost."""
        hooks, began = self._dependencies.hooks, self._loop.time()
        if hooks.started is not None:
            hooks.started(self._method)
        code = Code.CANCELLED
        try:
            code, response = await self._respond()
        finally:
            if hooks.handled is not None:
                hooks.handled(self._method, code, self._loop.time() - began)
        return response

    async def _respond(self) -> tuple[Code, StreamResponse]:
        try:
            return Code.OK, await self._call()
        except RequestError as error:
            if self._dependencies.hooks.failed is not None:
                self._dependencies.hooks.failed(self._handler_call, error)
            return error.code, await self._fail(drop_frames(error))
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if not self._dependencies.stopping() or task is None or self._request.transport is None:
                raise
            task.uncancel()
            return Code.UNAVAILABLE, await self._fail(StoppedError())
        except ConnectionError as error:
            drop_frames(error)
            raise  # the client has disconnected
        except Exception as error:  # noqa: BLE001 - a bug in a handler fails its call only
            self._crashed(error)
            return Code.UNKNOWN, await self._fail(RequestError("raftkv: internal error"))

    async def _call(self) -> StreamResponse:
        headers = self._request.headers
        if not CORS.get({}):
            check_origin(headers)
        wait_s = timeout_s(headers)
        deadline = None if wait_s is None else self._loop.time() + wait_s
        call = self._handler_call
        call.metadata, call.deadline = metadata(headers), deadline
        handle = self._unary if self._method.kind is Kind.UNARY else self._stream
        timeout = asyncio.timeout_at(deadline)
        try:
            async with timeout:
                return await handle(call)
        except TimeoutError:
            if timeout.expired():
                raise DeadlineExceededError from None
            raise

    # --- kinds of methods -------------------------------------------------------------------------------------------

    async def _unary(self, call: Call) -> StreamResponse:
        handler: Any = self._method.handler
        message = await handler(await self._read_single(call), call)
        response = json_text_response(await self._to_json(message))
        self._response = response
        await send(self._request, response)
        return response

    async def _stream(self, call: Call) -> StreamResponse:
        handler: Any = self._method.handler
        if self._method.kind is Kind.BIDI:
            return await self._bidi(handler, call)
        requests = await self._read_single(call)
        self._handling = True
        messages = handler(requests, call)
        async with aclosing(messages) if hasattr(messages, "aclose") else nullcontext():
            async for message in messages:
                await self._send_line(f'{{"result":{await self._to_json(message)}}}\n')
        return await self._finish()

    async def _bidi(self, handler: Any, call: Call) -> StreamResponse:
        """Handles requests and responses of a stream independently."""
        requests = await self._read_stream()
        self._handling = True
        call.response_stream = response_stream = GatewayResponseStream()
        try:
            async with asyncio.TaskGroup() as tasks:
                handling = tasks.create_task(response_stream.pull(handler(requests, call)))
                while (message := await response_stream.take()) is not None:
                    await self._send_line(f'{{"result":{await self._to_json(message)}}}\n')
                handling.cancel()
        except BaseExceptionGroup as group:
            raise drop_frames(group).exceptions[0] from None
        except asyncio.CancelledError as error:
            drop_frames(error)
            raise
        finally:
            response_stream.on_drained = None  # the handler refers to the stream
        return await self._finish()

    # --- requests ---------------------------------------------------------------------------------------------------

    async def _read_single(self, call: Call) -> Message:
        """Reads the only request, and encodes it for the log."""
        data = await whole_body(self._request, JSON_GROWTH * self._dependencies.max_message_bytes)
        message = await self._read(data)
        call.body = message.SerializeToString()
        self._check_size(len(call.body))
        return message

    async def _read_stream(self) -> JsonRequestIterator:
        """Reads a stream of requests. As in etcd, only an error in the first one is sent to the client; later errors end the
        stream.
        """
        texts = JsonStream(self._request, JSON_GROWTH * self._dependencies.max_message_bytes)
        await send_continue(self._request)
        text = await texts.take()
        try:
            first = None if text is None else await self._read(text)
        except JsonError as error:
            raise RequestError(str(error)) from None
        return JsonRequestIterator(first, texts, self._read)

    async def _read(self, data: bytes) -> Message:
        return await self._run_in_thread(len(data), lambda: self._route.read(data))

    def _check_size(self, size: int) -> None:
        limit = self._dependencies.max_message_bytes
        if size > limit:
            raise too_large(size, limit)

    # --- responses --------------------------------------------------------------------------------------------------

    async def _to_json(self, message: RpcResponse) -> str:
        if isinstance(message, Message):
            size = message.ByteSize()
        elif isinstance(message, list):
            size = sum(map(len, message))
        else:
            size = len(message)
        return await self._run_in_thread(size, lambda: self._route.write(message))

    async def _run_in_thread[T](self, size: int, work: Callable[[], T]) -> T:
        if size <= LARGE_BYTES:
            return work()
        return await self._loop.run_in_executor(self._dependencies.worker, work)

    async def _send_line(self, line: str, status: int = HTTPStatus.OK) -> None:
        """Sends the next line of a stream, after the headers if it is the first."""
        response = self._response
        if response is None:
            response = self._response = stream_response(self._request)
            response.set_status(status)
            await prepare(self._request, response)
        await within_send_timeout(self._request, response.write(line.encode()))

    async def _finish(self) -> StreamResponse:
        response = self._response
        if response is None:
            response = self._response = stream_response(self._request)
            await prepare(self._request, response)
        await within_send_timeout(self._request, response.write_eof())
        return response

    async def _fail(self, error: RequestError) -> StreamResponse:
        if self._handling:
            await self._send_line(error_line(error), HTTP_STATUS[error.code])
            return await self._finish()
        if self._response is not None:
            raise SlowClientError  # the connection was lost while it was being sent
        response = json_text_response(error_body(error), HTTP_STATUS[error.code])
        response.headers.update(error.metadata)
        if not self._request.content.is_eof():
            response.force_close()
        await send(self._request, response)
        return response

    def _crashed(self, error: BaseException) -> None:
        hooks = self._dependencies.hooks
        if hooks.crashed is not None:
            hooks.crashed(self._method, error)
        else:
            message = f"the handler of {self._method.path} failed"
            self._loop.call_exception_handler({"message": message, "exception": error})


class JsonSource(Protocol):
    """Provides the JSON texts of a stream."""

    async def take(self) -> bytes | None:
        """Returns the next text, or None after the last."""
        ...


class JsonRequestIterator:
    """Iterates the requests of a stream."""

    def __init__(self, first: Message | None, texts: JsonSource, read: Callable[[bytes], Awaitable[Message]]) -> None:
        self._next = first
        self._ended = first is None
        self._texts = texts
        self._read = read

    def __aiter__(self) -> AsyncIterator[Message]:
        return self

    async def __anext__(self) -> Message:
        message, self._next = self._next, None
        if message is None and not self._ended:
            message = await self._read_next()
        if message is None:
            self._ended = True
            raise StopAsyncIteration
        return message

    async def _read_next(self) -> Message | None:
        text = await self._texts.take()
        try:
            return None if text is None else await self._read(text)
        except JsonError:
            return None


def new_call(path: str, request: BaseRequest) -> Call:
    """Returns a call with the client's address and connection, and without metadata."""
    return Call(path, peer=_peer(request), client=connected_client(request), response_copies=RESPONSE_COPIES)


def connected_client(request: BaseRequest) -> ConnectedClient | None:
    """Returns the connection of a request, or None if it has closed."""
    transport = request.transport
    if isinstance(transport, Http1Bridge):
        return transport.client
    protocol = None if transport is None else transport.get_protocol()
    return protocol.client if isinstance(protocol, ProtocolDetector) else None


def _peer(request: BaseRequest) -> str:
    name = request.transport.get_extra_info("peername") if request.transport is not None else None
    if not isinstance(name, tuple):
        return ""
    host, port = name[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
