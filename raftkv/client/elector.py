"""Campaigns in the background, for programs that own their main loop. It is `Election.run`, as `leader_only`, in a task.

start --> candidate --elected--> on_started_leading --> leading --lost, failed, or stop--> on_stopped_leading --> resign
              ^-------------------------------------------- unless stopped ----------------------------------------'
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from inspect import isawaitable
from math import inf
from types import TracebackType
from typing import Self

from raftkv.client import forked, threads
from raftkv.client.blocking_methods import BlockingTwin
from raftkv.client.blocking_recipes import BlockingLeadership, off_loop
from raftkv.client.exit_handlers import HELD_LEASES
from raftkv.client.loop_thread import ThreadedCallback, close_on_loop, process_ends
from raftkv.client.pollers import POLL_INTERVAL_S, Pollers
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.errors import ClientClosedError, LostError, RaftKVError
from raftkv.recipes import arguments
from raftkv.recipes.dropped_cancellations import repeat_if_dropped
from raftkv.recipes.election import CALLBACK_TERM, Election, Leadership
from raftkv.recipes.health import Healthy
from raftkv.recipes.held import REQUESTED, describe, work_of
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.session import CLOSED
from raftkv.recipes.signal import PROCESS_ENDS, Signal
from raftkv.recipes.waiters import within
from raftkv.recipes.work import CALLING_THREAD, THREAD_TIMEOUT_S

RETRY_INTERVAL_S = 1.0
"""Pause before the next campaign after an error."""
MAX_POLLER_WAIT_S = 10.0
"""Without a health check, the end of a term waits at most this long for work that polls, which may be only a status page."""
_LOG = ClientLogger("elector", quiet=False)


class Elector:
    """A candidate that campaigns from `start` to `stop`, or during an `async with` block; see `Client.elector`.

    A forked child is no candidate until it calls `start` itself.
    """

    def __init__(
        self,
        election: Election,
        dispatcher: Callable[[], CallDispatcher],
        value: bytes | str,
        on_started_leading: Callable[[Leadership], object] | None,
        on_stopped_leading: Callable[[], object] | None,
        *,
        healthy: Healthy | None = None,
    ) -> None:
        """Called by `Client.elector`."""
        _check_callbacks(on_started_leading, on_stopped_leading, may_be_coroutine_function=True)
        self.name = election.name
        self._election = election
        self._get_dispatcher = dispatcher
        self._candidacy = election.campaign(arguments.data(value, "value"), healthy=healthy)
        self._on_started, self._on_stopped = on_started_leading, on_stopped_leading
        self._generation = forked.generation()
        self._campaign: asyncio.Task[None] | None = None
        self._ending: asyncio.Task[None] | None = None
        """Runs `on_stopped_leading`."""
        self._stopping = False
        self._leadership: Leadership | None = None
        self._disconnected = Signal()
        self._pollers = Pollers(self.name)
        self._set_polled(polled=on_started_leading is None)
        self._stop_deadline = inf
        """Limits the wait for work that polls, so that `stop` can return within its timeout."""
        if self._candidacy._health is not None:
            self._candidacy._health.overdue = self._pollers.overdue

    def _set_polled(self, *, polled: bool) -> None:
        """A program that polls `is_leader` runs its loop on standby, too, so a watchdog always counts.

        Another program reads it for its status. That delays `stop` only if a health check provides a `stop_timeout`.
        """
        self._pollers.only_with_token = not polled and self._candidacy._health is None
        if self._candidacy._health is not None:
            self._candidacy._health.works_on_standby = polled

    def __repr__(self) -> str:
        return describe(self, self.name, "stopped" if not self._running else "leader" if self._current() else "candidate")

    @property
    def is_leader(self) -> bool:
        """False as soon as the lease may have ended, by the clock, so also right after a pause. Makes no call; for any thread."""
        return self._poll(with_token=False) is not None

    @property
    def leadership(self) -> Leadership | None:
        """The leadership with its fencing token while `is_leader`, otherwise None."""
        return self._poll(with_token=True)

    def _poll(self, *, with_token: bool) -> Leadership | None:
        self._pollers.add_caller(with_token=with_token)  # first, because another thread may end the term at any time
        if (leadership := self._current()) is None:
            self._pollers.remove_caller()
        return leadership

    def _current(self) -> Leadership | None:
        if self._generation != forked.generation() and self._campaign is not None and not self._stopping:
            self._stopping = True
            _LOG.warning(
                "%s: the elector was started before a fork; call start() here to make this process a candidate", self.name
            )
        leadership = self._leadership
        if self._stopping or self._disconnected.is_set() or PROCESS_ENDS.is_set():
            return None
        return leadership if leadership is not None and leadership.remaining else None

    @property
    def _running(self) -> bool:
        return self._campaign is not None and not self._campaign.done() and self._generation == forked.generation()

    async def start(self) -> None:
        """Starts to campaign and returns at once, also while the cluster is unreachable. Raises RuntimeError if it is running."""
        if self._running:
            raise RuntimeError(f"the elector of {self.name} is running")
        dispatcher = self._get_dispatcher()
        self._generation, self._stopping, self._leadership = forked.generation(), False, None
        self._stop_deadline = inf
        self._disconnected = dispatcher.keepalives(self._election._disconnect_grace).grace_passed
        # Not a background task of the dispatcher, which waits for those: a callback may close the client.
        self._campaign = dispatcher.loop.create_task(self._run(), name=f"elector {self.name}")
        forked.keep_in_child(self._campaign)

    async def stop(self, timeout: float | None = None) -> None:
        """Withdraws the candidate. A leader waits for its callbacks, and then lets the next one lead. Idempotent.

        Raises:
            TimeoutError: The callbacks have not returned within `timeout` seconds. It resigns when they do.
        """
        seconds = arguments.optional_seconds("timeout", timeout)
        if seconds is not None:
            self._stop_deadline = asyncio.get_running_loop().time() + seconds / 2
            self._pollers.deadline = min(self._pollers.deadline, self._stop_deadline)
        campaign = await self._begin_stop()
        if campaign is not None and asyncio.current_task() not in {campaign, self._ending}:
            async with within(seconds, lambda: f"the elector of {self.name} has not stopped"):
                await asyncio.wait([campaign])

    async def _begin_stop(self) -> "asyncio.Task[None] | None":
        self._stopping = True
        if self._campaign is None or not self._running:
            return None
        self._pollers.excuse_caller()
        self._campaign.cancel()
        self._repeat_if_dropped()
        return self._campaign

    def _repeat_if_dropped(self) -> None:
        if self._campaign is not None and (leadership := self._leadership) is not None:
            repeat_if_dropped(self._campaign, lambda: self._leadership is leadership)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    async def _run(self) -> None:
        CALLING_THREAD.set(None)  # the thread that has called `start` does not wait for this task
        CALLBACK_TERM.set(None)
        failure = None
        while not self._stopping:
            try:
                await self._election._run(self._lead, self._candidacy)
            except ClientClosedError:
                return
            except RaftKVError as error:
                if type(error) is not failure:
                    failure = type(error)
                    _LOG.warning("%s: cannot campaign, retrying: %s", self.name, error)
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def _lead(self, leadership: Leadership) -> None:
        """One term. A loss and `stop` cancel it. It also ends when the cluster may have ended the lease with its connection."""
        leadership.check()
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as term:

                def end() -> None:
                    _LOG.warning("%s: disconnected for longer than disconnect_grace, resigning", self.name)
                    term.reschedule(0)
                    asyncio.get_running_loop().call_soon(self._repeat_if_dropped)

                self._disconnected.add_callback(end)
                try:
                    if not self._disconnected.announced:
                        await self._call_back(leadership)
                finally:
                    self._disconnected.remove_callback(end)

    async def _call_back(self, leadership: Leadership) -> None:
        leadership._polled = self._pollers
        work_of(leadership).excuse_poller = self._pollers.excuse_caller
        leadership.ended.add_callback(self._set_deadline)
        self._leadership = leadership
        try:
            await _call(self._on_started, leadership)
            if self._current():  # the callback may have caught the cancellation
                await leadership.ended.wait()
        except Exception as error:  # noqa: BLE001   # any exception of the callback
            if not (isinstance(error, LostError) and error.name == self.name):
                _LOG.exception("%s: on_started_leading failed, resigning", self.name)
        finally:
            self._leadership = None
            leadership._announce_release()
            self._ending = asyncio.get_running_loop().create_task(self._end_term())
            try:
                await _finished(self._ending)
                await self._wait_for_pollers(leadership)
            finally:
                if leadership._session.lost_reason == CLOSED:
                    await self._delay_close()

    async def _delay_close(self) -> None:
        """`Client.close` revokes the lease after this, so work that polls gets as much time as the block of a thread."""
        self._pollers.remove_caller()
        if self._pollers.working:
            loop = asyncio.get_running_loop()
            self._pollers.deadline = min(self._pollers.deadline, loop.time() + THREAD_TIMEOUT_S)
            await _finished(loop.create_task(self._pollers.stopped()))

    def _set_deadline(self) -> None:
        health = self._candidacy._health
        seconds = min(self._election._ttl, MAX_POLLER_WAIT_S) if health is None else health._stop_timeout_s
        self._pollers.deadline = min(asyncio.get_running_loop().time() + seconds, self._stop_deadline)

    async def _wait_for_pollers(self, leadership: Leadership) -> None:
        """Keeps the key until the work that began with a true `is_leader` has ended. Refuses an operator that gives up first."""
        self._pollers.remove_caller()
        while self._pollers.working and self._may_refuse(leadership):
            if not leadership._request_pending:
                _LOG.warning("%s: hand-over refused, leading again: %s", self.name, self._pollers.describe())
                self._candidacy._refuse_hand_over(leadership)
                return
            self._set_deadline()  # for a `stop` during this wait
            await asyncio.sleep(POLL_INTERVAL_S)
        if self._disconnected.announced:  # the cluster has ended the lease, so a wait protects nothing
            leadership._polled = None
        elif not leadership._key_lost:
            await self._pollers.stopped()

    def _may_refuse(self, leadership: Leadership) -> bool:
        """Whether an operator's request is the only reason for the end of the term."""
        health = self._candidacy._health
        if self._stopping or leadership._released or (health is not None and health.unhealthy):
            return False
        return leadership.lost_reason == REQUESTED

    async def _end_term(self) -> None:
        try:
            await _call(self._on_stopped)
        except Exception:  # noqa: BLE001   # any exception of the callback
            _LOG.exception("%s: on_stopped_leading failed", self.name)


