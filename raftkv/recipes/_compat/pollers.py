"""The work of a program that polls `is_leader`: from a true result to a false one, in each task and thread."""

import asyncio
import threading
from collections.abc import Callable
from contextvars import Context
from math import inf
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import ref

from raftkv.recipes._compat.calling_tasks import calling_tasks
from raftkv.recipes._compat.holds import Health, Term, Watchdog
from raftkv.recipes._compat.pool_jobs import end_of_caller
from raftkv.recipes._compat.private_names import enabled
from raftkv.recipes.caller import ANY_THREAD, CALLING_THREAD, running_loop
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.session import CLOSED
from raftkv.recipes.signal import PROCESS_ENDS

if TYPE_CHECKING:
    from raftkv.recipes.work import Block

Caller = asyncio.Task[Any] | threading.Thread
T = TypeVar("T", bound=Term)
POLL_INTERVAL_S = 0.05
"""No event reports the end of a thread."""
MAX_WAIT_S = 10.0
"""Limits the wait for work that polls, which may be only a status page: without a health check, and beside a running callback."""
THREAD_TIMEOUT_S = 2.0
"""How long the release of a lock waits for the block of another thread, and `close` for work that polls."""
_LOG = ClientLogger("elector", quiet=False)


class Feeder:
    """The task, thread or job of a pool that calls `Watchdog.feed`."""

    def __init__(self) -> None:
        caller = _current_caller()
        self.caller = None if caller is None else ref(caller)
        self.done: Callable[[], bool] = caller.done if asyncio.isfuture(caller) else end_of_caller()


