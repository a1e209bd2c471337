"""Base of the leader-only tasks (leases, jobs, lighthouses): tracks the term in which this node leads, a clock that excludes
process stalls, and a periodic tick.

    this node leads, and an entry of its term is applied here    `term` is that term, and `begin` was called with it
    otherwise                                                    `term` is 0, and `begin` was called with 0

The time is the monotonic clock without the periods in which the process was stalled (stopped, swapped out): it received no
messages then, so these must not count against clients.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable

from raftkv._runtime.clock import Clock
from raftkv.errors import StoppedError, StorageError
from raftkv.server.replica.replica import Replica

STALL_S = 0.5
"""A tick that is so late means that the process was stalled."""


class LeaderTask:
    """A leader-only task. Runs on every node; active only on the leader."""

    def __init__(
        self,
        replica: Replica,
        clock: Clock,
        loop: AbstractEventLoop,
        *,
        interval_s: float,
        begin: Callable[[int], None],
        tick: Callable[[float], None],
        tick_before_begin: Callable[[], None] = lambda: None,
    ) -> None:
        """`tick` is called with the time every `interval_s` seconds while this node leads. It may raise StoppedError, or StorageError,
        which stops the node. `tick_before_begin` takes its place while a new leader applies the entries of earlier terms.
        """
        self._replica = replica
        self._clock = clock
        self._loop = loop
        self._interval_s = interval_s
        self._begin = begin
        self._on_tick = tick
        self._tick_before_begin = tick_before_begin
        self._ticked_at = clock.now()
        self._stalled_s = 0.0
        self._timer: TimerHandle | None = None
        self.term = 0
        """The term in which this node leads, as of the last call of `leads`."""

    def start(self) -> None:
        """Starts the ticks."""
        self._timer = self._loop.call_later(self._interval_s, self._tick)

    def stop(self) -> None:
        """Stops the ticks."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def running(self) -> bool:
        """Whether the task was started and not stopped."""
        return self._timer is not None

    def now(self) -> float:
        """Seconds without the periods in which the process was stalled."""
        now = self._clock.now()
        late = now - self._ticked_at - self._interval_s
        if late > STALL_S:
            self._stalled_s += late
        self._ticked_at = now
        return now - self._stalled_s

    def leads(self) -> bool:
        """Whether this node leads. Calls `begin` if that has changed."""
        replica = self._replica
        term = replica.term if replica.is_leader and replica.machine.applied_term == replica.term else 0
        if term != self.term:
            self.term = term
            self._begin(term)
        return term != 0

    def _tick(self) -> None:
        if self._replica.failed.done():
            return
        self._timer = self._loop.call_later(self._interval_s, self._tick)
        now = self.now()
        if not self.leads():
            if self._replica.has_committed_as_leader:
                self._tick_before_begin()
            return
        try:
            self._on_tick(now)
        except StoppedError:
            self.stop()
        except StorageError as error:
            self._replica.fail(error)
