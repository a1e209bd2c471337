"""Lets the calls of one client share their wait for a leader, so that its load on the members does not grow with their number.

After each pause only one call is repeated. When a quorum has served any call, all are.

The repeated call is the one with the earliest deadline, because `endpoint_policy` lets that one leave its member first.
"""

import asyncio
from math import isinf

from raftkv.client.transport.endpoint_policy import LAST_ATTEMPT_S


class LeaderWait:
    """The calls that a member without a leader has rejected."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._deadlines: dict[asyncio.Future[None], float] = {}
        self._pause_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def pause(self, pause_s: float, deadline: float) -> None:
        """Returns when the call is to be repeated: after `pause_s` if it waits alone, and in time for a last attempt."""
        turn = self._loop.create_future()
        self._deadlines[turn], self._pause_s = deadline, pause_s
        if self._timer is None:
            self._timer = self._loop.call_later(pause_s, self._repeat_one)
        limit_s = None if isinf(deadline) else max(pause_s, deadline - LAST_ATTEMPT_S - self._loop.time())
        try:
            await asyncio.wait([turn], timeout=limit_s)
        finally:
            self._deadlines.pop(turn, None)

    def repeat_all(self) -> None:
        """Ends all pauses."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for turn in self._deadlines:
            turn.set_result(None)
        self._deadlines.clear()

    def _repeat_one(self) -> None:
        """The next turn does not wait for this attempt, which a member may hold."""
        self._timer = None
        if self._deadlines:
            turn = min(self._deadlines, key=self._deadlines.__getitem__)
            del self._deadlines[turn]
            turn.set_result(None)
        if self._deadlines:  # half a pause, because the others lose a round trip while the first finds the leader
            self._timer = self._loop.call_later(self._pause_s / 2, self._repeat_one)
