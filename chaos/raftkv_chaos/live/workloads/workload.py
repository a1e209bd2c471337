"""Common parts of all workloads: clients that use one node or all, random numbers, and the rate of operations."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Protocol

from raftkv_chaos.live.access import Access
from raftkv_chaos.live.recorder import HistoryRecorder
from raftkv_chaos.live.recording_client import RecordingClient

CALL_TIMEOUT_S = 1.0
DIAL_TIMEOUT_S = 0.5


@dataclass(slots=True)
class Horizon:
    """The limit of compactions. `recorded` returns the last revision in the recorded log; later ones must not be compacted."""

    recorded: Callable[[], int]
    compacted: int = 0
    """The highest revision for which a compaction was requested."""


@dataclass(slots=True)
class WorkloadContext:
    """The environment of a workload. `rate` is the number of operations per second of all its workers together."""

    recorder: HistoryRecorder
    access: Access
    rng: Random
    rate: float
    horizon: Horizon
    manual_progress: bool = True
    """Whether watches may request progress (`Target`)."""
    ending: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when no new operations should start."""
    clients: list[RecordingClient] = field(default_factory=list)

    def new_client(self, name: str, number: int) -> RecordingClient:
        """Creates a worker's client. Every second worker uses a single node and is affected by its faults; the others use all
        nodes.
        """
        known = [] if number % 2 else [self.endpoint(number // 2)]
        client = self.access.client(known, timeout=CALL_TIMEOUT_S, dial_timeout=DIAL_TIMEOUT_S, rng=self.new_rng())
        self.clients.append(RecordingClient(f"{name}{number}", client, self.recorder, self.access.prefix))
        return self.clients[-1]

    def endpoint(self, number: int) -> str:
        """Returns the endpoints in turn."""
        return self.access.endpoints[number % len(self.access.endpoints)]

    def new_rng(self) -> Random:
        """Returns a random generator for one worker, independent of the others."""
        return Random(self.rng.getrandbits(64))  # noqa: S311  (nothing secret: reproducible)

    async def pause(self, seconds: float) -> bool:
        """Sleeps, but not beyond the end of the run. Returns whether to continue."""
        if not self.ending.is_set():
            try:
                await asyncio.wait_for(self.ending.wait(), seconds)
            except TimeoutError:
                return True
        return False

    async def wait_for_next_operation(self, rng: Random, workers: int) -> bool:
        """Waits for the worker's next operation. Returns whether to continue."""
        return await self.pause(rng.expovariate(self.rate / workers))


class Workload(Protocol):
    """The coroutine of a worker, which returns soon after `ending` is set."""

    async def __call__(self, context: WorkloadContext, number: int) -> None: ...


@dataclass(frozen=True, slots=True)
class WorkloadSpec:
    """A workload: the number of its workers, its share of the rate, and how to create it."""

    workers: int
    rate: float
    create: Callable[[], Workload]
    """Creates the state that the workers share. Called once per run."""
