"""The keys and values that a request returns, within a limit in bytes.

A transaction can read the same keys thousands of times, so its response has no relation to its own size or to that of the store. It is
measured before it is built:

    size <= keep           the data is added to the response message
    keep < size <= limit   the first pass only measures; a second pass encodes the data in pieces, which need its memory only once
    limit < size           `exceeded`: the remaining reads are skipped. Changes are made all the same, because they never depend on reads

The size counts the encoded KeyValues and nothing else, so it is always below that of the encoded response.
"""

from typing import NamedTuple

from google.protobuf.message import Message

from raftkv._net.wire import varint
from raftkv.server.threshold import Threshold

UNLIMITED = 1 << 60

MAX_UNMEASURED_BYTES: Threshold = 4 * 1024 * 1024
"""The data of a response that is built in one pass."""

MIN_KEY_VALUE_BYTES = 9
"""A KeyValue with a key of one byte, both revisions and the version."""


class Mark(NamedTuple):
    """The beginning of a nested message among the pieces."""

    place: int
    encoded_bytes: int


class ResponseData:
    """Receives the data of one response."""

    __slots__ = ("_encoded_bytes", "_keep", "limit", "pieces", "size")

    def __init__(self, limit: int = UNLIMITED, *, min_keep: int = 0, pieces: list[bytes] | None = None) -> None:
        """`min_keep`: data up to this size is always added to the message, and so is all data without a limit. `pieces`: encode
        into this list from the start. A limit of 0 is exceeded before the first read.
        """
        self.limit = limit
        keep = min_keep if min_keep > MAX_UNMEASURED_BYTES else MAX_UNMEASURED_BYTES  # noqa: FURB136 (`max` costs every entry a call)
        self._keep = keep if keep < limit < UNLIMITED else limit
        self.size = 0 if limit else 1
        self._encoded_bytes = 0
        self.pieces = pieces
        """If not None: these encoded fields, followed by the encoded message, are the response."""

    @property
    def exceeded(self) -> bool:
        """Whether the response is too large. It is incomplete then, and must not be sent."""
        return self.size > self.limit

    @property
    def only_measured(self) -> bool:
        """Whether the data is within the limit, but was not kept: call `restart`, and run the request again."""
        return self.pieces is None and self._keep < self.size <= self.limit

    def restart(self) -> None:
        """Prepares another pass of the request on the same state."""
        if self.only_measured or self.pieces is not None:
            self.pieces = []
        if not self.exceeded:
            self.size = 0

    def expect(self, count: int, size: int = 0) -> None:
        """At least `count` KeyValues and `size` bytes will follow. Sets `exceeded` now if they cannot fit, which saves reading them."""
        if self.size + max(count * MIN_KEY_VALUE_BYTES, size) > self.limit:
            self.size = self.limit + 1

    def add(self, message: Message, tag: bytes, values: list[bytes]) -> None:
        """Adds encoded values to the field of `message` that has this tag."""
        self.size += sum(map(len, values))
        if not values or (self.pieces is None and self.size > self._keep):
            return
        parts: list[bytes] = []
        for value in values:
            parts += (tag, varint(len(value)), value)
        piece = b"".join(parts)
        if self.pieces is None:
            message.MergeFromString(piece)
        else:
            self._append(piece)

    def admits(self, value: bytes) -> bool:
        """Counts one value if the caller may add it to the message itself, which is faster. Otherwise the caller must use `add`."""
        size = self.size + len(value)
        if size > self._keep or self.pieces is not None:
            return False
        self.size = size
        return True

    def open(self) -> Mark:
        """Begins a nested message. Only for pieces."""
        assert self.pieces is not None, "a message nests its fields itself"
        self.pieces.append(b"")
        return Mark(len(self.pieces) - 1, self._encoded_bytes)

    def close(self, mark: Mark, rest: Message, *tags: bytes) -> None:
        """Ends a nested message with the fields of `rest`. `tags`: the fields that contain it, from the innermost on."""
        assert self.pieces is not None, "a message nests its fields itself"
        self._append(rest.SerializeToString())
        head = b""
        for tag in tags:
            head = tag + varint(len(head) + self._encoded_bytes - mark.encoded_bytes) + head
        self.pieces[mark.place] = head
        self._encoded_bytes += len(head)

    def _append(self, piece: bytes) -> None:
        assert self.pieces is not None
        self.pieces.append(piece)
        self._encoded_bytes += len(piece)
