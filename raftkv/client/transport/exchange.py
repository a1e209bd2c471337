"""The state of one call on a connection: the data that it still has to send, and the response as it arrives.

Connection                          Exchange
open, pump       --sending-->       bytes that wait for the server's flow-control window
headers, data, trailers, end -->    CallResult
broken           ----------->       ConnectionBrokenError, with `sent`
"""

import re
from abc import ABC, abstractmethod
from asyncio import AbstractEventLoop, Future
from collections import deque
from collections.abc import Sequence
from typing import Any, Protocol

from raftkv._net.wire import MessageReader, frame_message
from raftkv.client.transport.channel import CallResult, UnaryCall
from raftkv.errors import Code, ConnectionBrokenError, MessageTooLargeError, RequestError

Headers = list[tuple[bytes, bytes]]

SEND_BUFFER_BYTES = 64 * 1024
"""`send` of a stream waits while more than this is unsent."""

CODE_OF_HTTP_STATUS = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"404": Code.UNIMPLEMENTED,
    b"429": Code.UNAVAILABLE,
    b"502": Code.UNAVAILABLE,
    b"503": Code.UNAVAILABLE,
    b"504": Code.UNAVAILABLE,
}
"""For responses without a gRPC status, for example from a proxy (grpc/doc/http-grpc-status-mapping.md)."""

LIMIT_ADVICE = ": max_message_bytes sets the limit"
"""Ends the text for a response that is too large for this client."""
NO_VERDICT = re.compile(
    r"HTTP status 5|the server ended the call without a status|the response is not "
    r"|Received http2 header with status: 5|No status received|Compression bit set"
)
"""Begins the texts for a response that does not show whether the request was executed: the client's own, then those of grpcio."""

_ESCAPED = re.compile(rb"%([0-9A-Fa-f]{2})")
"""`grpc-message` escapes all bytes except printable ASCII."""


def fail(future: Future[Any], error: Exception) -> None:
    """Fails a future, and marks the exception as retrieved, because the caller may no longer wait for it (Ctrl-C)."""
    future.set_exception(error)
    future.exception()


class ExchangeConnection(Protocol):
    """The methods of the connection that a stream uses."""

    def pump(self, exchange: Exchange) -> None:
        """Sends as much as the flow-control windows allow."""
        ...

    def credit(self, exchange: Exchange, size: int) -> None:
        """Returns `size` bytes to the stream's window, so that the server may send more."""
        ...

    def cancel(self, exchange: Exchange) -> None:
        """Resets the stream."""
        ...


class Exchange(ABC):
    """Base class for unary calls and streams. The connection calls the `on_` methods in the order of the frames."""

    __slots__ = (
        "_headers",
        "_reader",
        "_trailers",
        "all_sent",
        "half_closed",
        "owed",
        "receive_window",
        "send_window",
        "sending",
        "stream_id",
    )

    keeps_window: bool = False
    """Whether the exchange returns bytes to the stream's window itself, as its messages are read."""

    def __init__(self, max_message_bytes: int) -> None:
        self.stream_id = 0
        self.send_window = self.receive_window = 0
        """The bytes that this side and the server may still send on the stream."""
        self.owed = 0
        """Received bytes that are consumed, but not yet returned to the window."""
        self.sending = bytearray()
        self.half_closed = False
        """No messages follow those in `sending`."""
        self.all_sent = False
        """The end of the stream is in the connection's buffer."""
        self._headers: Headers = []
        self._trailers: Headers = []
        self._reader = MessageReader(max_message_bytes)

    def on_headers(self, headers: Headers) -> None:
        """First the initial metadata, then that with the status. A response without a message may have both in one."""
        if self._headers:
            self._trailers = headers
        else:
            self._headers = headers

    @abstractmethod
    def on_data(self, data: bytes, credit: int) -> None:
        """A part of the messages. `credit`: the bytes that it has used of the window. Raises RequestError."""

    @abstractmethod
    def on_end(self) -> None:
        """The server has ended the stream."""

    def on_flushed(self) -> None:  # noqa: B027    # only unary calls need it
        """The end of the request was written to the socket."""

    def on_room(self) -> None:  # noqa: B027    # only streams need it
        """Less data than before is unsent."""

    @abstractmethod
    def on_broken(self, error: ConnectionBrokenError) -> None:
        """The connection was lost or the stream was reset."""

    @abstractmethod
    def on_refused(self, error: RequestError) -> None:
        """This client has ended the call, because it rejects the response."""

    @property
    def sent(self) -> bool:
        """Whether the server may have received the whole request."""
        return True

    def _result(self, body: bytes = b"") -> CallResult:
        return _result(self._headers, self._trailers, body)


class UnaryExchange(Exchange):
    """A call with one request and one response."""

    __slots__ = ("_call", "_messages", "outcome")

    def __init__(self, call: UnaryCall, outcome: Future[CallResult], max_message_bytes: int) -> None:
        super().__init__(max_message_bytes)
        self._call = call
        self._messages: list[bytes] = []
        self.outcome = outcome
        self.sending += frame_message(call.body)
        self.half_closed = True

    def on_data(self, data: bytes, credit: int) -> None:
        del credit  # the connection returns it to the window
        self._messages += self._reader.feed(data)

    def on_end(self) -> None:
        self._settle(unary_result(self._headers, self._trailers, self._messages, whole=not self._reader.buffered))

    def on_flushed(self) -> None:
        self._call.sent = True

    def on_broken(self, error: ConnectionBrokenError) -> None:
        if not self.outcome.done():
            fail(self.outcome, error)

    def on_refused(self, error: RequestError) -> None:
        self._settle(refused_result(self._headers, error))

    @property
    def sent(self) -> bool:
        return self._call.sent

    def _settle(self, result: CallResult) -> None:
        if not self.outcome.done():
            self.outcome.set_result(result)


