"""HTTP/2 requests that are not gRPC: pages, JSON and metrics.

Browsers, curl, the kubelet and Prometheus choose HTTP/2 if the server offers it over TLS. The protocol that serves HTTP/1.1
connections serves these requests as well: to it, each stream is a connection with a single request.

    HEADERS, DATA --HTTP/1.1 request---> protocol.data_received
    HEADERS, DATA <--HTTP/1.1 response-- transport.write (this module is the transport)
"""

import asyncio
from collections.abc import Iterable
from http import HTTPMethod, HTTPStatus
from typing import Any, Final, cast

from raftkv.server.http2 import hpack
from raftkv.server.http2.calls import MAX_UNREAD_RESPONSE_BYTES, CallTransport
from raftkv.server.http2.frames import ErrorCode
from raftkv.server.http2.hpack import Field
from raftkv.server.http2.request_headers import CONNECTION_SPECIFIC, RequestHead
from raftkv.server.http2.stream import Stream

REQUEST_GROWTH: Final = 2
"""The HTTP/1.1 protocol keeps a JSON request of up to this many times the size of a gRPC message."""
LINE_END: Final = b"\r\n"
HEAD_END: Final = b"\r\n\r\n"
BODILESS: Final = {HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED}


class Http1Bridge(asyncio.Transport):
    """One stream: receives its frames, and is the transport of the HTTP/1.1 protocol that responds to it."""

    deadline: float | None = None

    def __init__(
        self, transport: CallTransport, stream: Stream, protocol: asyncio.Protocol, connection: asyncio.Transport
    ) -> None:
        """`connection` has the addresses and the certificate of the client."""
        super().__init__()
        self._transport = transport
        self.client = transport.client
        self._stream = stream
        self._protocol = protocol
        self._connection = connection
        self._chunked_request = False
        self._response = ResponseReader()
        self._held = 0
        """Bytes of the request that count as buffered."""
        self._reading = True
        self._unread = 0
        """Bytes that arrived while reading was paused."""
        self._writing = True
        self._closed = False

    def start(self, head: RequestHead, volatile: Iterable[Field]) -> None:
        """Sends the head of the request to the protocol."""
        self._chunked_request = not self._stream.remote_closed and head.content_length < 0
        self._response.bodiless = head.method == HTTPMethod.HEAD
        self._protocol.connection_made(self)
        self._protocol.data_received(request_head(head, volatile, chunked=self._chunked_request))

    # --- from the stream --------------------------------------------------------------------------------------------

    def data_received(self, payload: bytes, end_stream: bool) -> None:  # noqa: FBT001 (see Receiver)
        size = len(payload)
        if self._closed:
            self._transport.consumed(self._stream, size)
            return
        if size and not self._hold(size):
            self._transport.reset(self._stream, ErrorCode.ENHANCE_YOUR_CALM)
            self._disconnect()
            return
        if self._reading:
            self._transport.consumed(self._stream, size)
        else:
            self._unread += size
        if self._chunked_request:
            payload = b"%x\r\n%b\r\n" % (size, payload) if size else b""
            if end_stream:
                payload += b"0\r\n\r\n"
        if payload:
            self._protocol.data_received(payload)

    def stream_reset(self, code: ErrorCode | int) -> None:  # noqa: ARG002 (the handler is cancelled in any case)
        self._disconnect()

    def drained(self) -> None:
        if not self._writing:
            self._writing = True
            self._protocol.resume_writing()

    def expire(self) -> None:
        """No deadline is ever set: HTTP/1.1 requests have none."""

    def stop(self) -> None:
        self._transport.reset(self._stream, ErrorCode.CANCEL)
        self._disconnect()

    def _hold(self, size: int) -> bool:
        """Counts received bytes until the request ends; returns False above the limits."""
        transport = self._transport
        options = transport.options
        size = min(size, REQUEST_GROWTH * options.max_message_bytes - self._held)
        self._held += size
        transport.buffered += size
        transport.load.request_bytes += size
        return transport.buffered <= options.max_buffered_bytes and transport.load.request_bytes <= options.max_held_bytes

    def _disconnect(self) -> None:
        """Notifies the protocol that its connection has ended."""
        if not self._closed:
            self._closed = True
            self._transport.buffered -= self._held
            self._transport.load.request_bytes -= self._held
            self._protocol.connection_lost(None)

    # --- from the protocol: asyncio.Transport -----------------------------------------------------------------------

    def write(self, data: Any) -> None:
        """Sends the headers and the content that `data` completes."""
        if self._stream.receiver is not self:
            return
        for part in self._response.feed(data):
            if isinstance(part, bytes):
                self._transport.send_data(self._stream, part)
            else:
                self._transport.send_head(self._stream, hpack.encode(part))
        if self._response.ended:
            self._transport.send_trailers(self._stream, b"")
        elif self._writing and self._stream.queued > MAX_UNREAD_RESPONSE_BYTES:
            self._writing = False
            self._protocol.pause_writing()

    def close(self) -> None:
        """Ends the connection of the protocol. The queued rest of a complete response is still sent."""
        if self._stream.receiver is self and self._response.ends_with_connection:
            self._response.ended = True
            self._transport.send_trailers(self._stream, b"")
        if self._response.ended:
            asyncio.get_running_loop().call_soon(self._disconnect)
        else:
            self.abort()

    def abort(self) -> None:
        if self._stream.receiver is self:
            self._transport.reset(self._stream, ErrorCode.INTERNAL_ERROR)
        asyncio.get_running_loop().call_soon(self._disconnect)

    def is_closing(self) -> bool:
        return self._closed or self._stream.receiver is not self

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Returns the client's addresses and certificate, but not the socket, because all streams share it."""
        return default if name == "socket" else self._connection.get_extra_info(name, default)

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast("asyncio.Protocol", protocol)

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        unread, self._unread = self._unread, 0
        if unread and self._stream.receiver is self:
            self._transport.consumed(self._stream, unread)

    def is_reading(self) -> bool:
        return self._reading

    def get_write_buffer_size(self) -> int:
        return self._stream.queued


