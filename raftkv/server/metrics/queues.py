"""Metrics of queues: their items and dead letters.

A queue is only a set of keys (raftkv.recipes.queue_keys), so each member searches the names of its live keys, which are in memory.
The search runs in slices on a timer, and a scrape reads its last result. It counts a queue's folder without visiting the keys.
"""

import asyncio
from collections.abc import Callable, Iterator
from heapq import nlargest
from typing import Final, NamedTuple

from prometheus_client.core import GaugeMetricFamily, Metric

from raftkv.recipes.key_names import queue_part_of
from raftkv.recipes.queue_keys import QueueKeys, name_of
from raftkv.server.replica.replica import Replica
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork

MAX_QUEUES_SHOWN: Final = 100
MAX_NAME_BYTES: Final = 256
INTERVAL_S: Final = 5.0
SEARCHED_KEYS_PER_S: Final = 50_000
"""Lengthens the interval in a large store, so that the search takes less than a percent of a core."""
_AFTER_ITEMS: Final = b"g"
"""Item names begin with a hexadecimal digit."""


class Depth(NamedTuple):
    """The size of a queue."""

    items: int
    dead: int


class Depths(NamedTuple):
    """The result of a search."""

    queues: int
    deepest: dict[str, Depth]


class QueueDepths:
    """Searches this member's store between `start` and `stop`."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._timer: asyncio.TimerHandle | None = None
        self._searched_revision = 0
        self._searching = False
        self._found = Depths(0, {})
        """Replaced as a whole, because metrics are read in another thread."""

    def start(self) -> None:
        """Searches now and after each interval, unless the store is unchanged."""
        store = self._replica.store
        self._timer = asyncio.get_running_loop().call_later(max(INTERVAL_S, store.key_count / SEARCHED_KEYS_PER_S), self.start)
        if not self._searching and store.revision != self._searched_revision:
            self._searching = True
            self._replica.read_local(self._search).add_done_callback(self._on_searched)

    def stop(self) -> None:
        """Starts no further search."""
        if self._timer is not None:
            self._timer.cancel()

    def _search(self) -> SlicedWork[None]:
        revision = self._replica.store.revision
        found = yield from search(lambda: self._replica.store.read_view().index)
        drained = {name: Depth(0, 0) for name in self._found.deepest if name not in found.deepest}
        self._found = Depths(found.queues, _deepest(found.deepest | drained))
        self._searched_revision = revision

    def _on_searched(self, _reply: object) -> None:
        """Also called if the member has rejected the read. The next interval repeats it."""
        self._searching = False

    def samples(self) -> Iterator[Metric]:
        """Returns all samples."""
        found = self._found
        yield GaugeMetricFamily("raftkv_queues", "Queues that have items or dead letters.", found.queues)
        items = GaugeMetricFamily("raftkv_queue_depth", "Items of a queue, including claimed ones.", labels=["queue"])
        dead = GaugeMetricFamily("raftkv_queue_dead_letters", "Dead letters of a queue.", labels=["queue"])
        for name, depth in found.deepest.items():
            items.add_metric([name], depth.items)
            dead.add_metric([name], depth.dead)
        yield from (items, dead)


def search(current_index: Callable[[], LiveKeyIndex]) -> SlicedWork[Depths]:
    """Finds the queues. The index may change or be replaced between two slices."""
    queues, position = 0, b""
    deepest: dict[str, Depth] = {}
    while keys := (index := current_index()).take(position, None, SLICE_ROWS):
        position = keys[-1] + b"\0"
        for (prefix, part), folder in _folders(keys).items():
            position = max(position, folder + _AFTER_ITEMS)
            folders = QueueKeys(prefix[:-1])
            depth = Depth(*(index.count(each + b"0", each + _AFTER_ITEMS) for each in (folders.items, folders.dead)))
            if part == (b"items" if depth.items else b"dead"):  # counts a queue with both folders once
                queues += 1
                deepest[prefix[:-1][:MAX_NAME_BYTES].decode(errors="backslashreplace")] = depth
        if len(deepest) > MAX_QUEUES_SHOWN:
            deepest = _deepest(deepest)
        yield
    return Depths(queues, deepest)


def _folders(keys: list[bytes]) -> dict[tuple[bytes, bytes], bytes]:
    """Returns the folders of queues to which the keys belong, by prefix and part."""
    joined = b"".join(keys)  # several times faster than a test of each key
    if b"/items/" not in joined and b"/dead/" not in joined:
        return {}
    return {part: key.removesuffix(name_of(key)) for key in keys if (part := queue_part_of(key))}


def _deepest(depths: dict[str, Depth]) -> dict[str, Depth]:
    return dict(nlargest(MAX_QUEUES_SHOWN, depths.items(), key=lambda each: sum(each[1])))
