"""Requests, latency and leader changes of the last minutes, for the charts of the cluster page.

Each node records its own, also while no page is open, and sends them with its overview.
"""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final

from raftkv.server.metrics.calls import HANDLING_BOUNDS_S
from raftkv.server.metrics.sources import Sources
from raftkv.server.ui.api import Json
from raftkv.server.ui.rates import quantile

STEP_S: Final = 5.0
STEPS: Final = 120

Sample = Sequence[float | None]
"""Requests a second, their 99th percentile in milliseconds, and the number of leader changes. None: unknown."""


class Activity:
    """The samples of this node, the newest first."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self.samples: deque[Sample] = deque(maxlen=STEPS)

    def start(self) -> None:
        """Begins a step."""
        calls, durations = self._sources.calls.totals()
        self._timer = self._loop.call_later(STEP_S, self._record, self._loop.time(), calls, durations, self._leader_changes())

    def stop(self) -> None:
        """Ends the recording."""
        if self._timer is not None:
            self._timer.cancel()

    def _leader_changes(self) -> int:
        return max(0, self._sources.replica.metrics.leader_changes - 1)  # the first leader after a start is no change

    def _record(self, began: float, calls: int, durations: list[int], leader_changes: int) -> None:
        calls_now, durations_now = self._sources.calls.totals()
        elapsed_s = self._loop.time() - began
        p99_s = quantile(HANDLING_BOUNDS_S, [now - then for now, then in zip(durations_now, durations, strict=True)], 0.99)
        self.samples.extendleft([(None, None, None)] * min(STEPS, round(elapsed_s / STEP_S) - 1))  # the process stood still
        self.samples.appendleft(
            (
                round((calls_now - calls) / elapsed_s, 1),
                p99_s and round(p99_s * 1000, 1),
                self._leader_changes() - leader_changes,
            )
        )
        self.start()


def charts(own: Sequence[Sample], others: Iterable[tuple[float, Sequence[Sample]]]) -> Json:
    """Returns the series of the cluster, the oldest value first. `others`: the age in seconds and the samples of each other member.

    Leader changes are those that this node saw, because the steps of two members may have the same change in different places.
    """
    steps: list[list[Sample]] = [[] for _ in range(STEPS)]
    for age_s, samples in ((0.0, own), *others):
        for step, sample in zip(steps[int(age_s / STEP_S) :], samples, strict=False):
            step.append(sample)
    requests, latencies = ([[value for one in step if (value := one[at]) is not None] for step in steps[::-1]] for at in (0, 1))
    return {
        "step_s": STEP_S,
        "requests_per_s": [round(sum(values), 1) if values else None for values in requests],
        "p99_ms": [max(values, default=None) for values in latencies],
        "leader_changes": [None] * (STEPS - len(own)) + [sample[2] for sample in reversed(own)],
    }
