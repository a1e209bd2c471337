"""Campaigns in the background, for programs that own their main loop.

Each term is a hold (`raftkv.recipes.held`). Its main block lasts from `on_started_leading` to the end of `on_stopped_leading`.
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from inspect import isawaitable
from math import inf, isfinite
from types import TracebackType
from typing import Literal, Self

from raftkv.client import forked, threads
from raftkv.client.blocking_methods import BlockingTwin
from raftkv.client.blocking_recipes import BlockingLeadership, off_loop
from raftkv.client.exit_handlers import HELD_LEASES
from raftkv.client.loop_thread import ThreadedCallback, close_on_loop, process_ends, run_on_loop
from raftkv.client.pollers import Pollers
from raftkv.client.transport.dispatcher import CallDispatcher
from raftkv.errors import ClientClosedError, LostError, RaftKVError, RequestError
from raftkv.recipes import arguments
from raftkv.recipes.caller import CALLING_THREAD
from raftkv.recipes.election import CALLBACK_TERM, Election, Leadership
from raftkv.recipes.health import Healthy
from raftkv.recipes.held import describe, is_loss
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.session import CLOSE_TIMEOUT_S
from raftkv.recipes.signal import PROCESS_ENDS, Signal
from raftkv.recipes.trouble import Trouble
from raftkv.recipes.waiters import within
from raftkv.recipes.work import FOLLOW_INTERVAL_S, Block

RETRY_INTERVAL_S = 1.0
"""Pause before the next campaign after an error."""
POLLERS_WAIT_S = 10.0
"""How long `stop` waits for pollers, unless the program has set a longer `stop_timeout`."""
_LOG = ClientLogger("elector", quiet=False)


@dataclass(frozen=True, slots=True)
class ElectorStatus:
    """An elector at one moment, for status pages and metrics."""

    state: Literal["stopped", "candidate", "leader", "stopping"]
    """`stopping`: its term has ended, but it keeps its key for work that has not left."""
    token: int | None = None
    """The fencing token in the states `leader` and `stopping`."""

    @property
    def is_leader(self) -> bool:
        """Whether the state is `leader`."""
        return self.state == "leader"


class _Working[Term: (Leadership, BlockingLeadership)]:
    """The block of `Elector.working`. A `contextmanager` would also be a decorator, whose function would run on standby."""

    def __init__(self, current: Callable[[], Term | None]) -> None:
        self._current: Callable[[], Term | None] = current
        self._open: list[tuple[str, AbstractContextManager[None]]] = []
        """Not an ExitStack, whose reference cycles would keep an interrupted block open until a garbage collection."""

    def __enter__(self) -> Term | None:
        term = self._current()
        if term is None:
            return None
        block = term.working()
        try:
            block.__enter__()
        except LostError:
            return None
        self._open.append((term.name, block))
        return term

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> bool:
        if not self._open:
            return False
        name, block = self._open.pop()
        try:
            block.__exit__(kind, error, trace)
        except LostError:
            return True
        return is_loss(error, name)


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
        self._candidacy._outlasts_refusals = True
        self._on_started, self._on_stopped = on_started_leading, on_stopped_leading
        self._generation = forked.generation()
        self._campaign: asyncio.Task[None] | None = None
        self._ending: asyncio.Task[None] | None = None
        """Runs `on_stopped_leading`."""
        self._stopping = False
        self._leadership: Leadership | None = None
        self._disconnected = Signal()
        self._block: Block
        """The main block of the last term."""
        self._pollers = Pollers()
        if self._candidacy._health is not None:
            self._candidacy._health.counts_standby = self._pollers.is_feeder_overdue

    def __repr__(self) -> str:
        return describe(self, self.name, "stopped" if not self._running else "leader" if self._current() else "candidate")

    @property
    def is_leader(self) -> bool:
        """False as soon as the lease may have ended, by the clock, so also right after a pause. Makes no call; for any thread.

        After a true result, the next leader waits until this task or thread reads again or ends. For monitoring, read `status`.
        """
        return self._pollers.read(self._current) is not None

    @property
    def leadership(self) -> Leadership | None:
        """The leadership with its fencing token while `is_leader`, otherwise None."""
        return self._pollers.read(self._current)

    @property
    def status(self) -> ElectorStatus:
        """For monitoring, from any thread. Unlike `is_leader` and `leadership`, it never delays a hand-over, so it protects no work."""
        if not self._running:
            return ElectorStatus("stopped")
        term = self._leadership
        if term is None or term._over.done() or term._is_lost_by_clock():
            return ElectorStatus("candidate")
        return ElectorStatus("leader" if self._current() is term else "stopping", int(term.token))

    def working(self) -> AbstractContextManager[Leadership | None]:
        """For `with elector.working() as leadership:` in any task or thread. On standby, `leadership` is None.

        Otherwise the block is work of the term; see `Held.working`. A LostError of this election only ends the block.
        """
        self._pollers.active = False
        return _Working(self._current)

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
        self._disconnected = dispatcher.keepalives(self._election._disconnect_grace).grace_passed
        # Not a background task of the dispatcher, which waits for those: a callback may close the client.
        self._campaign = dispatcher.loop.create_task(self._run(), name=f"elector {self.name}")
        forked.keep_in_child(self._campaign)

    async def stop(self, timeout: float | None = None) -> None:
        """Withdraws the candidate. A leader waits for its work, and then lets the next one lead. Idempotent.

        In a `working()` block it waits only for the callbacks, and in a task or thread that the block has started it returns at once.
        The key stays for the block.
        Without a `timeout`, the call waits for readers of `is_leader` only for 10 s, or for a longer `stop_timeout`.

        Raises:
            TimeoutError: The work has not left within `timeout` seconds. It resigns when it has.
        """
        seconds = arguments.optional_seconds("timeout", timeout)
        campaign = await self._begin_stop()
        work = () if self._leadership is None else self._leadership._work
        from_helper = any(each.running and each.encloses_caller and not (each.main or each.is_caller) for each in work)
        if campaign is not None and not from_helper and asyncio.current_task() not in {campaign, self._ending}:
            async with within(seconds, lambda: f"the elector of {self.name} has not stopped"):
                await self._wait_for(campaign, has_timeout=seconds is not None)

    async def _wait_for(self, campaign: asyncio.Task[None], *, has_timeout: bool) -> None:
        """A poller may be an idle thread of a web server, for which a program must not wait forever before it closes the client."""
        term = self._leadership
        if term is None:
            await asyncio.wait([campaign])
            return
        if any(block.running and (block.interrupted or (block.is_caller and not block.main)) for block in term._work):
            await term._work.stopped(lambda block: block.running and block.main)
            return
        health = self._candidacy._health
        limits = (POLLERS_WAIT_S, term._stop_timeout_s, health.stop_timeout_s if health else 0.0)
        await term._work.wait(campaign, inf if has_timeout else max(filter(isfinite, limits)))
        await term._work.wait(campaign, except_for=self._pollers.block)
        term._log_wait()

    async def _begin_stop(self) -> asyncio.Task[None] | None:
        self._stopping = True
        if self._campaign is None or not self._running:
            return None
        if (term := self._leadership) is not None:
            term._work.keep_for_threads(self._block)
        self._campaign.cancel()
        if term is not None:
            self._block.cancellable = False  # a second cancellation would interrupt the callback's clean-up
            for each in term._work:
                if not each.main:
                    each.excuse_caller()
            term._stop()
            term._work.changed()
        return self._campaign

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
        trouble = Trouble(_LOG, self.name, failed="cannot campaign", recovered="leads after the failed campaigns")
        while not self._stopping:
            try:
                term = await self._candidacy.acquire()
                trouble.end()
                await self._hold(term)
            except LostError:
                if not self._disconnected.announced:
                    continue
            except ClientClosedError:
                return
            except RaftKVError as error:
                trouble.report(error)
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def _hold(self, term: Leadership) -> None:
        """Leads, resigns, and waits for overdue work, beside which this copy must not lead again. Raises LostError."""
        try:
            await self._lead(term)
            while kept := await self._refuse_hand_over(term):
                term = kept
                await self._lead(term)
        finally:
            if process_ends():  # only daemon threads are left
                term._work.excuse(lambda _: True)
            elif term._session.ending:  # the event loop ends, which closes the client
                term._work.give_up_after(CLOSE_TIMEOUT_S, lambda block: block is self._pollers.block)
            await _finished(asyncio.get_running_loop().create_task(_resign(term)))
        if not self._stopping:
            await term._work.stopped(lambda block: block.busy and block is not self._pollers.block)
        term.check_lost()

    async def _refuse_hand_over(self, term: Leadership) -> Leadership | None:
        """Called after the callbacks. If an operator gives up while only pollers are left, returns a new term with the same key."""
        health, polling = self._candidacy._health, self._pollers.block
        while term._work.running and term._on_request_only and not (self._stopping or (health and health.unhealthy)):
            if not term._request_pending and all(block is polling for block in term._work if block.running):
                _LOG.warning("%s: hand-over refused, leading again: it has waited for %s", self.name, polling)
                successor = term._with_same_key()
                if health is not None:
                    health.check_holder(successor)
                return successor
            await asyncio.wait([term._over], timeout=FOLLOW_INTERVAL_S)
        return None

    async def _lead(self, term: Leadership) -> None:
        """Runs both callbacks. The term also ends when the cluster may have ended the lease with its connection."""

        def on_disconnected() -> None:
            _LOG.warning("%s: disconnected for longer than disconnect_grace, resigning", self.name)
            term._stop(inf, reason="it was disconnected for longer than disconnect_grace", grace_s=0)

        if term.ended.is_set() or self._disconnected.announced:
            return
        block = term._enter()
        self._block = block
        self._pollers.begin_term(term)
        self._leadership = term
        self._disconnected.add_callback(on_disconnected)
        try:
            await self._start_term(term)
        except asyncio.CancelledError:
            if not block.uncancel():
                raise
        finally:
            block.uncancel()
            self._pollers.remove_caller()
            if not term._stopping:
                term._stop()
            self._disconnected.remove_callback(on_disconnected)
            self._ending = asyncio.get_running_loop().create_task(self._end_term())
            self._ending.add_done_callback(lambda _: term._work.remove(block))
            term._work.move(block, self._ending)
            await _finished(self._ending)

    async def _start_term(self, term: Leadership) -> None:
        try:
            await _call(self._on_started, term)
            if self._current():  # the callback may have caught the cancellation
                await term.ended.wait()
        except Exception as error:  # noqa: BLE001   # any exception of the callback
            if not is_loss(error, self.name):
                _LOG.exception("%s: on_started_leading failed, resigning", self.name)

    async def _end_term(self) -> None:
        try:
            await _call(self._on_stopped)
        except Exception:  # noqa: BLE001   # any exception of the callback
            _LOG.exception("%s: on_stopped_leading failed", self.name)


async def _resign(term: Leadership) -> None:
    with suppress(RequestError):  # the session logs a refusal, and deletes the key later
        await term._release_after_work()


async def _call(callback: Callable[..., object] | None, *args: object) -> None:
    if callback is not None and isawaitable(result := callback(*args)):
        await result


async def _finished(task: asyncio.Task[None]) -> None:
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
                on_started_leading=lambda term: self._on_thread(on_started_leading, BlockingLeadership(term)),
                on_stopped_leading=lambda: self._on_thread(on_stopped_leading),  # also without one, to wait for the other
                healthy=off_loop(healthy),
            )
        )
        self.name = self._inner.name
        self._in_order: ThreadedCallback[[Callable[[], None]]] = ThreadedCallback(lambda call: call())
        self._callback_thread: int | None = None

    @property
    def is_leader(self) -> bool:
        """False as soon as the lease may have ended, by the clock, so also right after a pause; see `Elector.is_leader`."""
        return self._inner.is_leader

    @property
    def leadership(self) -> BlockingLeadership | None:
        """The leadership with its fencing token while `is_leader`, otherwise None."""
        leadership = self._inner.leadership
        return None if leadership is None else BlockingLeadership(leadership)

    @property
    def status(self) -> ElectorStatus:
        """For monitoring, from any thread; see `Elector.status`."""
        return self._inner.status

    def working(self) -> AbstractContextManager[BlockingLeadership | None]:
        """For `with elector.working() as leadership:` in any thread. On standby, `leadership` is None; see `Elector.working`."""
        self._inner._pollers.active = False
        return _Working(lambda: self.leadership)

    def start(self) -> None:
        """Starts to campaign and returns at once, also while the cluster is unreachable. Raises RuntimeError if it is running."""
        HELD_LEASES.handle_signals()
        run_on_loop(self._inner.start(), lambda _: self._inner.stop())

    def stop(self, timeout: float | None = None) -> None:
        """Withdraws the candidate. A leader waits for its work, and then lets the next one lead. Idempotent.

        It does not wait for `working()` blocks of the calling thread or its event loop. The key stays until they have left.
        Without a `timeout`, it waits for readers of `is_leader` only for 10 s, or for a longer `stop_timeout`.

        Raises:
            TimeoutError: The work has not left within `timeout` seconds. It resigns when it has.
        """
        cannot_wait = threading.get_ident() == self._callback_thread or threads.in_hub()
        close_on_loop(self._inner._begin_stop() if cannot_wait else self._inner.stop(timeout), self._on_closing)

    def _on_closing(self) -> None:
        self._inner._stopping = True
        self._inner._pollers.remove_caller()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            self.stop()
        except BaseException:
            self._inner._pollers.remove_caller()
            self._ensure_closing(lambda inner: None if inner._stopping else inner.stop())
            raise

    async def _on_thread(self, callback: Callable[..., object] | None, *args: object) -> None:
        """Runs a callback after the earlier ones have returned, and raises its exception."""
        loop = asyncio.get_running_loop()
        outcomes: asyncio.Queue[BaseException | None] = asyncio.Queue(1)

        def call() -> None:
            failure = None
            self._callback_thread = self._inner._block.thread = threading.get_ident()
            CALLBACK_TERM.set(self._inner._leadership)
            try:
                if callback is not None:
                    callback(*args)
            except BaseException as error:  # noqa: BLE001   # raised on the event loop
                failure = error
            self._callback_thread = self._inner._block.thread = None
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
