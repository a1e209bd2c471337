"""A connection for blocking clients, without an event loop: the calling thread writes to the socket and reads from it.

    call --usual case--> DirectConnection.unary --> response
      `--first call, failure, large request--> the CallDispatcher on the client's event loop, with its retries

This is faster: a call through the event loop costs two thread switches, and a connection with one call at a time needs no
multiplexing and hardly any flow control.

Failures are not retried here. The caller passes them to the dispatcher, which knows from `sent` what may be retried.
"""

import os
import socket
import ssl
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from raftkv._net.tcp_keepalive import enable_keepalive
from raftkv._net.wire import MessageReader, frame_message
from raftkv.client import forked
from raftkv.client.transport.channel import CallResult, Metadata, UnaryCall
from raftkv.client.transport.dispatcher import MAX_REQUEST_BYTES
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.exchange import Headers, refused_result, unary_result
from raftkv.client.transport.framing import (
    ACK,
    DATA,
    DEFAULT_WINDOW,
    END_STREAM,
    GOAWAY,
    HEADERS,
    LAST_STREAM,
    MAX_WINDOW,
    PING,
    PING_DATA,
    REFUSED_STREAM,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    Frame,
    FrameReader,
    FramingError,
    error_name,
    frame,
    preface,
    request_headers,
    unpadded,
    window_update,
)
from raftkv.client.transport.http2 import DialOptions
from raftkv.client.transport.retry import CLIENT_ID_BYTES
from raftkv.errors import ConnectionBrokenError, RequestError

CREDIT_BYTES: Final = 64 * 1024 * 1024
"""After this number of received bytes, a WINDOW_UPDATE returns them to the connection's flow-control window."""
READ_BYTES: Final = 64 * 1024