class StreamExchange(Exchange):
    """A `channel.StreamCall` over a connection. One task may send while another receives."""

    __slots__ = ("_broken", "_connection", "_loop", "_messages", "_room", "_unread", "_waiter", "result")

    keeps_window = True

    def __init__(self, connection: ExchangeConnection, loop: AbstractEventLoop, max_message_bytes: int) -> None:
        super().__init__(max_message_bytes)
        self.result: CallResult | None = None
        self._broken: ConnectionBrokenError | None = None
        self._connection = connection
        self._loop = loop
        self._messages: deque[bytes] = deque()
        self._unread = 0  # received bytes whose messages have not been read
        self._waiter: Future[None] | None = None
        self._room: Future[None] | None = None

    @property
    def headers(self) -> Headers:
        return self._headers

    async def send(self, body: bytes) -> None:
        self._check_open()
        self.sending += frame_message(body)
        self._connection.pump(self)
        while len(self.sending) > SEND_BUFFER_BYTES:
            self._room = self._loop.create_future()
            await self._room
            self._check_open()

    async def receive(self) -> bytes | None:
        while not self._messages:
            if self._broken is not None:
                raise self._broken
            if self.result is not None:
                return None
            self._waiter = self._loop.create_future()
            await self._waiter
        message = self._messages.popleft()
        self._credit()
        return message

    def end(self) -> None:
        if not self.half_closed and self._broken is None and self.result is None:
            self.half_closed = True
            self._connection.pump(self)

    def cancel(self) -> None:
        if self._broken is None and self.result is None:
            self._connection.cancel(self)
            self.result = CallResult(Code.CANCELLED, "the stream was cancelled", b"", tuple(self._headers))
            self._wake_all()

    def on_data(self, data: bytes, credit: int) -> None:
        self._unread += credit
        self._messages.extend(self._reader.feed(data))
        self._credit()
        _wake(self._waiter)

    def on_end(self) -> None:
        self.result = self._result()
        self._wake_all()

    def on_room(self) -> None:
        if len(self.sending) <= SEND_BUFFER_BYTES:
            _wake(self._room)

    def on_broken(self, error: ConnectionBrokenError) -> None:
        self._broken = error
        self._wake_all()

    def on_refused(self, error: RequestError) -> None:
        self.result = refused_result(self._headers, error)
        self._wake_all()

    def _credit(self) -> None:
        """Returns bytes to the window when all messages have been read. So a slow reader stops the server once the window is
        full.
        """
        if not self._messages and self._unread and self.result is None and self._broken is None:
            self._connection.credit(self, self._unread)
            self._unread = 0

    def _check_open(self) -> None:
        if self._broken is not None:
            raise self._broken
        if self.result is not None or self.half_closed:
            raise ConnectionBrokenError("stream", "the call has ended", sent=True)

    def _wake_all(self) -> None:
        _wake(self._waiter)
        _wake(self._room)


def _wake(waiter: Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


def unary_result(headers: Headers, trailers: Headers, messages: Sequence[bytes], *, whole: bool) -> CallResult:
    """The result of a unary call. `whole`: there is no incomplete second message."""
    result = _result(headers, trailers, messages[0] if messages else b"")
    if result.code == Code.OK and not (len(messages) == 1 and whole):
        return CallResult(Code.INTERNAL, "the response is not exactly one message", b"", result.headers)
    return result


def _result(headers: Headers, trailers: Headers, body: bytes) -> CallResult:
    code, text = _status(trailers or headers)
    if code is None:
        code, text = _foreign_status(headers)
    return CallResult(code, text, body, tuple(headers))


def _status(headers: Headers) -> tuple[int | None, str]:
    """The gRPC status and its text, or (None, "")."""
    code, text = None, ""
    for name, value in headers:
        if name == b"grpc-status":
            code = int(value) if value.isdigit() else int(Code.UNKNOWN)
        elif name == b"grpc-message":
            text = _ESCAPED.sub(lambda escaped: bytes.fromhex(escaped[1].decode()), value).decode("utf-8", "replace")
    return code, text


def _foreign_status(headers: Headers) -> tuple[int, str]:
    """The status for a response without a gRPC status."""
    status = dict(headers).get(b":status", b"")
    if status == b"200":
        return Code.UNKNOWN, "the server ended the call without a status"
    return CODE_OF_HTTP_STATUS.get(status, Code.UNKNOWN), f"HTTP status {status.decode('ascii', 'replace')}"


def refused_result(headers: Headers, error: RequestError) -> CallResult:
    """The result for data that the client rejects. A proxy's error page is no message, so its HTTP status counts."""
    if not dict(headers).get(b"content-type", b"").startswith(b"application/grpc"):
        code, text = _foreign_status(headers)
    elif isinstance(error, MessageTooLargeError):
        code, text = error.code, f"{error}{LIMIT_ADVICE}"
    else:
        code, text = error.code, f"the response is not valid: {error}"
    return CallResult(code, text, b"", tuple(headers))
