"""Health checks: a lease shows that a process runs, a check shows that it works.

unhealthy --a check passes--> candidate --elected--> holder --several checks fail in a row--> work stops --> key deleted
    ^------a check fails---------'                                                                              |
    '-----------------------------------------------------------------------------------------------------------'
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import ContextVar, copy_context
from dataclasses import KW_ONLY, dataclass
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from math import inf
from weakref import ref

from raftkv._runtime.clock import SystemClock
from raftkv.recipes import arguments
from raftkv.recipes.caller import running_task
from raftkv.recipes.held import Held
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.session import Session
from raftkv.recipes.sessions import Sessions

CHECKS_PER_TTL = 4
"""With three failures, this notices a check that hangs within one TTL."""
MAX_PENDING_CHECKS = 8
"""Bounds the threads and tasks of checks that hang and cannot be cancelled."""
_WORKED_S: ContextVar[Callable[[Watchdog], float]] = ContextVar("raftkv_worked_s", default=lambda _: inf)
"""During a check: returns for how long the work has been able to feed a watchdog."""
_LOG = ClientLogger("health", quiet=False)


@dataclass(frozen=True)
class HealthCheck:
    """A check for `healthy=` with other times than the default ones."""

    check: Callable[[], object]
    """A function or coroutine function without arguments. It fails if it returns a false value, raises an error or hangs."""
    _: KW_ONLY
    interval: float | None = None
    """Seconds between two checks, and the timeout of each. None: a quarter of the TTL."""
    failures: int = 3
    """The number of failures in a row after which a holder hands over."""
    stop_timeout: float | None = None
    """Seconds after which an unhealthy holder hands over although its work has not stopped. None: that of the election, or the TTL."""

    def __post_init__(self) -> None:
        arguments.check_function("healthy", self.check, may_be_coroutine_function=True, called_with=())
        if self.interval is not None:
            arguments.ttl("interval", self.interval)
        arguments.whole("failures", self.failures, least=1)
        arguments.optional_seconds("stop_timeout", self.stop_timeout)


Healthy = Callable[[], object] | HealthCheck


class Watchdog:
    """A check for `healthy=` that fails if `feed` was not called for `timeout` seconds.

    The time on standby does not count for work that runs only during a term: a function, a callback or `working()`.
    """

    def __init__(self, timeout: float) -> None:
        self.timeout = arguments.ttl("timeout", timeout)
        try:
            self._now = asyncio.get_running_loop().time
        except RuntimeError:
            self._now = SystemClock().now
        self._fed_at = self._now()
        self._feeder: ref[object] | None = None

    def feed(self) -> None:
        """Reports that the work makes progress. Makes no call; for any thread."""
        self._fed_at = self._now()
        self._feeder = ref(running_task() or threading.current_thread())

    def __call__(self) -> bool:
        """Whether it was fed in time."""
        return min(self._now() - self._fed_at, _WORKED_S.get()(self)) <= self.timeout

    def __repr__(self) -> str:
        return f"<Watchdog timeout={self.timeout:g}s>"


class Health:
    """Runs the checks of one candidate or member, and logs each change."""

    def __init__(
        self,
        sessions: Sessions,
        name: str,
        healthy: Healthy,
        ttl: float,
        *,
        exclusive: bool = True,
        stop_timeout: float | None = None,
    ) -> None:
        """`exclusive`: false for a seat in a party, which has no successor that must wait."""
        options = healthy if isinstance(healthy, HealthCheck) else HealthCheck(healthy)
        if stop_timeout is None:
            stop_timeout = ttl if exclusive else 0.0
        self.counts_standby: Callable[[Watchdog], bool] = lambda _: not exclusive
        """Whether the program must feed a watchdog while it holds nothing."""
        self._sessions, self._name = sessions, name
        self._check, self._failures = options.check, options.failures
        self._interval_s = options.interval or ttl / CHECKS_PER_TTL
        self.stop_timeout_s = stop_timeout if options.stop_timeout is None else options.stop_timeout
        self._pending: set[object] = set()
        self.unhealthy = False

    async def acquire[AnyHeld: Held](
        self, acquire: Callable[[], Awaitable[AnyHeld]], session: Session, *, wait: bool
    ) -> AnyHeld | None:
        """Calls `acquire` while the checks pass, and then checks its holder. None: it is unhealthy, and `wait` is false."""
        while True:
            if await self._passes() and (held := await self._campaign(acquire, session)) is not None:
                self.check_holder(held)
                return held
            if not wait:
                return None
            await session.run(self._name, asyncio.sleep(self._interval_s))

    def check_holder(self, held: Held) -> None:
        """Runs the checks until the hold ends, and makes it hand over if they fail."""
        held._hand_over_after(partial(self._until_failed, self._failures, holds=True), self.stop_timeout_s)

    async def _campaign[AnyHeld: Held](self, acquire: Callable[[], Awaitable[AnyHeld]], session: Session) -> AnyHeld | None:
        scope = asyncio.timeout(None)

        async def withdraw() -> None:
            await self._until_failed(1, holds=False)
            scope.reschedule(0)

        checking = session.start(withdraw())
        try:
            async with scope:
                held = await acquire()
        except TimeoutError:
            if not scope.expired():
                raise
            return None
        finally:
            checking.cancel()
        passed = False
        try:
            passed = await self._passes() and not held.ended.is_set()  # the last check may be an interval old
        finally:
            if not passed:
                await held.release()
        return held if passed else None

    async def _passes(self) -> bool:
        failure = await self._failure(worked_s=0.0)
        self._report(failure)
        return not failure

    async def _until_failed(self, limit: int, *, holds: bool) -> str:
        """Returns the reason when `limit` checks in a row have failed."""
        clock = asyncio.get_running_loop().time
        began = checked_at = clock()
        failures = 0
        while True:
            await asyncio.sleep(checked_at + self._interval_s - clock())
            checked_at = clock()
            failure = await self._failure(worked_s=checked_at - began if holds else 0.0)
            failures = failures + 1 if failure else 0
            if failures >= limit:
                self._report(failure)
                return f"it is unhealthy: {failure}"
            if failure:
                _LOG.info("%s: health check failed (%d of %d): %s", self._name, failures, limit, failure)

    def _report(self, failure: str) -> None:
        if failure and not self.unhealthy:
            _LOG.warning("%s: unhealthy, withdrawing until a check passes: %s", self._name, failure)
        elif self.unhealthy and not failure:
            if isinstance(self._check, Watchdog) and not self._check():  # only the time on standby has excused it
                _LOG.warning("%s: campaigning again although the watchdog is still not fed: its work may be stuck", self._name)
            else:
                _LOG.warning("%s: healthy again: the check has passed", self._name)
        self.unhealthy = bool(failure)

    async def _failure(self, *, worked_s: float) -> str:
        """Runs one check. Returns why it has failed; "": it has passed."""
        if len(self._pending) >= MAX_PENDING_CHECKS:
            return f"{MAX_PENDING_CHECKS} earlier checks have not returned"
        checking = asyncio.get_running_loop().create_task(self._run_check(worked_s))
        self._pending.add(checking)
        checking.add_done_callback(self._pending.discard)
        try:
            await asyncio.wait([checking], timeout=self._interval_s)
        finally:
            checking.cancel()
        if checking.done() and not checking.cancelled():
            return checking.result()
        return f"the check has not returned within {self._interval_s:g} s"

    async def _run_check(self, worked_s: float) -> str:
        _WORKED_S.set(lambda watchdog: inf if self.counts_standby(watchdog) else worked_s)
        check = self._check
        if isinstance(check, Watchdog):
            return "" if check() else f"the watchdog was not fed for {check.timeout:g} s"
        try:
            result = check() if iscoroutinefunction(check) else await self._call_blocking(check)
            if isawaitable(result):
                result = await result
            return "" if result else f"the check returned {result!r}"  # noqa: TRY300   # the truth of a value may raise, too
        except Exception as error:  # noqa: BLE001   # any exception of the check
            return f"the check raised {error!r}"

    async def _call_blocking(self, check: Callable[[], object]) -> object:
        """Calls a function that may block. It counts as pending until it returns, also if the caller is cancelled."""
        loop = asyncio.get_running_loop()
        outcome: Future[object] = Future()
        returned = asyncio.Event()

        def call() -> None:
            try:
                outcome.set_result(check())
            except Exception as error:  # noqa: BLE001   # raised on the event loop
                outcome.set_exception(error)
            finally:
                self._pending.discard(outcome)
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(returned.set)

        self._pending.add(outcome)
        self._sessions.start_thread(partial(copy_context().run, call))
        await returned.wait()
        return outcome.result()
