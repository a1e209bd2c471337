"""Calls in progress: receive requests, run the handler, send responses. One class for each kind of method.

    headers --> requests --> handler runs --> responses and status
        any of them --stream_reset (cancelled or disconnected)--> the handler is cancelled, nothing is sent
        any of them --expire (deadline)--> the handler is cancelled, DEADLINE_EXCEEDED is sent

A call has ended if and only if its stream has no receiver. It sends nothing afterwards.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Coroutine
from typing import Any, Final, Protocol

from google.protobuf.message import DecodeError, Message

from raftkv._net.wire import MessageReader
from raftkv.errors import (
    CallCancelledError,
    Code,
    DeadlineExceededError,
    MalformedRequestError,
    RequestError,
    StoppedError,
    TooManyRequestsError,
    UnavailableError,
)
from raftkv.server.http2.frames import ErrorCode
from raftkv.server.http2.limits import ServerLoad
from raftkv.server.http2.options import Hooks, ServerOptions
from raftkv.server.http2.routing import Route
from raftkv.server.http2.status import StatusBlocks, trailers
from raftkv.server.http2.stream import Stream
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call, ConnectedClient, RpcResponse
from raftkv.server.rpc.stream_handler import close_after

MAX_UNREAD_RESPONSE_BYTES: Final = 64 * 1024
"""Data that a client may leave unread before the handler of a stream is paused."""
LARGE_RESPONSE_BYTES: Final = 4096
"""A larger response is dropped if too much is unread. Limits for new calls are not enough: thousands of calls may have begun before
the first has its response. The number of calls limits the memory of smaller ones.
"""
UNREAD_RESPONSES_TEXT: Final = "raftkv: the client does not read its responses"


class CallTransport(Protocol):
    """The connection, as a call uses it. Implemented by GrpcProtocol."""

    options: ServerOptions
    hooks: Hooks
    blocks: StatusBlocks
    peer: str
    identity: str
    client: ConnectedClient
    buffered: int
    """Bytes of requests in memory, for all calls of the connection."""
    load: ServerLoad

    def now(self) -> float: ...
    def start_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a handler in a task of the server. Raises StoppedError."""
        ...

    def holds_too_much(self) -> bool: ...
    def send_response(self, stream: Stream, message: bytes) -> None: ...
    def send_pieces(self, stream: Stream, pieces: list[bytes]) -> None: ...
    def send_message(self, stream: Stream, message: bytes) -> None: ...
    def send_each(self, stream: Stream, body: bytes, tails: list[bytes]) -> None: ...
    def send_head(self, stream: Stream, block: bytes) -> None: ...
    def send_data(self, stream: Stream, data: bytes) -> None: ...
    def send_trailers(self, stream: Stream, block: bytes) -> None: ...
    def send_error(self, stream: Stream, block: bytes) -> None: ...
    def reset(self, stream: Stream, code: ErrorCode) -> None: ...
    def consumed(self, stream: Stream, size: int) -> None: ...
    def crashed(self, route: Route, error: BaseException) -> None: ...


