"""The data that travels in one direction between two ends, and its faults.

    from one connection ──feed──► [waiting ...] ──► to the other

A blocked wire loses nothing, because TCP retransmits: a partition is silence, and afterwards all data arrives at once. Loss on an
open wire is a delay that grows with each retransmission. The end of a connection travels like data, so a node that dies behind a
partition is not noticed.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Protocol

MAX_WAITING_BYTES = 256 * 1024
"""Above this, the proxy stops reading from the sender."""
RETRANSMIT_S = 0.2
MAX_RETRANSMISSIONS = 6


@dataclass(frozen=True, slots=True)
class LinkFaults:
    """The faults of one direction. `loss` is the fraction of lost packets, or of chunks that are retransmitted if a proxy is
    used. `duplication` is the fraction of repeated packets.
    """

    blocked: bool = False
    delay_s: float = 0.0
    jitter_s: float = 0.0
    loss: float = 0.0
    duplication: float = 0.0


NO_FAULTS = LinkFaults()


class Sink(Protocol):
    """The connection that receives the data."""

    def write(self, data: bytes) -> None: ...

    def close(self) -> None: ...

    def is_closing(self) -> bool: ...


class Wire:
    """One direction between two ends. Changes of its faults also affect waiting data."""

    def __init__(self, rng: Random, *, capacity_bytes: int = MAX_WAITING_BYTES) -> None:
        self.capacity_bytes = capacity_bytes
        self.faults = NO_FAULTS
        self.rng = rng
        self.flows: set[Flow] = set()
        self._opened = asyncio.Event()
        self._opened.set()

    def set_faults(self, faults: LinkFaults) -> None:
        """Sets the faults."""
        self.faults = faults
        if faults.blocked:
            self._opened.clear()
            return
        self._opened.set()
        for flow in list(self.flows):
            flow.flush()

    async def opened(self) -> None:
        """Waits until the wire is not blocked."""
        await self._opened.wait()

    def next_delay_s(self) -> float:
        """Returns the delay of the next chunk."""
        faults = self.faults
        delay_s = faults.delay_s + faults.jitter_s * self.rng.random()
        retransmit_s = RETRANSMIT_S
        for _ in range(MAX_RETRANSMISSIONS):
            if self.rng.random() >= faults.loss:
                break
            delay_s += retransmit_s
            retransmit_s *= 2
        return delay_s


class Flow:
    """The data of one connection in one direction, in order. `pause_sender` pauses or resumes reading from the sender."""

    __slots__ = ("_due", "_loop", "_pause_sender", "_size", "_timer", "_waiting", "_wire", "sink")

    def __init__(self, wire: Wire, loop: asyncio.AbstractEventLoop, pause_sender: Callable[[bool], None]) -> None:
        self.sink: Sink | None = None
        self._wire = wire
        self._loop = loop
        self._pause_sender = pause_sender
        self._waiting: deque[tuple[float, bytes | None]] = deque()  # None closes the connection
        self._size = 0
        self._due = 0.0
        self._timer: asyncio.TimerHandle | None = None
        wire.flows.add(self)

    def feed(self, data: bytes | None) -> None:
        """Accepts data; None closes the connection."""
        if not self._waiting and self._wire.faults is NO_FAULTS and self.sink is not None:
            self._forward(data)
            return
        self._due = max(self._due, self._loop.time() + self._wire.next_delay_s())
        self._waiting.append((self._due, data))
        self._size += len(data or b"")
        if self._size > self._wire.capacity_bytes:
            self._pause_sender(True)
        self.flush()

    def flush(self) -> None:
        """Forwards the data that is due."""
        if self.sink is None or self._wire.faults.blocked:
            return
        held = self._size > self._wire.capacity_bytes
        now = self._loop.time()
        while self._waiting and self._waiting[0][0] <= now:
            _, data = self._waiting.popleft()
            self._size -= len(data or b"")
            self._forward(data)
        if held and self._size <= self._wire.capacity_bytes:
            self._pause_sender(False)
        if self._waiting and self._timer is None:
            self._timer = self._loop.call_at(self._waiting[0][0], self._wake)

    def drop(self) -> None:
        """Discards waiting data, because both ends are closed."""
        self._wire.flows.discard(self)
        self._waiting.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _wake(self) -> None:
        self._timer = None
        self.flush()

    def _forward(self, data: bytes | None) -> None:
        assert self.sink is not None
        if self.sink.is_closing():
            return
        if data is None:
            self.sink.close()
        else:
            self.sink.write(data)
