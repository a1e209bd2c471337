"""Request bodies: a single message, or a stream of JSON values with one message each."""

import asyncio
import re
from collections import deque
from typing import Any, Final

from aiohttp.web import BaseRequest, RequestPayloadError

from raftkv._net.wire import too_large

BODY_SECONDS: Final = 30.0
"""How long a client may take to send a body."""

_STRUCTURE: Final = re.compile(rb'["\\{}\[\]]')
_SPACE: Final = b" \t\r\n"
_OPENING, _CLOSING = b"{[", b"}]"


class RequestAbortedError(ConnectionError):
    """The client disconnected or sent its request too slowly. No response is possible."""


async def send_continue(request: BaseRequest) -> None:
    """Sends 100 Continue if the client waits for it (RFC 9110, 10.1.1)."""
    if request.headers.get("Expect", "").lower() == "100-continue":
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0


async def whole_body(request: BaseRequest, limit: int) -> bytes:
    """Returns the body of at most `limit` bytes.

    Raises:
        MessageTooLargeError: the body is longer.
        RequestAbortedError: the client disconnected or was too slow.
    """
    announced = request.content_length or 0
    if announced > limit:
        raise too_large(announced, limit)
    await send_continue(request)
    chunks: list[bytes] = []
    size = 0
    try:
        async with asyncio.timeout(BODY_SECONDS):
            async for chunk in request.content.iter_any():
                size += len(chunk)
                if size > limit:
                    raise too_large(size, limit)
                chunks.append(chunk)
    except TimeoutError, RequestPayloadError:
        raise RequestAbortedError from None
    return b"".join(chunks)


class JsonStream:
    """The JSON values of a body, each as soon as it is complete."""

    def __init__(self, request: BaseRequest, limit: int) -> None:
        """`limit`: the size of one value in bytes."""
        self._content = request.content
        self._limit = limit
        self._splitter = JsonSplitter()
        self._complete: deque[bytes] = deque()

    async def take(self) -> bytes | None:
        """Returns the next value as text, or None after the last.

        Raises:
            MessageTooLargeError: the value is too long.
            RequestAbortedError: the client disconnected.
        """
        while not self._complete:
            try:
                chunk = await self._content.readany()
            except RequestPayloadError:
                raise RequestAbortedError from None
            if not chunk:
                return self._splitter.rest() or None
            self._complete.extend(self._splitter.feed(chunk))
            if self._splitter.incomplete_bytes > self._limit:
                raise too_large(self._splitter.incomplete_bytes, self._limit)
        return self._complete.popleft()


class JsonSplitter:
    """Splits a byte stream after each JSON object or array, in linear time.

    It does not parse JSON, but counts brackets outside of strings. Anything else stays in front of the next value, and the parser
    rejects it.
    """

    def __init__(self) -> None:
        self._incomplete = bytearray()
        self._depth = 0
        self._in_string = False
        self._escaped = -1
        """The offset of the byte after a backslash."""

    @property
    def incomplete_bytes(self) -> int:
        """Bytes of the incomplete value."""
        return len(self._incomplete)

    def feed(self, chunk: bytes) -> list[bytes]:
        """Adds data. Returns the values that it completes."""
        texts: list[bytes] = []
        begin, data = 0, self._incomplete
        offset = len(data)
        data += chunk
        for found in _STRUCTURE.finditer(data, offset):
            if self._ends_value(found):
                texts.append(bytes(data[begin : found.end()]))
                begin = found.end()
        del data[:begin]
        self._escaped -= begin
        return texts

    def rest(self) -> bytes:
        """Returns what follows the last complete value, without whitespace."""
        rest = bytes(self._incomplete).strip(_SPACE)
        self._incomplete.clear()
        return rest

    def _ends_value(self, found: re.Match[bytes]) -> bool:
        byte: Any = found[0]
        if self._in_string:
            if found.start() == self._escaped:
                return False
            if byte == b"\\":
                self._escaped = found.end()
            elif byte == b'"':
                self._in_string = False
        elif byte == b'"':
            self._in_string = True
        elif byte in _OPENING:
            self._depth += 1
        elif byte in _CLOSING:
            self._depth = max(self._depth - 1, 0)
            return self._depth == 0
        return False
