"""The work of a program that polls `is_leader`: from a true result to a false one, in each task and thread."""

import asyncio
import threading
from typing import Any
from weakref import ref

POLL_INTERVAL_S = 0.05
"""No event reports the end of a thread."""

_Caller = asyncio.Task[Any] | threading.Thread


class Pollers:
    """The tasks and threads that were last told that their process leads. For any thread."""

    def __init__(self) -> None:
        self._callers: set[ref[_Caller]] = set()  # a WeakSet cannot be read while another thread adds to it

    def add_caller(self) -> None:
        """From now on, the current task or thread may be at work."""
        if (caller := _caller()) is not None:
            self._callers.add(ref(caller, self._callers.discard))

    def remove_caller(self) -> None:
        """The current task or thread is not at work."""
        if (caller := _caller()) is not None:
            self._callers.discard(ref(caller))

    async def stopped_within(self, seconds: float) -> bool:
        """Waits until each was removed or has ended. After `seconds`, it forgets them and returns False."""
        clock = asyncio.get_running_loop().time
        end = clock() + seconds
        while any(_is_alive(each()) for each in self._callers.copy()):
            if clock() >= end:
                self._callers.clear()
                return False
            await asyncio.sleep(POLL_INTERVAL_S)
        return True


def _caller() -> _Caller | None:
    """None in a plain callback of an event loop, which ends before the loop continues."""
    try:
        return asyncio.current_task()
    except RuntimeError:
        return threading.current_thread()


def _is_alive(caller: _Caller | None) -> bool:
    return not caller.done() if asyncio.isfuture(caller) else caller in threading.enumerate()
