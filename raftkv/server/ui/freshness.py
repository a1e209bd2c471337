"""Whether this member's state is current, which only a quorum can confirm.

    current --no leader, or a linearizable read is overdue--> stale --that read completes--> current

All open pages share one read at a time. It is repeated until it completes, and then only while a page is open.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from raftkv.errors import RequestError
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply

READ_TIMEOUT_S: Final = 1.0
"""In addition to the usual latency of a quorum. Well within the five seconds after which a page reports a silent member."""
RETRY_S: Final = 0.2


class Freshness:
    """Confirms the local state with linearizable reads."""

    def __init__(self, replica: Replica, now: Callable[[], float]) -> None:
        self._replica = replica
        self._now = now
        self._loop = asyncio.get_running_loop()
        self._confirmed: asyncio.Future[None] | None = None
        self._began = 0.0
        self._stopped = False

    def stop(self) -> None:
        """Repeats no further read."""
        self._stopped = True

    async def stale_s(self) -> float | None:
        """Returns None if the state is current, and otherwise a lower bound of the time for which no quorum has confirmed it."""
        replica = self._replica
        if self._confirmed is None or self._confirmed.done():
            self._confirmed, self._began = self._loop.create_future(), self._now()
            self._read(self._confirmed)
        confirmed, began = self._confirmed, self._began
        if replica.leader:
            overdue_at = began + READ_TIMEOUT_S + 2 * replica.flow_control.quorum_latency_s
            await asyncio.wait([confirmed], timeout=max(0.0, overdue_at - self._now()))
        if confirmed.done():
            return None
        return max(self._now() - began, replica.leaderless_timeouts * replica.settings.election_timeout_s)

    def _read(self, confirmed: asyncio.Future[None]) -> None:
        def repeat() -> None:
            if not self._stopped:
                self._loop.call_later(RETRY_S, self._read, confirmed)

        def on_reply(reply: Reply[None]) -> None:
            if reply.exception() is None:
                confirmed.set_result(None)
            else:
                repeat()

        try:
            self._replica.read(lambda: None).add_done_callback(on_reply)
        except RequestError:
            repeat()
