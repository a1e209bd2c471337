"""Indexes ranges by create revision, for ranges that are read in this order again and again.

Locks, elections and queues read the oldest key under a prefix, or the newest one that is older than their own, whenever a
waiter comes or goes. Sorting all waiters each time would take O(n log n) for each of them; the index finds either key in O(log
n).

    CreateRevisionIndexes   the ranges that were read last; small ranges are sorted instead
      CreateRevisionIndex   (create_revision, key), sorted: a new key is always the last

It is a cache and no part of the state: a scan gives the same results.
"""

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Container

from raftkv.server.threshold import Threshold

MAX_RANGES: Threshold = 16
"""Indexed ranges at a time. Each is checked whenever a key is created or deleted."""
MIN_KEYS = 2
"""A lock without contention needs no index. From two waiters on, reading and sorting them costs more than the index."""
MAX_LOADED: Threshold = 4096
"""Keys that are read at once to build an index: about 5 ms."""
MAX_KEYS: Threshold = 25_000
"""Keys of one index, about 200 bytes each. A larger index is dropped."""

Range = tuple[bytes, bytes | None]


class CreateRevisionIndex:
    """The live keys of one range.

    Invariant: `_order` is sorted and has (created[key], key) for each key of `created`.
    """

    __slots__ = ("_order", "created", "end", "first")

    def __init__(self, first: bytes, end: bytes | None) -> None:
        self.first = first
        self.end = end
        self.created: dict[bytes, int] = {}
        """The create revision of each key."""
        self._order: list[tuple[int, bytes]] = []

    def covers(self, key: bytes) -> bool:
        """Whether the key is in the range."""
        return key >= self.first and (self.end is None or key < self.end)

    def update(self, key: bytes, create_revision: int) -> None:
        """Sets the create revision of a key; 0 removes the key."""
        before = self.created.get(key, 0)
        if before == create_revision:
            return
        if before:
            del self._order[bisect_left(self._order, (before, key))]
            del self.created[key]
        if create_revision:
            insort(self._order, (create_revision, key))
            self.created[key] = create_revision

    def count(self, low: int, high: int) -> int:
        """The number of keys with create revisions from `low` to `high`."""
        return max(0, self._from(high + 1) - self._from(low))

    def oldest(self, low: int, high: int, excluded: Container[bytes]) -> tuple[int, bytes] | None:
        """The key with the lowest create revision from `low` to `high`, as (create revision, key). Ignores the keys in
        `excluded`.
        """
        for place in range(self._from(low), self._from(high + 1)):
            if self._order[place][1] not in excluded:
                return self._order[place]
        return None

    def newest(self, low: int, high: int, excluded: Container[bytes]) -> tuple[int, bytes] | None:
        """As `oldest`, for the highest create revision. Among keys that were created together it returns the first in key
        order.
        """
        found: tuple[int, bytes] | None = None
        for place in range(self._from(high + 1) - 1, self._from(low) - 1, -1):
            one = self._order[place]
            if found is not None and one[0] != found[0]:
                break
            if one[1] not in excluded:
                found = one
        return found

    def _from(self, low: int) -> int:
        return bisect_left(self._order, (low, b""))


class CreateRevisionIndexes:
    """The indexed ranges, least recently used first."""

    __slots__ = ("_ranges",)

    def __init__(self) -> None:
        self._ranges: OrderedDict[Range, CreateRevisionIndex] = OrderedDict()

    def __len__(self) -> int:
        return len(self._ranges)

    def __bool__(self) -> bool:
        return bool(self._ranges)

    def find(self, first: bytes, end: bytes | None) -> CreateRevisionIndex | None:
        """The index of a range, if there is one."""
        index = self._ranges.get((first, end))
        if index is not None:
            self._ranges.move_to_end((first, end))
        return index

    def add(self, index: CreateRevisionIndex) -> None:
        """Adds an index. If there are too many, the least recently used one is dropped."""
        self._ranges[index.first, index.end] = index
        if len(self._ranges) > MAX_RANGES:
            self._ranges.popitem(last=False)

    def drop_between(self, lowest: bytes, highest: bytes) -> None:
        """Drops the indexes of the ranges that may contain a key from `lowest` to `highest`."""
        for first, end in list(self._ranges):
            if first <= highest and (end is None or lowest < end):
                del self._ranges[first, end]

    def covers(self, key: bytes) -> bool:
        """Whether any indexed range contains the key."""
        return any(index.covers(key) for index in self._ranges.values())

    def update(self, key: bytes, create_revision: int) -> None:
        """Records that a key was created at this revision, or deleted (0)."""
        for index in list(self._ranges.values()):
            if index.covers(key):
                index.update(key, create_revision)
                if len(index.created) > MAX_KEYS:
                    del self._ranges[index.first, index.end]
