"""The clocks and the event loop of one simulated machine.

    running --pause--> paused --resume--> running      callbacks that came due meanwhile run at once, in order
    any     --kill---> dead                            no callback runs any more

A node gets a MachineTime instead of the event loop, so all its callbacks pass through here. After each of them the simulator
checks the node.

Work takes virtual time: each callback, and whatever is added to `spent_s` during it. Callbacks that come due meanwhile wait in
order, as on one processor. Costs are counted, not measured, so they are the same on every machine and in the compiled build.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

START_UNIX_S = 1_750_000_000.0
"""The wall clock at the start of each simulation, in seconds since 1970."""
PREEMPTION_S = 0.005
"""How long a preempted process waits: the longest share of a turn that sliced work gets."""
RUN_AHEAD_S = 0.0002
"""A machine works for this long before it looks for input again: the latency of the fastest message."""


class PowerLossError(BaseException):
    """Ends a step of the node at once. Derived from BaseException so that the node's own handlers do not catch it."""


class Handle:
    """A callback that can be cancelled, like asyncio.Handle."""

    __slots__ = ("args", "callback")

    callback: Callable[..., object] | None
    args: tuple[Any, ...]

    def cancel(self) -> None:
        """Cancels the callback."""
        self.callback = None


class MachineTime:
    """The part of an event loop that nodes use, and raftkv's Clock."""

    create_task: Callable[..., asyncio.Task[Any]]
    """Set by the owner of the process's tasks."""
    name = ""
    """For log lines."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        on_step: Callable[[], None],
        step_s: float = 0.0,
        clock_read_s: float = 0.0,
        uptime_s: float = 0.0,
    ) -> None:
        """`on_step` is called after each callback of the node, and `step_s` is the least duration of one.

        `clock_read_s` is the mean duration of a read of the clock. It is spent as preemptions, which end the turn of work that is
        sliced by time. `uptime_s` is the machine's uptime at the start, which differs between machines.
        """
        self._loop = loop
        self.on_step = on_step
        self.call_exception_handler = loop.call_exception_handler
        self.dead = False
        self.paused = False
        self.wall_clock_error_s = 0.0
        self.spent_s = 0.0
        """The duration of the current work. The machine's clock is ahead of the event loop's by this much."""
        self.most_spent_s = 0.0
        """The largest such lead at a read of the clock, also by tasks, which work outside of the machine's steps."""
        self._pauses = 0
        self._ready: deque[Handle] = deque()
        self._working = False
        """Whether `_work` runs or is scheduled."""
        self._busy_until = 0.0
        self._uptime_s = uptime_s
        self._rate = 1.0
        self._began = loop.time()
        self._base = self._began
        self._step_s = step_s
        self._clock_read_s = clock_read_s
        self._owed_s = 0.0
        self._last = 0.0

    # --- the clock -----------------------------------------------------------------------------------------------

    def time(self) -> float:
        """Returns the event loop's time, for timers."""
        self._owed_s += self._clock_read_s
        if self._owed_s >= PREEMPTION_S:
            self.spent_s += self._owed_s
            self._owed_s = 0.0
        now = self._base + (self._loop.time() + self.spent_s - self._began) * self._rate
        if now > self._last:
            self._last = now
            if self.spent_s > self.most_spent_s:  # noqa: PLR1730 (faster than max)
                self.most_spent_s = self.spent_s
        return self._last

    def now(self) -> float:
        """Returns the machine's monotonic clock."""
        return self._uptime_s + self.time()

    def drift(self, rate: float) -> None:
        """Sets the error of the clock's rate: with 0.1 it runs 10 % fast."""
        now = self._loop.time()
        self._base += (now - self._began) * self._rate
        self._began, self._rate = now, 1.0 + rate

    # --- the loop ------------------------------------------------------------------------------------------------

    def call_soon(self, callback: Callable[..., object], *args: Any) -> Handle:
        """Like the event loop's method."""
        handle = Handle()
        handle.callback, handle.args = callback, args
        self._ready.append(handle)
        if not self._working:
            self._wake()
        return handle

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any) -> Handle:
        """Like the event loop's method, but measured with this machine's clock."""
        handle = Handle()
        handle.callback, handle.args = callback, args
        self._loop.call_at(self._loop.time() + self.spent_s + delay / self._rate, self._on_due, handle)
        return handle

    def call_at(self, when: float, callback: Callable[..., object], *args: Any) -> Handle:
        """Like the event loop's method."""
        return self.call_later(when - self.time(), callback, *args)

    def deliver(self, callback: Callable[..., object], *args: Any) -> None:
        """A cheaper `call_soon` for input: an idle machine runs it within this call, so no machine's step may be in progress."""
        handle = Handle()
        handle.callback, handle.args = callback, args
        self._on_due(handle)

    def create_future(self) -> asyncio.Future[Any]:
        """Like the event loop's method."""
        return self._loop.create_future()

    # --- the processor -------------------------------------------------------------------------------------------

    def _on_due(self, handle: Handle) -> None:
        if handle.callback is not None:
            self._ready.append(handle)
            if not self._working and self._busy_until <= self._loop.time():
                self._work()
            else:
                self._wake()

    def _wake(self) -> None:
        if self._working or self.paused:
            return
        self._working = True
        if self._busy_until > self._loop.time():
            self._loop.call_at(self._busy_until, self._work)
        else:
            self._loop.call_soon(self._work)

    def _work(self) -> None:
        ready = self._ready
        self._working, self.spent_s = True, 0.0
        _current[0] = self
        try:
            while ready and not self.paused and self.spent_s < RUN_AHEAD_S:
                handle = ready.popleft()
                if handle.callback is not None:
                    self.spent_s += self._step_s
                    handle.callback(*handle.args)
                    self.on_step()
        except PowerLossError:
            pass
        finally:
            self._busy_until = self._loop.time() + self.spent_s
            self._working, self.spent_s = False, 0.0
            if ready:
                self._wake()

    # --- faults --------------------------------------------------------------------------------------------------

    def pause(self) -> Callable[[], None]:
        """Suspends the machine. Returns a function that continues it, unless it has continued and was paused anew since."""
        self._pauses += not self.paused
        self.paused = True
        number = self._pauses

        def end() -> None:
            if self._pauses == number:
                self.resume()

        return end

    def resume(self) -> None:
        """Continues, beginning with the callbacks that came due meanwhile."""
        self.paused = self.dead
        self._wake()

    def kill(self) -> None:
        """Drops all callbacks for good."""
        self.dead = self.paused = True
        self._ready.clear()


_current: list[MachineTime | None] = [None]


def forget_current() -> None:
    """Called at the start of a simulation."""
    _current[0] = None


def current() -> MachineTime | None:
    """Returns the machine whose callback is running, if any."""
    return _current[0]
