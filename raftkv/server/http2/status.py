"""Header blocks of responses and errors (gRPC over HTTP/2, "Responses")."""

from functools import lru_cache
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

from raftkv.errors import Code
from raftkv.server.http2 import hpack
from raftkv.server.http2.hpack import Field

_PRINTABLE: Final = "".join(chr(octet) for octet in range(0x20, 0x7F) if octet != ord("%"))
_CONTINUATIONS: Final = frozenset({"%8", "%9", "%A", "%B"})
"""How the further octets of a character of UTF-8 begin."""
MAX_TEXT: Final = 4096
"""Bytes of an encoded grpc-message, where one character takes up to 12. The clients for C and Java limit metadata to 8 KiB."""


class StatusBlocks:
    """The encoded headers and trailers of a server's responses: constants, or cached after the first use."""

    __slots__ = ("_extra", "error", "headers", "ok")

    def __init__(self, extra: tuple[Field, ...]) -> None:
        self._extra = extra
        self.headers = hpack.encode((*_head(HTTPStatus.OK), *extra))
        """Headers before the first message."""
        self.ok = trailers(Code.OK, "")
        """Trailers of a successful call."""
        self.error = lru_cache(maxsize=256)(self._error)
        """(code, text) -> the only headers of a response without messages. Requests that are not gRPC get another HTTP status."""

    def _error(self, code: Code, text: str, http_status: int = HTTPStatus.OK, more: tuple[Field, ...] = ()) -> bytes:
        return hpack.encode((*_head(http_status), *self._extra, *more, *_status(code, text)))


def _head(http_status: int) -> tuple[Field, ...]:
    return ((":status", str(int(http_status))), ("content-type", "application/grpc"))


def _status(code: Code, text: str) -> tuple[Field, ...]:
    status = ("grpc-status", str(int(code)))
    return (status, ("grpc-message", encode_text(text))) if text else (status,)


def trailers(code: Code, text: str) -> bytes:
    """Returns the trailers of a response that has messages."""
    return hpack.encode(_status(code, text))


def encode_text(text: str) -> str:
    """Encodes a grpc-message: UTF-8, with percent-encoding for all but printable ASCII."""
    encoded = quote(text[:MAX_TEXT], safe=_PRINTABLE)
    if len(encoded) <= MAX_TEXT:
        return encoded
    end = MAX_TEXT
    while "%" in encoded[end - 2 : end] or encoded[end : end + 2] in _CONTINUATIONS:  # inside an octet, or a character
        end -= 1
    return encoded[:end]
