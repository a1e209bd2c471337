"""A connection for blocking clients, without an event loop: the calling thread writes to the socket and reads from it.

    call --usual case--> DirectConnection.unary --> response
      `--first call, failure, large request--> the CallDispatcher on the client's event loop, with its retries

This is faster: a call through the event loop costs two thread switches and, in `h2`, about a hundred Python function calls for its
headers. A connection with one call at a time needs no multiplexing, hardly any flow control, and no header compression. It also
sets the server's header table size to 0, so responses repeat the same few header blocks, and each is decoded only once.

Failures are not retried here. The caller passes them to the dispatcher, which knows from `sent` what may be retried.
"""

import os
import socket
import ssl
import struct
from collections.abc import Callable
from typing import Final

from hpack import Decoder, HPACKError

from raftkv.client import forked
from raftkv.client.transport.channel import CallResult, Metadata, UnaryCall
from raftkv.client.transport.dispatcher import MAX_REQUEST_BYTES
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.exchange import Headers, rejection_text, unary_result
from raftkv.client.transport.http2 import DialOptions
from raftkv.client.transport.retry import CLIENT_ID_BYTES
from raftkv.errors import ConnectionBrokenError, RequestError
from raftkv.wire import MessageReader, frame_message

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
END_STREAM, ACK, END_HEADERS, PADDED, PRIORITIZED = 0x1, 0x1, 0x4, 0x8, 0x20
TABLE_SIZE, ENABLE_PUSH, INITIAL_WINDOW_SIZE = 1, 2, 4
"""Settings (RFC 9113, 6.5.2)."""
REFUSED_STREAM: Final = 7
FRAME_HEADER: Final = struct.Struct(">HBBBI")
"""The length in three bytes (two fields here), type, flags and stream."""
MAX_WINDOW: Final = 2**31 - 1
DEFAULT_WINDOW: Final = 65_535
LAST_STREAM: Final = 2**31 - 3
CREDIT_BYTES: Final = 64 * 1024 * 1024
"""After this number of received bytes, a WINDOW_UPDATE returns them to the connection's flow-control window."""
READ_BYTES: Final = 64 * 1024
MAX_BLOCKS: Final = 256
"""The maximum number of cached header blocks."""