async def _call(callback: Callable[..., object] | None, *args: object) -> None:
    if callback is not None and isawaitable(result := callback(*args)):
        await result


async def _finished(task: "asyncio.Task[None]") -> None:
    """Waits for a task. A cancellation takes effect only after that."""
    try:
        await asyncio.wait([task])
    finally:
        while not task.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([task])


def _check_callbacks(started: object, stopped: object, *, may_be_coroutine_function: bool) -> None:
    for name, callback, parameters in (("on_started_leading", started, ("leadership",)), ("on_stopped_leading", stopped, ())):
        if callback is not None:
            arguments.check_not_generator(name, callback)
            arguments.check_function(
                name, callback, may_be_coroutine_function=may_be_coroutine_function, called_with=parameters
            )


class BlockingElector(BlockingTwin[Elector]):
    """As `Elector`, for `with`. The callbacks run one after the other on a thread of their own, so they may block."""

    def __init__(
        self,
        make: Callable[..., Elector],
        on_started_leading: Callable[[BlockingLeadership], object] | None,
        on_stopped_leading: Callable[[], object] | None,
        *,
        healthy: Healthy | None = None,
    ) -> None:
        """Called by `BlockingClient.elector`."""
        _check_callbacks(on_started_leading, on_stopped_leading, may_be_coroutine_function=False)
        super().__init__(
            make(
                on_started_leading=partial(self._begin_term, on_started_leading),
                on_stopped_leading=lambda: self._on_thread(on_stopped_leading),  # also without one, to wait for the other
                healthy=off_loop(healthy),
            )
        )
        self.name = self._inner.name
        self._in_order: ThreadedCallback[[Callable[[], None]]] = ThreadedCallback(lambda call: call())
        self._callback_thread: int | None = None
        self._term: Leadership
        self._inner._set_polled(polled=on_started_leading is None)

    @property
    def is_leader(self) -> bool:
        """False as soon as the lease may have ended, by the clock, so also right after a pause. Makes no call."""
        return self._inner.is_leader

    @property
    def leadership(self) -> BlockingLeadership | None:
        """The leadership with its fencing token while `is_leader`, otherwise None."""
        leadership = self._inner.leadership
        return None if leadership is None else BlockingLeadership(leadership)

    def start(self) -> None:
        """Starts to campaign and returns at once, also while the cluster is unreachable. Raises RuntimeError if it is running."""
        HELD_LEASES.handle_signals()
        self._run(self._inner.start())

    def stop(self, timeout: float | None = None) -> None:
        """Withdraws the candidate. A leader waits for its callbacks, and then lets the next one lead. Idempotent.

        Raises:
            TimeoutError: The callbacks have not returned within `timeout` seconds. It resigns when they do.
        """
        self._inner._pollers.remove_caller()
        cannot_wait = threading.get_ident() == self._callback_thread or threads.in_hub()
        close_on_loop(self._inner._begin_stop() if cannot_wait else self._inner.stop(timeout))

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()

    async def _begin_term(self, callback: Callable[[BlockingLeadership], object] | None, leadership: Leadership) -> None:
        self._term = leadership
        await self._on_thread(callback, BlockingLeadership(leadership))

    async def _on_thread(self, callback: Callable[..., object] | None, *args: object) -> None:
        """Runs a callback after the earlier ones have returned, and raises its exception."""
        loop = asyncio.get_running_loop()
        outcomes: asyncio.Queue[BaseException | None] = asyncio.Queue(1)

        def call() -> None:
            work, failure = work_of(self._term), None
            self._callback_thread = work.callback_thread = threading.get_ident()
            CALLBACK_TERM.set(self._term)
            try:
                if callback is not None:
                    callback(*args)
            except BaseException as error:  # noqa: BLE001   # raised on the event loop
                failure = error
            self._callback_thread = work.callback_thread = None
            self._inner._pollers.remove_caller()
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(outcomes.put_nowait, failure)

        if process_ends():
            return
        self._in_order(call)
        if isinstance(error := await outcomes.get(), Exception):
            raise error
        if error is not None:
            raise RuntimeError(f"{error!r} does not end the program from a callback: use os._exit") from error
