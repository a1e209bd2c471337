"""Encodes WatchResponses by hand, from pieces that are encoded once for all watchers.

    response = head | [fragment] | event ... event | watch id
               ---------------- body --------------  -- tail --

Only the tail differs between watchers that get the same events, so the body is encoded once, and the tail when the watch is
created. Protobuf accepts fields in any order, and omits zero values.
"""

from collections.abc import Iterator, Sequence

from raftkv._net.wire import varint
from raftkv.pb.rpc import WatchResponse
from raftkv.server.encoding.events import FRAGMENT, WATCH_ID, event_field
from raftkv.server.state.mvcc import Event
from raftkv.server.threshold import Threshold

MAX_TAIL_BYTES = 11
MAX_RESPONSE_BYTES: Threshold = 1024 * 1024
"""The approximate size at which several revisions are split into responses. A single revision may be larger."""
MAX_SEND_BYTES: Threshold = 8 * 1024 * 1024
"""The limit for everything that the watchers of one stream are sent at once, unless a single revision is larger. The backlog is
checked before, so it may grow by as much.
"""


def event_piece(event: Event, *, previous: bool) -> bytes:
    """Encodes an event as a field of a response. Uses its encoded KeyValues as they are."""
    return event_field(event.key, event.revision, event.encoded, event.previous if previous else None)


def tail(watch_id: int) -> bytes:
    """Returns the part of a response that differs between watchers."""
    return WATCH_ID + varint(watch_id) if watch_id else b""


def batches(events: Sequence[tuple[int, bytes]]) -> Iterator[list[bytes]]:
    """Splits pieces with their revisions into lists of about MAX_RESPONSE_BYTES, but never a revision."""
    batch: list[bytes] = []
    size, last = 0, 0
    for revision, piece in events:
        if size >= MAX_RESPONSE_BYTES and revision != last:
            yield batch
            batch, size = [], 0
        batch.append(piece)
        size += len(piece)
        last = revision
    yield batch


def bodies(head: bytes, pieces: Sequence[bytes], fragment_bytes: int) -> Iterator[bytes]:
    """One body with all pieces; or several fragments if `fragment_bytes` is not 0 and the body would reach that size."""
    size = len(head) + MAX_TAIL_BYTES + sum(map(len, pieces))
    if not fragment_bytes or size < fragment_bytes or len(pieces) < 2:
        yield b"".join([head, *pieces])
        return
    overhead = len(head) + len(FRAGMENT) + MAX_TAIL_BYTES
    part: list[bytes] = []
    size = overhead
    for piece in pieces:
        if part and size + len(piece) >= fragment_bytes:
            yield b"".join((head, FRAGMENT, *part))
            part, size = [], overhead
        part.append(piece)
        size += len(piece)
    yield b"".join([head, *part])


def created(head: bytes, watch_id: int) -> bytes:
    """Returns the response to a created watch."""
    return head + WatchResponse(watch_id=watch_id, created=True).SerializeToString()


def rejected(head: bytes, reason: str) -> bytes:
    """Returns the response to a watch that was not created. It has no id."""
    return head + WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason=reason).SerializeToString()


def cancelled(head: bytes, watch_id: int, *, compact_revision: int = 0, reason: str = "") -> bytes:
    """Returns the response to a cancelled watch: requested by the client, because of a compaction, or for another reason."""
    response = WatchResponse(watch_id=watch_id, canceled=True, compact_revision=compact_revision, cancel_reason=reason)
    return head + response.SerializeToString()
