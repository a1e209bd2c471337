"""The frames of a gRPC client, without I/O (RFC 9113). The connections of both clients use them.

A frame is its length in 3 bytes, a type, a flag byte, the stream in 4 bytes, and its payload (4.1).

Header compression would cost more CPU time than the rest of a call, so requests have plain literals, and the server is asked to use no
header table. Its responses then repeat the same few header blocks, and each is decoded only once.
"""

import struct
from functools import lru_cache
from typing import Final

from hpack import Decoder, HPACKError

from raftkv.client.transport.channel import Metadata
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.exchange import Headers

DATA, HEADERS, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 5, 6, 7, 8, 9
END_STREAM, ACK, END_HEADERS, PADDED, PRIORITIZED = 0x1, 0x1, 0x4, 0x8, 0x20
TABLE_SIZE, ENABLE_PUSH, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE = 1, 2, 3, 4
"""Settings (6.5.2)."""
REFUSED_STREAM, CANCEL = 7, 8
ERROR_NAMES: Final = (
    "NO_ERROR",
    "PROTOCOL_ERROR",
    "INTERNAL_ERROR",
    "FLOW_CONTROL_ERROR",
    "SETTINGS_TIMEOUT",
    "STREAM_CLOSED",
    "FRAME_SIZE_ERROR",
    "REFUSED_STREAM",
    "CANCEL",
    "COMPRESSION_ERROR",
    "CONNECT_ERROR",
    "ENHANCE_YOUR_CALM",
    "INADEQUATE_SECURITY",
    "HTTP_1_1_REQUIRED",
)
"""By code (7)."""

MAX_PAYLOAD_BYTES: Final = 16_384
"""The size that every peer accepts (4.2). The client neither sends nor allows more."""
MAX_BLOCK_BYTES: Final = 65_536
MAX_CACHED_BLOCKS: Final = 256
MAX_WINDOW: Final = 2**31 - 1
DEFAULT_WINDOW: Final = 65_535
LAST_STREAM: Final = 2**31 - 1
MAX_TIMEOUT_MS: Final = 99_999_999  # gRPC allows eight digits
PING_DATA: Final = b"raftkv??"

SETTING: Final = struct.Struct(">HI")
_HEADER: Final = struct.Struct(">IBI")
"""Length and type in one number, flags, stream."""
_FIXED_LENGTHS: Final = {RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}

Frame = tuple[int, int, int, bytes, Headers]
"""Type, flags, stream, payload, and the fields of HEADERS."""


class FramingError(Exception):
    """The server has violated HTTP/2, so the connection must be closed."""

    def __init__(self, violation: str) -> None:
        super().__init__(f"HTTP/2 protocol error: {violation}")


class FrameReader:
    """Splits what a server sends into frames of valid sizes. Returns HEADERS and their CONTINUATION as one, decoded."""

    __slots__ = ("_blocks", "_decoder", "_incomplete", "_rest")

    def __init__(self) -> None:
        self._rest = b""
        self._incomplete: tuple[int, int, bytes] | None = None  # flags, stream and block of HEADERS that are continued
        self._decoder = Decoder(MAX_BLOCK_BYTES)
        self._blocks: dict[bytes, Headers] = {}

    def feed(self, data: bytes) -> list[Frame]:
        """Returns the frames that `data` completes. Raises FramingError."""
        data = self._rest + data
        frames: list[Frame] = []
        at = 0
        while at + _HEADER.size <= len(data):
            length_and_kind, flags, stream = _HEADER.unpack_from(data, at)
            length, kind, stream = length_and_kind >> 8, length_and_kind & 0xFF, stream & LAST_STREAM
            if length > MAX_PAYLOAD_BYTES:
                raise FramingError(f"a frame of {length} bytes")
            end = at + _HEADER.size + length
            if end > len(data):
                break
            payload, at = data[end - length : end], end
            if self._incomplete is not None or kind in {HEADERS, CONTINUATION}:
                self._add_headers(frames, kind, flags, stream, payload)
            else:
                if kind != DATA:
                    _check_control_frame(kind, length)
                frames.append((kind, flags, stream, payload, []))
        self._rest = data[at:]
        return frames

    def _add_headers(self, frames: list[Frame], kind: int, flags: int, stream: int, payload: bytes) -> None:
        if self._incomplete is None and kind == HEADERS:
            first_flags, block = flags, unpadded(payload, flags)[5 if flags & PRIORITIZED else 0 :]
        elif self._incomplete is not None and kind == CONTINUATION and stream == self._incomplete[1]:
            first_flags, block = self._incomplete[0], self._incomplete[2] + payload
        else:
            raise FramingError("an interrupted header block")
        if len(block) > MAX_BLOCK_BYTES:
            raise FramingError(f"headers of more than {MAX_BLOCK_BYTES} bytes")
        if flags & END_HEADERS:
            self._incomplete = None
            frames.append((HEADERS, first_flags, stream, b"", self._blocks.get(block) or self._decode(block)))
        else:
            self._incomplete = first_flags, stream, block

    def _decode(self, block: bytes) -> Headers:
        """Caches a block only while the header table is empty, because a server may use the table all the same."""
        table = self._decoder.header_table
        was_empty = not table.dynamic_entries
        try:
            headers = [(bytes(name), bytes(value)) for name, value in self._decoder.decode(block, raw=True)]
        except HPACKError as error:
            raise FramingError(str(error)) from error
        if table.dynamic_entries:
            self._blocks.clear()
        elif was_empty and len(self._blocks) < MAX_CACHED_BLOCKS:
            self._blocks[block] = headers
        return headers


