"""Wire formats that client and server share: gRPC's message framing and protobuf's varints.

A gRPC message in the data of an HTTP/2 stream is a flag byte (1: compressed), its length in four bytes, big-endian, and its
content (grpc/doc/PROTOCOL-HTTP2.md).
"""

import zlib
from typing import Final

from raftkv.errors import MalformedRequestError, MessageTooLargeError

PREFIX_BYTES: Final = 5
GZIP: Final = "gzip"
IDENTITY: Final = "identity"
ENCODINGS: Final = (IDENTITY, GZIP)

_GZIP_WINDOW_BITS: Final = 31
_CONTINUES: Final = 0x80
_TWO_BYTES_END: Final = 1 << 14
_THREE_BYTES_END: Final = 1 << 21
_FOUR_BYTES_END: Final = 1 << 28
_ONE_BYTE: Final = [bytes((value,)) for value in range(_CONTINUES)]


def varint(value: int) -> bytes:
    """Encodes an integer as a protobuf varint: seven bits in each byte, the lowest first; a negative one as its 64-bit two's
    complement. `to_bytes` takes a quarter of the loop's time when compiled.
    """
    if 0 <= value < _TWO_BYTES_END:  # nearly all lengths
        return _ONE_BYTE[value] if value < _CONTINUES else ((value & 0x7F) << 8 | 0x8000 | value >> 7).to_bytes(2, "big")
    if 0 <= value < _FOUR_BYTES_END:  # most revisions and indexes
        low = (value & 0x7F) << 16 | (value >> 7 & 0x7F) << 8 | 0x808000
        if value < _THREE_BYTES_END:
            return (low | value >> 14).to_bytes(3, "big")
        return (low << 8 | (value >> 14 & 0x7F) << 8 | 0x8000 | value >> 21).to_bytes(4, "big")
    if value < 0:
        value += 1 << 64
    encoded = bytearray()
    while value >= _CONTINUES:
        encoded.append(value & 0x7F | _CONTINUES)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Decodes the unsigned integer at `offset`. Returns it with the offset after it.

    Raises:
        IndexError: the data ends first, or the varint has more than ten bytes.
    """
    byte = data[offset]
    offset += 1
    if byte < _CONTINUES:
        return byte, offset
    value = byte & 0x7F
    for shift in range(7, 70, 7):
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < _CONTINUES:
            return value, offset
    raise IndexError("a varint of more than ten bytes")


def bytes_field(tag: bytes, data: bytes) -> bytes:
    """Encodes a protobuf field of type bytes, string or message, with its encoded tag."""
    return tag + varint(len(data)) + data


def frame_prefix(size: int) -> bytes:
    """Returns the prefix of an uncompressed message of `size` bytes."""
    return b"\0" + size.to_bytes(4, "big")


def frame_message(message: bytes) -> bytes:
    """Returns an uncompressed message with its prefix."""
    return b"\0" + len(message).to_bytes(4, "big") + message


class MessageReader:
    """Splits the data of one stream into messages of at most `max_bytes`."""

    __slots__ = ("_buffer", "_encoding", "_max_bytes")

    def __init__(self, max_bytes: int, encoding: str = IDENTITY) -> None:
        self._buffer = bytearray()
        self._max_bytes = max_bytes
        self._encoding = encoding

    @property
    def buffered(self) -> int:
        """The size of an incomplete message: at most one message's limit and one frame."""
        return len(self._buffer)

    def feed(self, data: bytes) -> list[bytes]:
        """Returns the messages that `data` completes. Raises MessageTooLargeError, MalformedRequestError."""
        buffer = self._buffer
        buffer += data
        messages = []
        start = 0
        while len(buffer) - start >= PREFIX_BYTES:
            size = int.from_bytes(buffer[start + 1 : start + PREFIX_BYTES], "big")
            if size > self._max_bytes:
                raise too_large(size, self._max_bytes)
            end = start + PREFIX_BYTES + size
            if end > len(buffer):
                break
            messages.append(self._message(buffer[start], bytes(buffer[start + PREFIX_BYTES : end])))
            start = end
        del buffer[:start]
        return messages

    def finish(self) -> None:
        """The stream has ended. Raises MalformedRequestError if a message is incomplete."""
        if self._buffer:
            raise MalformedRequestError("raftkv: the stream ended inside a message")

    def _message(self, flag: int, data: bytes) -> bytes:
        if not flag:
            return data
        if flag != 1:
            raise MalformedRequestError(f"raftkv: unexpected message flag {flag}")
        if self._encoding != GZIP:
            raise MalformedRequestError("grpc: compressed flag set with identity or empty encoding")
        return decompress(data, self._max_bytes)


def too_large(size: int, limit: int) -> MessageTooLargeError:
    """Returns the error with grpc-go's text."""
    return MessageTooLargeError(f"grpc: received message larger than max ({size} vs. {limit})")


def decompress(data: bytes, max_bytes: int) -> bytes:
    """Decompresses gzip data, up to the limit. Raises MessageTooLargeError, MalformedRequestError."""
    parts, size = [], 0
    while data:
        inflater = zlib.decompressobj(_GZIP_WINDOW_BITS)
        try:
            part = inflater.decompress(data, max_bytes - size + 1)
        except zlib.error:
            raise MalformedRequestError("grpc: failed to decompress the received message") from None
        size += len(part)
        if size > max_bytes:
            raise MessageTooLargeError(f"grpc: received message after decompression larger than max ({size} vs. {max_bytes})")
        if not inflater.eof:
            raise MalformedRequestError("grpc: failed to decompress the received message")
        parts.append(part)
        data = inflater.unused_data
    return b"".join(parts)
