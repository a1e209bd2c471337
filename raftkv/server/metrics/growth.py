"""Measures how fast the stored data grows, from which `raftkv doctor` and the dashboard compute when the quota will be full.

Only lasting growth counts. A window of samples is cut into parts, and the smallest size of each part must exceed that of the part
before. So neither one large import counts, nor the rise between two compactions.

Where the history is compacted, new writes let the size grow until compaction reaches them. There a window counts only when its first
half has been compacted.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from raftkv.server.replica.replica import Replica

STEP_S: Final = 30.0
PARTS: Final = 5
WINDOWS: Final = (10, 120, 720, 2880)
"""In samples: five minutes, an hour, six hours and a day."""


class SizeSample(NamedTuple):
    """The store at one time."""

    at_s: float
    size: int
    revision: int
    compact_revision: int


class Growth:
    """Samples the size of this member's store between `start` and `stop`."""

    def __init__(self, replica: Replica, *, auto_compaction: bool) -> None:
        self._replica = replica
        self._auto_compaction = auto_compaction
        self._samples: deque[SizeSample] = deque(maxlen=max(WINDOWS))
        self._timer: asyncio.TimerHandle | None = None
        self.bytes_per_s = 0.0

    def start(self) -> None:
        """Takes a sample now, and one after each step."""
        loop, store = asyncio.get_running_loop(), self._replica.store
        self._samples.append(SizeSample(loop.time(), store.size_in_use, store.revision, store.compact_revision))
        self.bytes_per_s = lasting_growth(list(self._samples), auto_compaction=self._auto_compaction)
        self._timer = loop.call_later(STEP_S, self.start)

    def stop(self) -> None:
        """Ends the sampling."""
        if self._timer is not None:
            self._timer.cancel()


def lasting_growth(samples: Sequence[SizeSample], *, auto_compaction: bool) -> float:
    """Returns bytes a second, of the window with the fastest growth; 0 if there is none. `samples`: the oldest first."""
    compacted = samples[-1].compact_revision
    windows = [samples[-length:] for length in WINDOWS if length <= len(samples)]
    if auto_compaction or compacted != samples[0].compact_revision:
        windows = [window for window in windows if window[len(window) // 2].revision <= compacted]
    return max([0.0, *map(_slowest_rise, windows)])


def _slowest_rise(window: Sequence[SizeSample]) -> float:
    length = len(window) // PARTS
    part_s = length * (window[-1].at_s - window[0].at_s) / (len(window) - 1)
    lows = [min(sample.size for sample in window[first : first + length]) for first in range(0, len(window), length)]
    return min(later - earlier for earlier, later in pairwise(lows)) / part_s
