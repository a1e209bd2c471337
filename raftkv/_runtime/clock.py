"""Clocks, which are passed to the modules that need the time. The other source of time is the event loop; the simulator replaces
both, and so runs a node in virtual time.
"""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

_BOOT_CLOCK_NAME: Final = "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME"
"""The system's clock that counts suspensions. On macOS, time.monotonic() reads another clock than CLOCK_MONOTONIC."""
_BOOT_CLOCK_ID: Final[int] = getattr(time, _BOOT_CLOCK_NAME, -1)
"""-1 on systems without that clock. mypyc cannot compile a constant of the type `int | None`."""
MIN_SUSPENSION_S: Final = 0.05
"""A smaller difference between two clocks is the time between reading them."""


class Clock(Protocol):
    """A monotonic clock: never jumps, and is independent of the calendar."""

    def now(self) -> float:
        """Seconds since an arbitrary, fixed point."""
        ...


def unix_time() -> float:
    """Seconds since 1970, for calendar dates such as those of certificates. It may jump."""
    return time.time()


class SystemClock:
    """The machine's monotonic clock, which stands still while the machine is suspended."""

    def now(self) -> float:
        return time.monotonic()


_boot_time: Final[Callable[[], float]] = time.monotonic if _BOOT_CLOCK_ID < 0 else partial(time.clock_gettime, _BOOT_CLOCK_ID)
"""Not a function of our own, because a request reads the clock five times."""


class BootClock:
    """`SystemClock` plus the time for which the machine was suspended since this clock was created.

    Other machines keep running meanwhile, so this is the clock for promises to them: that a lease is valid, that a read is recent.
    """

    def __init__(self) -> None:
        # In this order, a delay between the two readings can only make the difference too small.
        self._offset_s = max([_boot_time() - time.monotonic() for _ in range(3)])
        self._suspended_s = 0.0

    def now(self) -> float:
        return _boot_time() - self._offset_s

    def suspended_s(self) -> float:
        """The seconds by which this clock is ahead of `SystemClock` and of event loops. Constant between suspensions."""
        ahead_s = self.now() - time.monotonic()
        if ahead_s > self._suspended_s + MIN_SUSPENSION_S:
            self._suspended_s = ahead_s
        return self._suspended_s


_BOOT_CLOCK: Final = BootClock()


def suspended_s() -> float:
    """The seconds for which the machine was suspended while this program ran. Any thread may call this."""
    return _BOOT_CLOCK.suspended_s()


class ManualClock:
    """A clock that only `advance` moves, for tests."""

    def __init__(self, start: float = 0.0) -> None:
        self._now = start

    def now(self) -> float:
        return self._now

    def advance(self, seconds: float) -> None:
        """Moves the clock forward."""
        if seconds < 0:
            raise ValueError(f"a monotonic clock cannot move back by {-seconds} s")
        self._now += seconds


class TokenBucket:
    """A rate limit: at most `burst` at once, and `per_second` on average. With a burst of 0 it allows nothing.

    Invariant: 0 <= _tokens <= burst.
    """

    __slots__ = ("_last", "_tokens", "burst", "per_second")

    def __init__(self, *, burst: float, per_second: float, now: float) -> None:
        self.burst = burst
        self.per_second = per_second
        self._tokens = burst
        self._last = now

    def has_token(self, now: float) -> bool:
        """Returns whether a token is available."""
        self._tokens = min(self.burst, self._tokens + (now - self._last) * self.per_second)
        self._last = now
        return self._tokens >= 1

    def take(self, now: float) -> bool:
        """Takes a token. Returns False if none is available."""
        if not self.has_token(now):
            return False
        self._tokens -= 1
        return True
