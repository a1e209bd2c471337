"""The rule for background work that meets an error: it logs that once, retries with a back-off, and logs its recovery."""

import asyncio
from math import inf

from raftkv.errors import RaftKVError
from raftkv.recipes.log import ClientLogger

FIRST_PAUSE_S = 0.125
MAX_PAUSE_S = 1.0
SHARED_GAP_S = 0.5
MAX_SHARED_PAUSE_S = 15.0


class Trouble:
    """Why some background work fails now. `failed` and `recovered` are its lines in the log, after its name."""

    def __init__(self, log: ClientLogger, name: object, *, failed: str, recovered: str) -> None:
        self.error: RaftKVError | None = None
        """The last error; None while the work succeeds."""
        self._log = log
        self._name = name
        self._failed = failed
        self._recovered = recovered
        self._logged: set[type[RaftKVError]] = set()
        self._pause_s = FIRST_PAUSE_S

    def report(self, error: RaftKVError, *, is_logged: bool = False) -> None:
        """Called after each failed attempt. Each class of errors is logged once until `end`."""
        self.error = error
        if not is_logged and type(error) not in self._logged:
            self._logged.add(type(error))
            self._log.warning("%s: %s, retrying: %s", self._name, self._failed, error)

    async def pause(self, limit_s: float = inf) -> None:
        """Waits before the next attempt."""
        await asyncio.sleep(min(self.next_pause_s(), limit_s))

    def next_pause_s(self) -> float:
        """Each is twice as long as the one before."""
        pause_s = self._pause_s
        self._pause_s = min(2 * pause_s, MAX_PAUSE_S)
        return pause_s

    def end(self) -> None:
        """Called when the work succeeds."""
        if self.error is not None:
            self._log.warning("%s: %s", self._name, self._recovered)
        self.error = None
        self._logged.clear()
        self._pause_s = FIRST_PAUSE_S


class SharedBackoff:
    """Spaces the retries of several tasks, so that together they leave a quota of requests to the program."""

    def __init__(self) -> None:
        self._last_at = -inf

    async def pause(self, least_s: float) -> None:
        """Waits until SHARED_GAP_S after the last scheduled retry, but at most MAX_SHARED_PAUSE_S."""
        now = asyncio.get_running_loop().time()
        pause_s = min(max(least_s, self._last_at + SHARED_GAP_S - now), MAX_SHARED_PAUSE_S)
        self._last_at = now + pause_s
        await asyncio.sleep(pause_s)