def _check_control_frame(kind: int, length: int) -> None:
    if kind == PUSH_PROMISE:
        raise FramingError("a PUSH_PROMISE")
    if (
        length != _FIXED_LENGTHS.get(kind, length)
        or (kind == SETTINGS and length % SETTING.size)
        or (kind == GOAWAY and length < 8)
    ):
        raise FramingError(f"a frame of type {kind} with {length} bytes")


def unpadded(payload: bytes, flags: int) -> bytes:
    """Returns the content of DATA or HEADERS. Raises FramingError."""
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise FramingError("more padding than payload")
    return payload[1 : len(payload) - payload[0]]


def error_name(code: int) -> str:
    """The name of the error code of RST_STREAM or GOAWAY."""
    return ERROR_NAMES[code] if code < len(ERROR_NAMES) else f"error {code}"


# --- sending


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encodes a frame."""
    return _HEADER.pack(len(payload) << 8 | kind, flags, stream) + payload


def window_update(stream: int, size: int) -> bytes:
    """Lets the server send `size` more bytes on a stream, or on the connection (stream 0)."""
    return frame(WINDOW_UPDATE, 0, stream, size.to_bytes(4))


def preface(*, stream_window: int, connection_window: int) -> bytes:
    """The first bytes of a connection (3.4)."""
    settings = SETTING.pack(TABLE_SIZE, 0) + SETTING.pack(ENABLE_PUSH, 0) + SETTING.pack(INITIAL_WINDOW_SIZE, stream_window)
    magic = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    return magic + frame(SETTINGS, 0, 0, settings) + window_update(0, connection_window - DEFAULT_WINDOW)


def request_headers(stream: int, endpoint: ServerAddress, path: str, metadata: Metadata, timeout: float | None) -> bytes:
    """The frames that open a call."""
    block = _method_headers(path, endpoint.authority, tls=endpoint.tls)
    if timeout is not None:
        block += _literal(b"grpc-timeout", b"%dm" % min(max(1, round(timeout * 1000)), MAX_TIMEOUT_MS))
    for name, value in metadata:
        block += _literal(name, value)
    kind, frames = HEADERS, b""
    while len(block) > MAX_PAYLOAD_BYTES:
        frames += frame(kind, 0, stream, block[:MAX_PAYLOAD_BYTES])
        kind, block = CONTINUATION, block[MAX_PAYLOAD_BYTES:]
    return frames + frame(kind, END_HEADERS, stream, block)


@lru_cache(maxsize=1024)
def _method_headers(path: str, authority: str, *, tls: bool) -> bytes:
    """The headers that all calls of a method share. The first bytes are indexes into the static table (RFC 7541, Appendix A)."""
    scheme = b"\x87" if tls else b"\x86"
    fields = {b"te": b"trailers", b"content-type": b"application/grpc", b"user-agent": b"raftkv-python"}
    pseudo = b"\x83" + scheme + b"\x04" + _text(path) + b"\x01" + _text(authority)
    return pseudo + b"".join(_literal(name, value) for name, value in fields.items())


def _literal(name: bytes, value: bytes) -> bytes:
    """A header field that is never indexed (RFC 7541, 6.2.3)."""
    return b"\x10" + _text(name) + _text(value)


def _text(text: bytes | str) -> bytes:
    """A string without Huffman coding, after its length (RFC 7541, 5.1 and 5.2)."""
    if isinstance(text, str):  # in the metadata of `Client.call`
        text = text.encode()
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
