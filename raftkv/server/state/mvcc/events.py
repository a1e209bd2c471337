"""Reads the changes since a revision in order, for watches that start in the past or have fallen behind."""

from collections.abc import Callable, Iterator

from raftkv.server.state.mvcc.layout import CREATE, DELETE, Event, decode_revision, version_prefix
from raftkv.server.state.mvcc.read_view import ReadView, get_at_revision, read_batches
from raftkv.server.storage.engine import Table
from raftkv.server.threshold import Threshold

LOOKUPS: Threshold = 60
"""Previous versions that are looked up in one slice of work. At 25 us each, a slice takes 1.5 ms."""
SLICE_EVENT_BYTES: Threshold = 128 * 1024
"""KeyValues that one slice reads. Far less than a response, because a scan that ends early has read its last slice in vain."""

EventSelector = Callable[[bytes, int], bool | None]
"""Whether the event of a key at a revision needs the previous KeyValue; None: the event is not needed at all."""


def read_events(read_view: ReadView, first: int, last: int, selector: EventSelector) -> Iterator[list[Event]]:
    """The events of revisions `first` to `last` in lists, each a slice of work. The caller releases the view."""
    low, high = first.to_bytes(8, "big"), (last + 1).to_bytes(8, "big")
    for batch in read_batches(read_view, Table.REVISIONS, low, high):
        reader = read_view.reader()
        events: list[Event] = []
        lookups = size = 0
        for row, change in batch:
            key, (main, _) = change[1:], decode_revision(row)
            previous = selector(key, main)
            if previous is None:
                continue
            encoded = None if change[:1] == DELETE else reader.get(Table.HISTORY, version_prefix(key) + row)
            before = None
            if previous and change[:1] != CREATE:
                before = _before(read_view, key, main)
                lookups += 1
            events.append(Event(key, main, encoded, before))
            size += len(encoded or key) + len(before or b"")
            if lookups == LOOKUPS or size >= SLICE_EVENT_BYTES:
                yield events
                events, lookups, size = [], 0, 0
        yield events


def _before(read_view: ReadView, key: bytes, revision: int) -> bytes | None:
    """The KeyValue one revision earlier; None if that revision is compacted, even if its row is not deleted yet."""
    if revision - 1 < read_view.compact_revision:
        return None
    return get_at_revision(read_view.reader(), version_prefix(key), revision - 1)