class ServerCall(ABC):
    """A call in progress, and the receiver of its stream."""

    __slots__ = (
        "_client_has_read",
        "_handler_bytes",
        "_handler_call",
        "_held",
        "_metadata",
        "_reader",
        "_result",
        "_route",
        "_started_at",
        "_stream",
        "_transport",
        "deadline",
    )

    def __init__(self, transport: CallTransport, stream: Stream, route: Route, deadline: float | None) -> None:
        self._transport = transport
        self._stream = stream
        self._route = route
        self._metadata = route.metadata
        self._reader: MessageReader | None = None
        self._held = 0
        """Bytes of this call in the transport's `buffered`."""
        self._handler_bytes = 0
        """Size of a large request that the handler has. It stays in memory until the response."""
        self._handler_call: Call | None = None
        self._result: asyncio.Future[Any] | Reply[Any] | None = None
        self._client_has_read: asyncio.Future[None] | None = None
        self.deadline = deadline
        hooks = transport.hooks
        self._started_at = transport.now() if hooks.handled is not None else 0.0
        if hooks.started is not None:
            hooks.started(route.method)

    def add_metadata(self, name: str, value: str | bytes) -> None:
        """Adds metadata that only this call has."""
        self._metadata = {**self._metadata, name: value}

    # --- events of the stream -------------------------------------------------------------------------------------

    @abstractmethod
    def data_received(self, payload: bytes, end_stream: bool) -> None:  # noqa: FBT001 - see Receiver
        """Receives a part of the request."""

    def stream_reset(self, code: ErrorCode | int) -> None:  # noqa: ARG002 - gRPC has a single code for cancelled calls
        """Called when the client cancels the call or disconnects."""
        self._release()
        self._report_end(Code.CANCELLED)
        self._cancel()

    def expire(self) -> None:
        """Called at the deadline."""
        self._end_at_once(DeadlineExceededError())

    def stop(self) -> None:
        """Called when the server stops."""
        self._end_at_once(StoppedError())

    def drained(self) -> None:
        """Resumes a handler that is paused until the client has read its responses."""
        if self._client_has_read is not None and not self._client_has_read.done():
            self._client_has_read.set_result(None)

    # --- end of the call ------------------------------------------------------------------------------------------

    def fail(self, error: RequestError) -> None:
        """Ends the call with an error, after the messages that are already queued. No effect after the end."""
        stream, transport = self._stream, self._transport
        if stream.receiver is not self:
            return
        stream.receiver = None
        if self._handler_call is not None and transport.hooks.failed is not None:
            transport.hooks.failed(self._handler_call, error)
        self._release()
        if not stream.headers_sent:
            transport.send_error(stream, transport.blocks.error(error.code, str(error), more=error.metadata))
        else:
            transport.send_trailers(stream, trailers(error.code, str(error)))
        self._report_end(error.code)

    def _end_at_once(self, error: RequestError, code: ErrorCode = ErrorCode.CANCEL) -> None:
        """Ends the call at once and discards queued messages."""
        stream = self._stream
        if stream.queue is None:
            self.fail(error)
        else:
            self._transport.reset(stream, code)
            self._release()
            self._report_end(error.code)
        self._cancel()

    def fail_with(self, error: BaseException) -> None:
        """Maps the exception of a handler to a status."""
        if isinstance(error, RequestError):
            self.fail(error.with_traceback(None))  # its frames refer to the request and to the error itself
        elif isinstance(error, asyncio.CancelledError):
            self.fail(CallCancelledError())
        else:
            if self._stream.receiver is self:
                self._transport.crashed(self._route, error)
            self.fail(RequestError("raftkv: internal error"))

    def _report_end(self, code: Code) -> None:
        transport = self._transport
        if transport.hooks.handled is not None:
            transport.hooks.handled(self._route.method, code, transport.now() - self._started_at)

    def _cancel(self) -> None:
        result = self._result
        if result is not None and not result.done():
            result.cancel()

    # --- responses ------------------------------------------------------------------------------------------------

    def _respond_with(self, result: Any) -> None:
        """Sends the result of a handler with a single response when it is available."""
        if type(result) is Reply:
            if result.done():
                self._send_result(result)
                return
        elif not asyncio.isfuture(result):
            try:
                result = self._transport.start_task(result)
            except StoppedError as error:
                result.close()
                self.fail(error)
                return
        elif result.done():
            self._send_result(result)
            return
        self._result = result
        result.add_done_callback(self._send_result)

    def _send_result(self, reply: asyncio.Future[RpcResponse] | Reply[RpcResponse]) -> None:
        stream, transport = self._stream, self._transport
        try:
            response = reply.result()
            message = response if isinstance(response, bytes | list) else response.SerializeToString()
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - mapped to a status
            self.fail_with(error)
            return
        if stream.receiver is not self:
            return
        if (isinstance(message, list) or len(message) > LARGE_RESPONSE_BYTES) and transport.holds_too_much():
            self.fail(UnavailableError(UNREAD_RESPONSES_TEXT))  # not RESOURCE_EXHAUSTED: a write has been applied
            return
        stream.receiver = None
        if self._held or self._handler_bytes:
            self._release()
        if isinstance(message, list):
            transport.send_pieces(stream, message)
        else:
            transport.send_response(stream, message)
        if transport.hooks.handled is not None:
            self._report_end(Code.OK)

    def _stream_responses(self, responses: AsyncIterator[RpcResponse]) -> None:
        """Starts to send the responses of a streaming handler."""
        work = self._send_all(responses)
        try:
            self._result = self._transport.start_task(work)
        except StoppedError as error:
            work.close()
            self.fail(error)

    async def _send_all(self, responses: AsyncIterator[RpcResponse]) -> None:
        """Sends all responses of the iterator, and closes it in any case."""
        try:
            await close_after(self._send_each(responses), responses)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - mapped to a status
            self.fail_with(error)
        else:
            self._finish()

    async def _send_each(self, responses: AsyncIterator[RpcResponse]) -> None:
        stream, transport = self._stream, self._transport
        async for response in responses:
            if stream.receiver is not self:
                break
            transport.send_message(stream, encoded(response))
            if stream.queued > MAX_UNREAD_RESPONSE_BYTES:
                self._client_has_read = asyncio.get_running_loop().create_future()
                await self._client_has_read

    def _finish(self) -> None:
        stream, transport = self._stream, self._transport
        if stream.receiver is self:
            stream.receiver = None
            self._release()
            if stream.headers_sent:
                transport.send_trailers(stream, transport.blocks.ok)
            else:
                transport.send_error(stream, transport.blocks.error(Code.OK, ""))
            self._report_end(Code.OK)

    # --- requests -------------------------------------------------------------------------------------------------

    def _messages(self, payload: bytes, *, end_stream: bool) -> list[bytes]:
        """Returns the complete messages of received data. Raises RequestError."""
        transport, reader = self._transport, self._reader
        if reader is None:
            limit = max(transport.options.max_message_bytes, self._route.method.max_message_bytes)
            reader = self._reader = MessageReader(limit, self._route.encoding)
        before = reader.buffered
        messages = reader.feed(payload)
        self._hold(reader.buffered - before)
        if end_stream:
            reader.finish()
        return messages

    def _hold(self, size: int) -> None:
        """Counts bytes of incomplete or unread requests. Raises TooManyRequestsError."""
        transport = self._transport
        self._held += size
        transport.buffered += size
        load = transport.load
        load.request_bytes += size
        options = transport.options
        if size > 0 and (transport.buffered > options.max_buffered_bytes or load.request_bytes > options.max_held_bytes):
            raise TooManyRequestsError

    def _hold_until_response(self, size: int) -> None:
        """Counts a large request until its response is sent. Raises TooManyRequestsError."""
        load = self._transport.load
        load.request_bytes += size
        self._handler_bytes = size
        if load.request_bytes > self._transport.options.max_held_bytes:
            raise TooManyRequestsError

    def _release(self) -> None:
        """Removes the request from the counts."""
        self._transport.buffered -= self._held
        self._transport.load.request_bytes -= self._held + self._handler_bytes
        self._held = self._handler_bytes = 0
        self._handler_call = None  # that of a stream refers to this object
        self._reader = None

    def _parse(self, body: bytes) -> Message:
        try:
            return self._route.method.request.FromString(body)
        except DecodeError:
            raise MalformedRequestError from None

    def _call(self, body: bytes = b"") -> Call:
        transport = self._transport
        call = Call(self._route.method.path, self._metadata, self.deadline, transport.peer, transport.identity, body)
        call.client = transport.client
        self._handler_call = call
        return call


def encoded(response: RpcResponse) -> bytes:
    """Encodes a response and joins its pieces."""
    if isinstance(response, bytes):
        return response
    return b"".join(response) if isinstance(response, list) else response.SerializeToString()
