"""The work of a program that polls `is_leader`: from a true result to the next false one, in each task and thread."""

import asyncio
import threading
from collections.abc import Callable
from contextvars import Context
from typing import Any
from weakref import ref

from raftkv.recipes.caller import in_signal_handler, running_loop
from raftkv.recipes.election import Leadership
from raftkv.recipes.health import Watchdog
from raftkv.recipes.signal import PROCESS_ENDS
from raftkv.recipes.work import Block, name_of

Poller = asyncio.Task[Any] | threading.Thread
MAX_NAMES = 3


class Pollers:
    """The tasks and threads whose last read of an elector was true. Any thread may call `read` and `remove_caller`."""

    def __init__(self) -> None:
        self.active = True
        """False once the program has used `working()`."""
        self.block: _Polling | None = None
        """Represents them in the work of the last term."""
        self._pollers: set[ref[Poller]] = set()  # unlike a WeakSet, it can be copied while another thread adds to it

    def read(self, current: Callable[[], Leadership | None]) -> Leadership | None:
        """Returns `current()`. If that is a term, the caller is at work from now on."""
        term = current()
        if term is not None and self.active and (caller := _caller()) is not None:
            self._pollers.add(ref(caller, self._pollers.discard))
            term = current()  # again, because the event loop ends the term and then reads the pollers
        if term is None:
            self.remove_caller()
        return term

    def remove_caller(self) -> None:
        """The current task or thread is not at work, unless a signal handler has interrupted it."""
        caller = _caller()
        if caller is None or ref(caller) not in self._pollers or self.block is None:
            return
        if in_signal_handler():
            self.block.interrupted = True
        else:
            self._pollers.discard(ref(caller))
            self.block.work.changed()

    def begin_term(self, term: Leadership) -> None:
        """Makes the pollers work of this term, and no longer of an earlier one."""
        if self.block is not None:
            self.active &= not self.block.work.declared
            self.block.work.remove(self.block)
        block = _Polling(self)
        Context().run(term._work.add, block)
        self.block = block

    def at_work(self) -> list[Poller]:
        """The pollers that have not ended."""
        if PROCESS_ENDS.is_set() or not self.active:
            return []
        return [poller for each in self._pollers.copy() if (poller := each()) is not None and _is_alive(poller)]

    def is_feeder_overdue(self, watchdog: Watchdog) -> bool:
        """Whether the last term has timed out in waiting for the poller that feeds the watchdog, which is still stuck."""
        return self.block is not None and self.block.overdue and watchdog._feeder in list(map(ref, self.at_work()))


class _Polling(Block):
    """All pollers. They are never cancelled, and a closed client keeps its lease only for one that a signal handler has interrupted."""

    def __init__(self, pollers: Pollers) -> None:
        super().__init__(None, None, main=False)
        self._pollers = pollers

    @property
    def busy(self) -> bool:
        is_given_up = self.excused or (self.overdue and not self.interrupted)
        return not (is_given_up or self.work.declared) and bool(self._pollers.at_work())

    @property
    def needs_calling_thread(self) -> bool:
        return self.interrupted

    @property
    def outlives_loop(self) -> bool:
        return False

    def note_caller(self) -> None:
        self._pollers.remove_caller()

    def excuse_caller(self) -> None:
        self._pollers.remove_caller()

    def __str__(self) -> str:
        names = ", ".join(sorted({name_of(each) for each in self._pollers.at_work()})[:MAX_NAMES])
        return f"the next read of is_leader in {names} (a status page should read elector.status, and a job use working())"


def _caller() -> Poller | None:
    """None in a plain callback of an event loop, which ends before the loop continues."""
    return asyncio.current_task() if running_loop() else threading.current_thread()


def _is_alive(poller: Poller) -> bool:
    if isinstance(poller, asyncio.Task):
        return not (poller.done() or poller.get_loop().is_closed())
    return poller in threading.enumerate()
