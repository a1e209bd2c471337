"""Calls with a stream of requests. The handler is called when the headers arrive, and reads the requests as they come."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.errors import RequestError, UnavailableError
from raftkv.server.http2.calls import UNREAD_RESPONSES_TEXT, CallTransport, ServerCall
from raftkv.server.http2.connection import CONNECTION_LOST
from raftkv.server.http2.frames import ErrorCode
from raftkv.server.http2.routing import Route
from raftkv.server.http2.stream import Stream
from raftkv.server.rpc.method import Call, Kind
from raftkv.server.rpc.stream_handler import StreamHandler

QUEUED_PIECE_BYTES: Final = 256
"""Memory that a queued piece of data takes in addition to its bytes."""
_EMPTY_INBOX: Final[deque[bytes]] = deque(maxlen=0)
"""The inbox of a call whose handler does not iterate the requests."""
MAX_UNREAD_REQUEST_BYTES: Final = 64 * 1024
"""Requests that a handler may leave unread before the client's flow-control window stops growing."""


class StreamingCall(ServerCall):
    """A call whose client streams requests. The response is a single message or a stream."""

    __slots__ = ("_ended_by_client", "_handler", "_inbox", "_inbox_bytes", "_unannounced_bytes", "_waiter", "on_drained")

    def __init__(self, transport: CallTransport, stream: Stream, route: Route, deadline: float | None) -> None:
        super().__init__(transport, stream, route, deadline)
        self._inbox = _EMPTY_INBOX
        self._inbox_bytes = 0
        self._unannounced_bytes = 0
        """Received bytes that WINDOW_UPDATE has not announced yet, because the handler is slow."""
        self._ended_by_client = False
        self._waiter: asyncio.Future[None] | None = None
        self._handler: StreamHandler | None = None
        """Gets the requests, if the method's handler returned a StreamHandler. Otherwise they go to the inbox."""
        self.on_drained: Callable[[], None] | None = None

    def start(self) -> None:
        """Calls the handler."""
        method = self._route.method
        try:
            result: Any = method.handler(RequestIterator(self), self._call())
            if method.kind is Kind.BIDI and isinstance(result, StreamHandler):
                self._handler = result
                return
            self._inbox = deque()
            if method.kind is Kind.BIDI:
                self._stream_responses(result)
            else:
                self._respond_with(result)
        except Exception as error:  # noqa: BLE001 - a bug in a handler fails its call only
            self.fail_with(error)

    def data_received(self, payload: bytes, end_stream: bool) -> None:  # noqa: FBT001 - see Receiver
        """Queues requests until the handler reads them, or passes them to a StreamHandler."""
        try:
            messages = self._messages(payload, end_stream=end_stream)
            self._count_unread(sum(map(len, messages)))
        except RequestError as error:
            self.fail(error)
            self._cancel()
            return
        self._ended_by_client = end_stream
        self._unannounced_bytes += len(payload)
        if self._handler is not None:
            self._handle(self._handler, messages)
        else:
            self._inbox.extend(messages)
            if messages or end_stream:
                self._wake()
        self._grant_window()

    def _handle(self, handler: StreamHandler, messages: list[bytes]) -> None:
        """Passes requests to a StreamHandler."""
        try:
            for body in messages:
                self._count_unread(-len(body))
                handler.take(self._parse(body))
            if self._ended_by_client:
                handler.finish(self._on_handler_finished)
        except Exception as error:  # noqa: BLE001 - a bug in a handler fails its call only
            self.fail_with(error)
            self._cancel()

    def _on_handler_finished(self) -> None:
        """Called when the StreamHandler has sent all responses."""
        self._finish()
        self._cancel()

    def stream_reset(self, code: ErrorCode | int) -> None:
        if code == CONNECTION_LOST and self._handler is not None:
            self._handler.connection_lost()
        super().stream_reset(code)
        self._wake()

    # --- ResponseStream -------------------------------------------------------------------------------------------

    def _call(self, body: bytes = b"") -> Call:
        call = super()._call(body)
        call.response_stream = self
        return call

    @property
    def backlog(self) -> int:
        """See ResponseStream."""
        queue = self._stream.queue
        return 0 if queue is None else self._stream.queued + QUEUED_PIECE_BYTES * len(queue)

    def send(self, message: bytes) -> None:
        """See ResponseStream."""
        if self._stream.receiver is self:
            self._transport.send_message(self._stream, message)
            self._grant_window()

    def send_each(self, body: bytes, tails: list[bytes]) -> None:
        """See ResponseStream."""
        if self._stream.receiver is self:
            self._transport.send_each(self._stream, body, tails)

    def end(self, error: RequestError) -> None:
        """See ResponseStream."""
        self.fail(error)
        self._cancel()

    def abandon(self) -> None:
        """See ResponseStream. gRPC clients map REFUSED_STREAM to UNAVAILABLE."""
        if self._stream.receiver is self:
            self._end_at_once(UnavailableError(UNREAD_RESPONSES_TEXT), ErrorCode.REFUSED_STREAM)

    def drained(self) -> None:
        super().drained()
        self._grant_window()
        if self.on_drained is not None:
            self.on_drained()

    # --- requests for the handler ---------------------------------------------------------------------------------

    async def take(self) -> Message | None:
        """Returns the next request, or None after the last."""
        while not self._inbox:
            if self._ended_by_client:
                return None
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        body = self._inbox.popleft()
        self._count_unread(-len(body))
        self._grant_window()
        return self._parse(body)

    def _count_unread(self, size: int) -> None:
        self._inbox_bytes += size
        self._hold(size)

    def _grant_window(self) -> None:
        """Lets the client send more, unless the handler is slow."""
        if not self._unannounced_bytes or (self._handler is not None and self._handler.full):
            return
        if self._inbox_bytes <= MAX_UNREAD_REQUEST_BYTES and self._stream.receiver is self:
            size, self._unannounced_bytes = self._unannounced_bytes, 0
            self._transport.consumed(self._stream, size)

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _cancel(self) -> None:
        super()._cancel()
        handler, self._handler = self._handler, None
        if handler is not None:
            handler.close()

    def _release(self) -> None:
        super()._release()
        self._inbox_bytes = 0
        self._inbox.clear()
        self._ended_by_client = True
        self.on_drained = None


class RequestIterator:
    """Iterates the requests of a call."""

    __slots__ = ("_call",)

    def __init__(self, call: StreamingCall) -> None:
        self._call = call

    def __aiter__(self) -> AsyncIterator[Message]:
        return self

    async def __anext__(self) -> Message:
        message = await self._call.take()
        if message is None:
            raise StopAsyncIteration
        return message
