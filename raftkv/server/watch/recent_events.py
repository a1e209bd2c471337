"""The most recent events in memory, so that watchers that are only a little behind need no reads from disk."""

from collections import deque
from collections.abc import Generator, Iterator

from raftkv.server.state.mvcc import Event
from raftkv.server.threshold import Threshold

MAX_EVENTS: Threshold = 20_000
MAX_MEASURED_EVENTS: Threshold = 20_000
"""More are neither kept nor sent at once, whatever their size."""
MAX_BYTES: Threshold = 16 * 1024 * 1024
EVENT_BYTES = 200
"""The memory that an event needs in addition to its KeyValues."""
UNREAD_BYTES = 1 << 40
"""The size assumed for a previous KeyValue that only history has. It exceeds every limit, so such an event is neither kept here nor sent at
once to a watcher that needs it.
"""
SLICE_EVENTS: Threshold = 500


def events_bytes(events: list[Event], *, previous: bool = True) -> int:
    """Returns the memory that events need, with or without their previous KeyValues. Too many to keep are not measured."""
    if len(events) > MAX_MEASURED_EVENTS:
        return UNREAD_BYTES
    size = 0
    for event in events:
        size += EVENT_BYTES + len(event.encoded or event.key)
        if previous and event.previous is not None:
            size += len(event.previous) or UNREAD_BYTES
    return size


class RecentEvents:
    """The events of all revisions after `begin`, up to the last one that was added."""

    def __init__(self, begin: int) -> None:
        self.begin = begin
        self._batches: deque[tuple[list[Event], int]] = deque()
        """Events of whole revisions, and their size."""
        self._events = 0
        self._bytes = 0

    def restart(self, begin: int) -> None:
        """Drops everything. Events after this revision will be added."""
        self.begin = begin
        self._batches.clear()
        self._events = self._bytes = 0

    def add(self, events: list[Event], size: int) -> None:
        """Adds the events of the next revisions. `size`: their `events_bytes`."""
        self._batches.append((events, size))
        self._events += len(events)
        self._bytes += size
        while self._events > MAX_EVENTS or self._bytes > MAX_BYTES:
            oldest, size = self._batches.popleft()
            self._events -= len(oldest)
            self._bytes -= size
            self.begin = max(self.begin, oldest[-1].revision)

    def between(self, first: int, last: int, compact_revision: int) -> Generator[list[Event]]:
        """Returns the events of revisions `first` to `last`, in slices. All of them must be in memory; events that are added
        meanwhile are ignored.

        Previous KeyValues that are compacted are left out, as in history.
        """
        assert first > self.begin, "these events are no longer in memory"
        chosen: list[Event] = []
        for event in _within(self._since(first), first, last):
            known = event.revision > compact_revision
            chosen.append(event if known else event._replace(previous=None))
            if len(chosen) == SLICE_EVENTS:
                yield chosen
                chosen = []
        yield chosen

    def _since(self, first: int) -> list[list[Event]]:
        """Returns the batches from revision `first` on. Most watchers need only the last few."""
        found: list[list[Event]] = []
        for events, _ in reversed(self._batches):
            if events[-1].revision < first:
                break
            found.append(events)
        found.reverse()
        return found


def _within(batches: list[list[Event]], first: int, last: int) -> Iterator[Event]:
    for events in batches:
        for event in events:
            if event.revision > last:
                return
            if event.revision >= first:
                yield event
