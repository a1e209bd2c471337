"""The work of a program that polls `is_leader`: from a true result to a false one, in each task and thread."""

import asyncio
import threading
from weakref import ref

from raftkv.recipes.calling_tasks import Caller, calling_tasks, current_caller
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.signal import PROCESS_ENDS
from raftkv.recipes.work import ANY_THREAD, CALLING_THREAD

POLL_INTERVAL_S = 0.05
"""No event reports the end of a thread."""
_LOG = ClientLogger("elector", quiet=False)


class _Callers:
    """A set of running tasks and threads. Unlike a WeakSet, it can be read while another thread adds to it."""

    def __init__(self) -> None:
        self._refs: set[ref[Caller]] = set()

    def __contains__(self, caller: object) -> bool:
        return caller in self.alive()

    def alive(self) -> list[Caller]:
        return [caller for each in self._refs.copy() if (caller := each()) is not None and _is_alive(caller)]

    def add(self, caller: Caller) -> None:
        self._refs.add(ref(caller, self._refs.discard))

    def discard(self, caller: Caller) -> None:
        self._refs.discard(ref(caller))


class Pollers:
    """The tasks and threads whose last `is_leader` was true. Any thread may call `add_caller` and `remove_caller`."""

    def __init__(self, name: str) -> None:
        self.deadline = 0.0
        """The time of the event loop at which `stopped` gives up."""
        self.overdue = _Callers()
        """Those that `stopped` has given up, until they poll again."""
        self.only_with_token = False
        """Whether `stopped` waits only for those that have taken the leadership, and not for readers of `is_leader`."""
        self._name = name
        self._callers = _Callers()
        self._with_token = _Callers()

    @property
    def working(self) -> list[Caller]:
        """Those that may be at work."""
        return [] if PROCESS_ENDS.is_set() else self._callers.alive()

    def describe(self) -> str:
        """Names those that may be at work, for the log."""
        names = (each.name if isinstance(each, threading.Thread) else each.get_name() for each in self.working)
        return f"{', '.join(sorted(names))} has not read is_leader again"

    def add_caller(self, *, with_token: bool) -> None:
        """From now on, the current task or thread may be at work."""
        if (caller := current_caller()) is not None:
            if with_token:
                self._with_token.add(caller)
            self._callers.add(caller)
            self.overdue.discard(caller)

    def remove_caller(self) -> None:
        """The current task or thread is not at work."""
        if (caller := current_caller()) is not None:
            self._callers.discard(caller)
            self._with_token.discard(caller)
            self.overdue.discard(caller)

    def excuse_caller(self) -> None:
        """Removes the tasks and the thread for which the current call runs."""
        tasks, thread = calling_tasks(asyncio.current_task()), CALLING_THREAD.get()
        for each in self.working:
            if each in tasks or (isinstance(each, threading.Thread) and thread in {each.ident, ANY_THREAD}):
                self._callers.discard(each)

    async def stopped(self) -> None:
        """Waits until each was removed or has ended, or until the deadline."""
        while working := self.working:
            waits = not self.only_with_token or not set(working).isdisjoint(self._with_token.alive())
            if not waits or asyncio.get_running_loop().time() >= self.deadline:
                _LOG.warning("%s: handing over although %s", self._name, self.describe())
                for each in working:
                    self.overdue.add(each)
                    self._callers.discard(each)
                return
            await asyncio.sleep(POLL_INTERVAL_S)


def _is_alive(caller: Caller) -> bool:
    return not caller.done() if asyncio.isfuture(caller) else caller in threading.enumerate()