class DirectConnection:
    """A connection for one call at a time, used by one thread at a time."""

    def __init__(self, endpoint: ServerAddress, options: DialOptions) -> None:
        """Connects. Raises OSError; the dispatcher's own attempt then reports a better reason."""
        self.endpoint = endpoint
        self.generation = forked.generation()
        self._limits = options.connection
        self.identity: Metadata = ()
        """The authentication metadata of calls."""
        self._client_id = os.urandom(CLIENT_ID_BYTES).hex()
        self._writes = 0
        self._next_stream = 1
        self._room = DEFAULT_WINDOW
        """The connection's remaining flow-control window."""
        self._received = 0
        self._buffer = bytearray()
        self._requests: dict[str, bytes] = {}
        self._blocks: dict[bytes, Headers] = {}
        self._usable = True
        self._socket = _connect(endpoint, options)
        forked.register_blocking(self._socket)
        settings = struct.pack(">HIHIHI", TABLE_SIZE, 0, ENABLE_PUSH, 0, INITIAL_WINDOW_SIZE, MAX_WINDOW)
        window = struct.pack(">I", MAX_WINDOW - DEFAULT_WINDOW)
        self._socket.sendall(PREFACE + _frame(SETTINGS, 0, 0, settings) + _frame(WINDOW_UPDATE, 0, 0, window))

    def close(self) -> None:
        """Closes the socket; in a forked child, only the child's copy."""
        self._usable = False
        self._socket.close()

    def next_request_id(self) -> bytes:
        """Returns the request id of the next write. Writes on one connection are sequential, so it has a client id and sequence
        of its own.
        """
        self._writes += 1
        return f"{self._client_id}-{self._writes}".encode()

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
            while data := self._socket.recv(READ_BYTES):
                self._buffer += data
                while (frame := self._next_frame()) is not None:
                    self._on_connection_frame(*frame)
        except (BlockingIOError, ssl.SSLWantReadError):
            return self._usable
        except OSError:
            pass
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
        except ConnectionBrokenError:
            self.close()
            raise
        except TimeoutError:
            self.close()
            raise
        except (OSError, HPACKError) as error:
            self.close()
            raise self._broken(str(error), sent=call.sent) from error
        except BaseException:  # Ctrl-C: the late response must not be read as that of the next call
            self.close()
            raise

    # --- sending

    def _send(self, stream: int, call: UnaryCall) -> None:
        headers = self._requests.get(call.path)
        if headers is None:
            headers = self._requests[call.path] = _request_headers(call.path, self.endpoint)
        if call.timeout is not None:
            headers += _literal(b"grpc-timeout", b"%dm" % min(max(1, round(call.timeout * 1000)), 99_999_999))
        for name, value in call.metadata:
            headers += _literal(name, value)
        message = frame_message(call.body)
        self._room -= len(message)
        self._socket.settimeout(self._limits.keepalive_timeout)
        self._socket.sendall(
            _frame(HEADERS, END_HEADERS, stream, headers) + _frame(DATA, END_STREAM, stream, message) + self._credit()
        )
        call.sent = True

    def _credit(self) -> bytes:
        """Returns received bytes to the connection's window."""
        if self._received < CREDIT_BYTES:
            return b""
        received, self._received = self._received, 0
        return _frame(WINDOW_UPDATE, 0, 0, received.to_bytes(4))

    # --- receiving

    def _receive_response(self, stream: int, now: Callable[[], float], deadline: float) -> CallResult:
        """Reads frames up to the end of the stream."""
        headers: Headers = []
        trailers: Headers = []
        reader, messages = MessageReader(self._limits.max_message_bytes), []
        while True:
            kind, flags, number, payload = self._await_frame(now, deadline)
            if number != stream:
                self._on_connection_frame(kind, flags, number, payload)
                if kind == GOAWAY and int.from_bytes(payload[:4]) < stream:
                    raise self._broken("the server is going away", sent=False)
                continue
            if kind == DATA:
                self._received += len(payload)
                try:
                    messages += reader.feed(_unpadded(payload, flags))
                except RequestError as error:
                    self.close()
                    return CallResult(error.code, rejection_text(error), b"", tuple(headers))
            elif kind == HEADERS:
                trailers = self._decode(self._whole_block(payload, flags, now, deadline))
                headers = headers or trailers
            elif kind == RST_STREAM:
                code = int.from_bytes(payload)
                raise self._broken(f"the server reset the call (error {code})", sent=code != REFUSED_STREAM)
            if flags & END_STREAM and kind in {DATA, HEADERS}:
                return unary_result(headers, trailers, messages, whole=not reader.buffered)

    def _await_frame(self, now: Callable[[], float], deadline: float) -> tuple[int, int, int, bytes]:
        """Returns the next frame. Pings a silent server, as `control_frames.Http2Ping` does."""
        pinged = False
        while (frame := self._next_frame()) is None:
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
                self._socket.sendall(_frame(PING, 0, 0, b"raftkv??"))
                pinged = True
                continue
            if not data:
                raise self._broken("the server closed the connection", sent=True)
            pinged = False
            self._buffer += data
        return frame

    def _next_frame(self) -> tuple[int, int, int, bytes] | None:
        buffer = self._buffer
        if len(buffer) < 9:
            return None
        high, low, kind, flags, stream = FRAME_HEADER.unpack_from(buffer)
        end = 9 + (high << 8 | low)
        if len(buffer) < end:
            return None
        payload = bytes(buffer[9:end])
        del buffer[:end]
        return kind, flags, stream & MAX_WINDOW, payload

    def _on_connection_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Handles a frame of the connection, or of an earlier call."""
        if kind == PING and not flags & ACK:
            self._socket.sendall(_frame(PING, ACK, 0, payload))
        elif kind == SETTINGS and not flags & ACK:
            self._socket.sendall(_frame(SETTINGS, ACK, 0, b""))
        elif kind == WINDOW_UPDATE and not stream:
            self._room += int.from_bytes(payload)
        elif kind == GOAWAY:
            self._usable = False  # the server still responds to calls up to its last stream

    def _whole_block(self, payload: bytes, flags: int, now: Callable[[], float], deadline: float) -> bytes:
        block = _unpadded(payload, flags)
        if flags & PRIORITIZED:
            block = block[5:]
        while not flags & END_HEADERS:
            _, flags, _, more = self._await_frame(now, deadline)
            block += more
        return block

    def _decode(self, block: bytes) -> Headers:
        """Decodes a header block. Each block stands alone, because the server's header table is empty."""
        known = self._blocks.get(block)
        if known is None:
            known = [(bytes(name), bytes(value)) for name, value in Decoder().decode(block, raw=True)]
            if len(self._blocks) < MAX_BLOCKS:
                self._blocks[block] = known
        return known

    def _broken(self, reason: str, *, sent: bool) -> ConnectionBrokenError:
        return ConnectionBrokenError(str(self.endpoint), reason, sent=sent)


def _connect(endpoint: ServerAddress, options: DialOptions) -> socket.socket:
    connected = socket.create_connection((endpoint.host, endpoint.port), options.timeout)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    tls = options.context(endpoint)
    if tls is None:
        return connected
    try:
        return tls.wrap_socket(connected, server_hostname=options.server_name or endpoint.host)
    except BaseException:
        connected.close()
        raise


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return FRAME_HEADER.pack(len(payload) >> 8, len(payload) & 0xFF, kind, flags, stream) + payload


def _unpadded(payload: bytes, flags: int) -> bytes:
    return payload[1 : len(payload) - payload[0]] if flags & PADDED else payload


def _request_headers(path: str, endpoint: ServerAddress) -> bytes:
    """The headers that all calls of a method share. The first bytes are indexes into the static table (RFC 7541, Appendix A)."""
    scheme = b"\x87" if endpoint.tls else b"\x86"
    fields = {
        b"te": b"trailers",
        b"content-type": b"application/grpc",
        b"user-agent": b"raftkv-python",
    }
    pseudo = b"\x83" + scheme + b"\x04" + _text(path.encode()) + b"\x01" + _text(str(endpoint).encode())
    return pseudo + b"".join(_literal(name, value) for name, value in fields.items())


def _literal(name: bytes, value: bytes) -> bytes:
    """A header field that is never indexed (RFC 7541, 6.2.3)."""
    return b"\x10" + _text(name) + _text(value)


def _text(text: bytes) -> bytes:
    """A string without Huffman coding, after its length (RFC 7541, 5.1 and 5.2)."""
    length = len(text)
    if length < 127:
        return bytes((length,)) + text
    length -= 127
    prefix = bytearray((127,))
    while length > 127:
        prefix.append(length & 127 | 128)
        length >>= 7
    prefix.append(length)
    return bytes(prefix) + text
