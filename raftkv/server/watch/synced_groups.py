"""The groups that get events as they are applied, and which of a turn's events each of them gets.

    ordinary turn   each event finds its filters in the index
    large turn      each matching filter finds its events among the sorted keys: a few are sent at once, and many are left to history

A delete of a million keys must not block the event loop. But a group that reads history can be overtaken by a compaction, so only
the groups that have many of those events fall behind.
"""

from bisect import bisect_left
from collections.abc import Sequence
from operator import itemgetter
from random import Random
from typing import NamedTuple

from raftkv.server.state.mvcc import Event
from raftkv.server.state.mvcc.layout import bounds
from raftkv.server.threshold import Threshold
from raftkv.server.watch.encoding import MAX_SEND_BYTES
from raftkv.server.watch.recent_events import events_bytes
from raftkv.server.watch.watch_filter import FilterIndex, WatchFilter
from raftkv.server.watch.watcher_group import Subscriber, WatcherGroup

MAX_LIVE_EVENTS: Threshold = 1000
"""Events of one turn that a group is sent at once."""
MAX_LIVE_MATCHES: Threshold = 50_000
"""Pairs of an event and a filter that are sent in one turn."""
FEW_EVENTS: Threshold = 8
"""So many are sent to any number of filters, because falling behind would cost as much."""


class SyncedGroups:
    """The synced watcher groups with the same filter: at most one for each stream."""

    __slots__ = ("events", "groups", "watch_filter")

    def __init__(self, watch_filter: WatchFilter) -> None:
        self.watch_filter = watch_filter
        self.groups: dict[Subscriber, WatcherGroup] = {}
        self.events: list[int] = []
        """The indexes of matching events among those of this turn."""


class _Span(NamedTuple):
    """The events of a filter, as a part of all events in the order of their keys."""

    synced: SyncedGroups
    low: int
    high: int


class SyncedIndex:
    """All synced groups of a node, by their filters."""

    def __init__(self, rng: Random) -> None:
        self.by_filter: dict[WatchFilter, SyncedGroups] = {}
        self._index: FilterIndex[SyncedGroups] = FilterIndex(rng)

    def groups_of(self, watch_filter: WatchFilter) -> dict[Subscriber, WatcherGroup]:
        """Returns the groups with this filter, to which the caller adds one."""
        synced = self.by_filter.get(watch_filter)
        if synced is None:
            synced = self.by_filter[watch_filter] = SyncedGroups(watch_filter)
            self._index.add(watch_filter, synced)
        return synced.groups

    def remove(self, group: WatcherGroup) -> None:
        """Removes a synced group."""
        synced = self.by_filter[group.watch_filter]
        removed = synced.groups.pop(group.subscriber)
        assert removed is group, "a stream has one synced group for each filter"
        if not synced.groups:
            del self.by_filter[group.watch_filter]
            self._index.remove(group.watch_filter, synced)

    def assign(self, events: list[Event], size: int) -> list[SyncedGroups]:
        """Returns the groups that the events of a turn concern, and sets their `events`. Those that get none have too many, and must
        read them from history. `size`: the bytes of the events.
        """
        if len(events) > MAX_LIVE_EVENTS or size > MAX_SEND_BYTES:
            return self._assign_by_filter(events)
        concerned: list[SyncedGroups] = []
        match, matches = self._index.match, 0
        for number, event in enumerate(events):
            for synced in match(event.key):
                matches += 1
                if synced.watch_filter.takes(event):
                    if not synced.events:
                        concerned.append(synced)
                    synced.events.append(number)
            if matches > MAX_LIVE_MATCHES:
                for synced in concerned:
                    synced.events = []
                return self._assign_by_filter(events)
        return concerned

    def _assign_by_filter(self, events: list[Event]) -> list[SyncedGroups]:
        unsorted: list[bytes] = list(map(itemgetter(0), events))
        keys = sorted(unsorted)
        numbers: Sequence[int] = range(len(keys)) if keys == unsorted else sorted(range(len(keys)), key=unsorted.__getitem__)
        spans: list[_Span] = []
        for synced in self._index.match_any(keys):
            first, end = bounds(synced.watch_filter.key, synced.watch_filter.range_end)
            low, high = bisect_left(keys, first), len(keys) if end is None else bisect_left(keys, end)
            spans.append(_Span(synced, low, high))
        share = min(MAX_LIVE_EVENTS, max(FEW_EVENTS, MAX_LIVE_MATCHES // max(1, len(spans))))
        concerned: list[SyncedGroups] = []
        for synced, low, high in spans:
            if high - low <= share:
                taken = [number for number in sorted(numbers[low:high]) if synced.watch_filter.takes(events[number])]
                if not taken:
                    continue
                size = events_bytes([events[number] for number in taken], previous=synced.watch_filter.previous)
                if size <= MAX_SEND_BYTES:
                    synced.events = taken
            concerned.append(synced)
        return concerned
