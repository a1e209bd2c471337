"""Notices that the machine was suspended. The timers of an event loop stand still meanwhile, so they are late afterwards.

The kernel sends no notification, so each event loop with leases has one timer that compares the clocks.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from weakref import WeakValueDictionary

from raftkv._runtime.clock import suspended_s

POLL_S = 0.25


class _Poller:
    """Polls while it has callbacks."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.callbacks: dict[Callable[[], None], None] = {}
        self._loop = loop
        self._seen_s = suspended_s()
        self._timer = loop.call_later(POLL_S, self._poll)

    def remove(self, callback: Callable[[], None]) -> None:
        self.callbacks.pop(callback, None)
        if not self.callbacks:
            self._timer.cancel()

    def _poll(self) -> None:
        self._timer = self._loop.call_later(POLL_S, self._poll)
        if (total_s := suspended_s()) != self._seen_s:
            self._seen_s = total_s
            for callback in list(self.callbacks):
                callback()


_POLLERS: WeakValueDictionary[int, _Poller] = WeakValueDictionary()
"""By the `id` of their loop, which a key would keep alive."""


def on_resume(callback: Callable[[], None]) -> Callable[[], None]:
    """Calls `callback` on the running event loop within POLL_S after each suspension. Returns a function that stops this."""
    loop = asyncio.get_running_loop()
    poller = _POLLERS.get(id(loop))
    if poller is None or not poller.callbacks:
        poller = _POLLERS[id(loop)] = _Poller(loop)
    poller.callbacks[callback] = None
    return partial(poller.remove, callback)