def request_head(head: RequestHead, volatile: Iterable[Field], *, chunked: bool) -> bytes:
    """Returns the head of an HTTP/1.1 request (RFC 9113, 8.3.1). The fields were checked: none has a line break."""
    lines = [f"{head.method} {head.path} HTTP/1.1", "connection: close"]
    if head.authority:
        lines.append(f"host: {head.authority}")
    lines += [f"{name}: {value}" for name, value in (*head.fields, *volatile) if not (name == "host" and head.authority)]
    if chunked:
        lines.append("transfer-encoding: chunked")
    return "\r\n".join((*lines, "", "")).encode("latin-1")


class ResponseReader:
    """Splits an HTTP/1.1 response into header fields and content while it arrives (RFC 9112, 6.3)."""

    def __init__(self) -> None:
        self.bodiless = False
        """The response has no content, whatever its headers announce."""
        self.ended = False
        self._incomplete = b""
        """The beginning of the head, or of the line before a chunk."""
        self._in_body = False
        self._chunked = False
        self._left: int | None = 0
        """Missing bytes of the content, or of a chunk and its line end. None: the content ends with the connection."""

    @property
    def ends_with_connection(self) -> bool:
        """Whether the end of the connection completes the response."""
        return self._in_body and self._left is None

    def feed(self, data: bytes) -> Iterable[bytes | list[Field]]:
        """Returns the headers and pieces of content that `data` completes."""
        data = self._incomplete + data
        self._incomplete = b""
        parts: list[bytes | list[Field]] = []
        while data and not self.ended:
            if not self._in_body:
                head, found, rest = data.partition(HEAD_END)
                if not found:
                    break
                data = rest
                parts.append(self._read_head(head))
            elif self._chunked and not self._left:
                line, found, rest = data.partition(LINE_END)
                if not found:
                    break
                data = rest
                size = int(line, 16)
                self.ended = not size
                self._left = size + len(LINE_END)
            else:
                data = self._read_content(data, parts)
        self._incomplete = b"" if self.ended else data
        return parts

    def _read_content(self, data: bytes, parts: list[bytes | list[Field]]) -> bytes:
        """Adds the next piece of content to `parts`. Returns the data behind it."""
        if self._left is None:
            parts.append(data)
            return b""
        piece = data[: self._left]
        if self._chunked:
            content = piece[: max(self._left - len(LINE_END), 0)]
        else:
            content = piece
            self.ended = len(piece) == self._left
        self._left -= len(piece)
        if content:
            parts.append(content)
        return data[len(piece) :]

    def _read_head(self, head: bytes) -> list[Field]:
        status_line, *lines = head.decode("latin-1").split("\r\n")
        status = int(status_line.split(" ", 2)[1])
        fields = [(name.lower(), value.strip(" ")) for name, _, value in (line.partition(":") for line in lines)]
        if status >= HTTPStatus.OK:
            self._in_body = True
            self._chunked = ("transfer-encoding", "chunked") in fields
            lengths = [int(value) for name, value in fields if name == "content-length"]
            if self._chunked:
                self._left = 0
            else:
                self._left = lengths[0] if lengths else None
            self.ended = self.bodiless or status in BODILESS or (self._left == 0 and not self._chunked)
        return [(":status", str(status)), *(field for field in fields if field[0] not in CONNECTION_SPECIFIC)]