class Pollers:
    """The tasks and threads whose last read of an elector was true. Any thread may call `read` and `remove_caller`."""

    def __init__(self, health: Health | None, *, ttl: float, has_stop_timeout: bool, has_callback: bool) -> None:
        self.active = enabled() and not has_stop_timeout
        """False once the program has used a part of the contract that 0.3 lacks."""
        self.has_callback = has_callback
        self.callback_returned = False
        """Whether `on_started_leading` has ended before its term. The work is then in other code."""
        self._health = health
        self._callers: set[ref[Caller]] = set()  # unlike a WeakSet, it can be copied while another thread adds to it
        self._with_token: set[ref[Caller]] = set()
        self._overdue: set[ref[Caller]] = set()
        self._stop_deadline: float | None = None
        self._was_read = False
        self._read_at = -inf
        self._ended_at = -inf
        self._beside_callback = False
        """Whether the last term has ended while `on_started_leading` ran."""
        self._reader_limit_s = min(ttl, MAX_WAIT_S)
        self._limit_s = self._reader_limit_s
        if health is not None:
            self._limit_s = health.stop_timeout_s
            health.counts_standby = self._counts_standby

    def read(self, current: Callable[[], T | None], *, with_token: bool) -> T | None:
        """Returns `current()`. If that is a term, the caller is at work from now on."""
        self._was_read = True
        caller = _current_caller()
        if self.active and caller is not None:
            if with_token:
                self._with_token.add(ref(caller, self._with_token.discard))
            self._callers.add(ref(caller, self._callers.discard))  # first, because another thread may end the term at any time
            self._overdue.discard(ref(caller))
        term = current()
        if term is None:
            self.remove_caller()
        return term

    def remove_caller(self) -> None:
        """The current task or thread is not at work."""
        if (caller := _current_caller()) is not None:
            self._callers.discard(ref(caller))
            self._with_token.discard(ref(caller))
            self._overdue.discard(ref(caller))

    def excuse_caller(self) -> None:
        """Removes the tasks and the thread for which the current call runs."""
        for each in self._working():
            is_calling_thread = isinstance(each, threading.Thread) and CALLING_THREAD.get() in {each.ident, ANY_THREAD}
            if is_calling_thread or each in calling_tasks(asyncio.current_task()):
                self._callers.discard(ref(each))

    def stop_within(self, seconds: float) -> None:
        """Limits the wait at the end of this term, and rules out a refusal."""
        self.excuse_caller()
        self._stop_deadline = min(self._stop_deadline or inf, asyncio.get_running_loop().time() + seconds)

    def begin_term(self, term: Term) -> None:
        """From the end of the term on, a block without a task or thread keeps the key for the work that polls."""

        def on_ended() -> None:
            self.active &= not term._work.declared
            self._ended_at = term._over.get_loop().time()
            self._beside_callback = self.has_callback and not self.callback_returned
            readers_work = term._on_request_only or self._health is not None
            if self.has_callback and not readers_work:
                self._callers -= self._callers.copy() - self._with_token.copy()
            if self._working():
                self._keep_key(term, Context().run(term._work.enter, None, main=False), inf)

        self._stop_deadline = None
        self.callback_returned = False
        term._pollers = self
        term.ended.add_callback(on_ended)

    async def next_term(self, term: T) -> T | None:
        """Called after the callbacks. If an operator gives up before the work ends, returns a new term with the same key."""
        while self._working() and not self._only_readers() and self._may_refuse(term):
            if not term._request_pending:
                _LOG.warning("%s: hand-over refused, leading again: %s", term.name, self._describe())
                successor = term._with_same_key()
                if self._health is not None:
                    self._health.check_holder(successor)
                return successor
            await asyncio.sleep(POLL_INTERVAL_S)
        return None

    def _keep_key(self, term: Term, block: "Block", deadline: float) -> None:
        loop = asyncio.get_running_loop()
        closed = term.lost_reason == CLOSED
        if not self._may_refuse(term):
            limit_s = min(self._limit_s, THREAD_TIMEOUT_S if closed else inf)
            deadline = min(deadline, loop.time() + limit_s, self._stop_deadline or inf)
        if self._working() and (closed or not term._over.done()):
            readers_deadline = self._ended_at + min(self._reader_limit_s, term._request_timeout_s / 2)
            if loop.time() < min(deadline, readers_deadline if self._only_readers() else inf):
                loop.call_later(POLL_INTERVAL_S, self._keep_key, term, block, deadline)
                return
            _LOG.warning("%s: handing over although %s", term.name, self._describe())
            self._overdue.update(ref(each, self._overdue.discard) for each in self._working())
            self._callers.clear()
        term._work.remove(block)

    def _only_readers(self) -> bool:
        """Whether all callers have only read `is_leader` beside a running callback. They get a short wait, and cannot refuse."""
        return self._beside_callback and not any(ref(each) in self._with_token for each in self._working())

    def _may_refuse(self, term: Term) -> bool:
        """Whether an operator's request is the only reason for the end of the term."""
        health = self._health
        return term._on_request_only and self._stop_deadline is None and not (health is not None and health.unhealthy)

    def _counts_standby(self, watchdog: Watchdog) -> bool:
        """A main loop feeds on standby, too. Periodic jobs need not: it is enough that the last has ended and others still poll."""
        if self._was_read:
            self._was_read = False
            self._read_at = watchdog._now()
        feeder = watchdog._feeder
        if feeder is not None and not feeder.done():
            return self.active and (not self.has_callback or feeder.caller in self._overdue)
        return self.active and not self.has_callback and watchdog._now() - self._read_at > watchdog.timeout

    def _working(self) -> list[Caller]:
        if PROCESS_ENDS.is_set() or not self.active:
            return []
        return [caller for each in self._callers.copy() if (caller := each()) is not None and _is_alive(caller)]

    def _describe(self) -> str:
        names = (each.name if isinstance(each, threading.Thread) else each.get_name() for each in self._working())
        return f"{', '.join(sorted(names))} has not read is_leader again; declare the work with elector.working()"


def _current_caller() -> Caller | None:
    """None in a plain callback of an event loop, which ends before the loop continues."""
    return asyncio.current_task() if running_loop() else threading.current_thread()


def _is_alive(caller: Caller) -> bool:
    return not caller.done() if asyncio.isfuture(caller) else caller in threading.enumerate()