class DirectConnection:
    """A connection for one call at a time, used by one thread at a time."""

    def __init__(self, endpoint: ServerAddress, peer: tuple[int, Any], options: DialOptions) -> None:
        """Connects to a socket address, without DNS. Raises OSError; the dispatcher's own attempt then reports a better reason."""
        self.endpoint = endpoint
        self.generation = forked.generation()
        self._limits = options.connection
        self.identity: Metadata = ()
        """The authentication metadata of calls."""
        self._client_id = os.urandom(CLIENT_ID_BYTES).hex()
        self.writes = 0
        self._next_stream = 1
        self._room = DEFAULT_WINDOW
        """The connection's remaining flow-control window."""
        self._received = 0
        self._reader = FrameReader()
        self._frames: deque[Frame] = deque()
        self._usable = True
        self._socket = _connect(endpoint, peer, options)
        forked.register_blocking(self._socket)
        self._socket.sendall(preface(stream_window=MAX_WINDOW, connection_window=MAX_WINDOW))

    def close(self) -> None:
        """Closes the socket; in a forked child, only the child's copy."""
        self._usable = False
        self._socket.close()

    def next_request_id(self) -> bytes:
        """Returns the request id of the next write. Writes on one connection are sequential, so it has a client id and sequence
        of its own.
        """
        self.writes += 1
        return f"{self._client_id}-{self.writes}".encode()

    def __del__(self) -> None:
        """Closes the socket of a client that was not closed, to avoid a ResourceWarning."""
        if hasattr(self, "_socket"):
            self._socket.close()

    def is_usable(self) -> bool:
        """Whether it accepts the next call. Reads the frames that have arrived since the last one, such as GOAWAY."""
        if not self._usable or self._next_stream > LAST_STREAM or self._room < MAX_REQUEST_BYTES:
            return False
        self._socket.settimeout(0)
        try:
            while True:
                while self._frames:
                    self._on_connection_frame(*self._frames.popleft()[:4])
                if not (data := self._socket.recv(READ_BYTES)):
                    return False
                self._frames += self._reader.feed(data)
        except BlockingIOError, ssl.SSLWantReadError:
            return self._usable
        except OSError, FramingError:
            return False

    def unary(self, call: UnaryCall, now: Callable[[], float], deadline: float) -> CallResult:
        """Makes the call. The request must not exceed MAX_REQUEST_BYTES.

        Raises:
            ConnectionBrokenError: There is no response; `sent` is true if the server may have received the request.
            TimeoutError: The deadline has passed.
        """
        call.connected = True
        stream, self._next_stream = self._next_stream, self._next_stream + 2
        try:
            self._send(stream, call)
            return self._receive_response(stream, now, deadline)
        except ConnectionBrokenError, TimeoutError:
            self.close()
            raise
        except (OSError, FramingError) as error:
            self.close()
            raise self._broken(str(error), sent=call.sent) from error
        except BaseException:  # Ctrl-C: the late response must not be read as that of the next call
            self.close()
            raise

    # --- sending

    def _send(self, stream: int, call: UnaryCall) -> None:
        headers = request_headers(stream, self.endpoint, call.path, call.metadata, call.timeout)
        message = frame_message(call.body)
        self._room -= len(message)
        self._socket.settimeout(self._limits.keepalive_timeout)
        self._socket.sendall(headers + frame(DATA, END_STREAM, stream, message) + self._credit())
        call.sent = True

    def _credit(self) -> bytes:
        """Returns received bytes to the connection's window."""
        if self._received < CREDIT_BYTES:
            return b""
        received, self._received = self._received, 0
        return window_update(0, received)

    # --- receiving

    def _receive_response(self, stream: int, now: Callable[[], float], deadline: float) -> CallResult:
        """Reads frames up to the end of the stream."""
        headers: Headers = []
        trailers: Headers = []
        reader, messages = MessageReader(self._limits.max_message_bytes), []
        while True:
            kind, flags, number, payload, fields = self._await_frame(now, deadline)
            if number != stream:
                self._on_connection_frame(kind, flags, number, payload)
                if kind == GOAWAY and int.from_bytes(payload[:4]) < stream:
                    raise self._broken("the server is going away", sent=False)
                continue
            if kind == DATA:
                self._received += len(payload)
                try:
                    messages += reader.feed(unpadded(payload, flags))
                except RequestError as error:
                    self.close()
                    return refused_result(headers, error)
            elif kind == HEADERS:
                trailers = fields
                headers = headers or trailers
            elif kind == RST_STREAM:
                code = int.from_bytes(payload)
                raise self._broken(f"the server reset the call ({error_name(code)})", sent=code != REFUSED_STREAM)
            if flags & END_STREAM and kind in {DATA, HEADERS}:
                return unary_result(headers, trailers, messages, whole=not reader.buffered)

    def _await_frame(self, now: Callable[[], float], deadline: float) -> Frame:
        """Returns the next frame. Pings a silent server, as `ping.Http2Ping` does."""
        pinged = False
        while not self._frames:
            left = deadline - now()
            if left <= 0:
                raise TimeoutError
            timeout = self._limits.keepalive_timeout if pinged else self._limits.keepalive_after
            self._socket.settimeout(min(left, timeout))
            try:
                data = self._socket.recv(READ_BYTES)
            except TimeoutError:
                if left <= timeout:
                    raise
                if pinged:
                    raise self._broken(f"no response to a ping within {timeout:g} s", sent=True) from None
                self._socket.sendall(frame(PING, 0, 0, PING_DATA))
                pinged = True
                continue
            if not data:
                raise self._broken("the server closed the connection", sent=True)
            pinged = False
            self._frames += self._reader.feed(data)
        return self._frames.popleft()

    def _on_connection_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Handles a frame of the connection, or of an earlier call."""
        if kind == PING and not flags & ACK:
            self._socket.sendall(frame(PING, ACK, 0, payload))
        elif kind == SETTINGS and not flags & ACK:
            self._socket.sendall(frame(SETTINGS, ACK, 0))
        elif kind == WINDOW_UPDATE and not stream:
            self._room += int.from_bytes(payload)
        elif kind == GOAWAY:
            self._usable = False  # the server still responds to calls up to its last stream

    def _broken(self, reason: str, *, sent: bool) -> ConnectionBrokenError:
        return ConnectionBrokenError(str(self.endpoint), reason, sent=sent)


def _connect(endpoint: ServerAddress, peer: tuple[int, Any], options: DialOptions) -> socket.socket:
    family, address = peer
    connected = socket.socket(family, socket.SOCK_STREAM)
    try:
        connected.settimeout(options.timeout)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        enable_keepalive(connected)
        connected.connect(address)
        tls = options.context(endpoint)
        return connected if tls is None else tls.wrap_socket(connected, server_hostname=options.server_name or endpoint.host)
    except BaseException:
        connected.close()
        raise
