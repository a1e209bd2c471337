"""The filters of watches, and an index that finds them by key."""

from collections.abc import Sequence
from random import Random
from typing import NamedTuple

from raftkv.server.state.mvcc import Event
from raftkv.server.state.mvcc.layout import bounds
from raftkv.server.watch.interval_tree import IntervalTree


class WatchFilter(NamedTuple):
    """Keys and options. Watchers with equal filters get the same responses, except for the watch id."""

    key: bytes
    range_end: bytes
    """As in a RangeRequest: empty is the key alone, one zero byte is everything from the key on."""
    previous: bool = False
    """Include the previous KeyValues."""
    no_put: bool = False
    no_delete: bool = False
    fragment: bool = False
    """Large responses are sent in fragments."""

    def takes(self, event: Event) -> bool:
        """Returns whether an event of a matching key passes the filters."""
        return not (self.no_delete if event.encoded is None else self.no_put)


class FilterIndex[T]:
    """Finds the filters that match a key. The cost depends on their number, not on that of all filters."""

    __slots__ = ("_exact", "_ranges")

    def __init__(self, rng: Random) -> None:
        self._exact: dict[bytes, list[T]] = {}
        self._ranges: IntervalTree[T] = IntervalTree(rng)

    def add(self, watch_filter: WatchFilter, value: T) -> None:
        """Adds a value with its filter."""
        if watch_filter.range_end:
            first, end = bounds(watch_filter.key, watch_filter.range_end)
            self._ranges.add(first, end, value)
        else:
            self._exact.setdefault(watch_filter.key, []).append(value)

    def remove(self, watch_filter: WatchFilter, value: T) -> None:
        """Removes a value."""
        if watch_filter.range_end:
            first, end = bounds(watch_filter.key, watch_filter.range_end)
            self._ranges.remove(first, end, value)
            return
        values = self._exact[watch_filter.key]
        values.remove(value)
        if not values:
            del self._exact[watch_filter.key]

    def match(self, key: bytes) -> Sequence[T]:
        """Returns the values whose filters match the key. Do not change the result."""
        exact = self._exact.get(key)
        if not len(self._ranges):
            return exact or ()
        found = list(exact) if exact else []
        self._ranges.find(key, found)
        return found

    def match_any(self, keys: list[bytes]) -> list[T]:
        """Returns the values whose filters match one of the sorted keys, each once. Ranges in a gap between the keys are skipped together."""
        found: list[T] = []
        if self._exact:
            for key in sorted(self._exact.keys() & keys):
                found += self._exact[key]
        self._ranges.find_any(keys, found)
        return found
