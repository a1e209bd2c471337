"""A session: a lease that is kept alive, and the keys and background tasks that belong to it, as in etcd's concurrency package.

    open -----renewed-----> open
      |---- not renewed for two thirds of the TTL ----> at risk ----renewed----> open
      '---- TTL over, or the server no longer knows the lease ----> lost

The client counts the session as lost before the server lets the next client acquire the lock, provided that both clocks run at
the same speed. A process that was paused for longer than the TTL notices the loss when it continues. Writes that it sends before
that can be rejected by fencing tokens, or be waited for with `LeaseOptions.delay`.
"""

import asyncio
import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from math import ceil, inf, isinf
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol
from weakref import WeakKeyDictionary

from raftkv.errors import (
    ClientClosedError,
    ConnectError,
    DeadlineExceededError,
    LostError,
    OutcomeUnknownError,
    RaftKVError,
    RequestError,
)
from raftkv.pb import rpc
from raftkv.recipes.contenders import Owners
from raftkv.recipes.lease_keeper import LeaseKeeper, request_lease
from raftkv.recipes.lease_term import LeaseState
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.protocol import KV, SessionKV, UnaryKV
from raftkv.recipes.shared_reads import SharedReads
from raftkv.recipes.signal import Signal, call_back
from raftkv.recipes.trouble import Trouble

if TYPE_CHECKING:
    from raftkv.recipes.work import Work

UNDO_TIMEOUT_S = 0.5
"""How long a cancelled caller waits until its key is deleted; after that the session deletes it in the background."""
CLOSE_TIMEOUT_S = 2.0
"""How long `close` waits for the work of threads, and then until the lease is revoked."""
GRANT_MARGIN_S = 0.1
"""A KV with the client's timeout raises an error with the reason; it gets this much longer than the timeout to do so."""

UNREACHABLE_ERRORS = (ConnectError, DeadlineExceededError, OutcomeUnknownError)
"""The errors that calls raise while the cluster is unreachable."""

RETRY_INTERVAL_S = 0.1
"""Pause before a write with an unknown outcome is repeated."""
CLOSED = "its session was closed"
LOOP_ENDED = "the event loop that kept its lease alive has ended"
EXITING = "the process exits"
RAN_OUT = "its lease ran out"
INHERITED = "it belongs to the process that forked this one"

REVOKED_AT_EXIT: set[int] = set()
"""The leases that the exiting process revokes. They count as lost; an exit handler of the program can still get new ones."""

_LOG = ClientLogger("undo", quiet=False)


class SessionHold(Protocol):
    """What a session uses of a `Held`."""

    name: str
    lost_reason: str
    _EXCLUSIVE: bool
    _work: "Work"

    @property
    def _has_threads(self) -> bool: ...

    async def _finish_stopping(self) -> None: ...


class LeaseOptions(NamedTuple):
    """Times of a session's lease, in seconds."""

    ttl: float
    delay: float = 0.0
    """The server keeps the lease for this much longer than the session relies on it."""
    disconnect_grace: float | None = None
    """The lease ends this long after the client's connection has closed unexpectedly; None: a closed connection does not end it."""
    stop_time: float = 0.0
    """The time that the holder needs to stop after a loss. As `delay`, but it is not added to `disconnect_grace`."""


class Session:
    """Created by `open_session`. Belongs to one event loop."""

    def __init__(  # noqa: PLR0917 (only `open_session` calls it)
        self, store: KV, calls: UnaryKV, limit: float, lease: int, ttl: int, sent: float, delay: int = 0
    ) -> None:
        self.store = store
        """For waits that the caller has chosen, and for undoing. Its requests have no timeout."""
        self.calls = calls
        """For all other requests, which end within `limit` seconds."""
        self.limit = limit
        self.lease = lease
        self.ttl = ttl
        """Seconds, as the server granted them, without the delay."""
        self.at_risk = Signal(lambda: self._state() is LeaseState.AT_RISK)
        """Set while the lease has not been renewed for two thirds of its TTL."""
        self.lost = Signal(lambda: self._state() is LeaseState.LOST)
        """Set when the lease has ended, or may have."""
        self.lost_reason = ""
        self.abandoned = False
        """Whether its event loop has ended."""
        self.close_queued = False
        self.owners = Owners()
        self.shared_reads = SharedReads(store)
        self.on_risk: dict[Callable[[], None], None] = {}
        """Called whenever `at_risk` has changed."""
        self._process = os.getpid()
        self._loop = asyncio.get_running_loop()
        self._keeper = LeaseKeeper(self, partial(store.keep_alive, lease), sent_at=sent, ttl=ttl, delay=delay)
        self._closed = False
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._serial = 0
        self.holds: WeakKeyDictionary[SessionHold, None] = WeakKeyDictionary()
        self._keeper.start(self.start)

    @property
    def usable(self) -> bool:
        """Whether new keys can use its lease."""
        return not (self._closed or self.lost.is_set())

    @property
    def ending(self) -> bool:
        """Whether its renewals were cancelled, as all tasks are before their event loop closes. A new task would be left behind."""
        task = self._keeper.task
        return self._keeper.interrupted or task is None or task.cancelling() > 0

    @property
    def inherited(self) -> bool:
        """Whether this process was forked after the session was opened. The session then belongs to the parent: here it counts as
        lost, and nothing may end it.
        """
        return os.getpid() != self._process

    @property
    def remaining(self) -> float:
        """The seconds for which the lease lives at least."""
        return 0.0 if self._closed or self.close_queued or self.lost.is_set() else self._keeper.remaining

    def _state(self) -> LeaseState:
        """The state of the lease, by the clock."""
        if self.inherited or self.abandoned or self.lease in REVOKED_AT_EXIT:
            return LeaseState.LOST
        return LeaseState.REVOKED if self._closed else self._keeper.state

    def key(self, prefix: bytes) -> bytes:
        """A key under the prefix that no other client uses: named after the lease, with a number from the second key on."""
        self._serial += 1
        number = b"" if self._serial == 1 else b"-%x" % self._serial
        return prefix + b"%x" % self.lease + number

    def check(self, name: str) -> None:
        """Raises LostError if the lease has ended, even if no timer has run yet to notice it."""
        if self.inherited:
            raise LostError(name, INHERITED)
        if self.abandoned or self.lease in REVOKED_AT_EXIT:
            raise LostError(name, self.lost_reason or EXITING)
        if self._state() is LeaseState.LOST:
            self._lose(RAN_OUT)
        if self.lost.announced:
            raise LostError(name, self.lost_reason)

    def expired(self) -> None:
        """Called when a response has shown that the lease does not exist any more."""
        self._lose("its lease was revoked or ran out")

    async def close(self) -> None:
        """Notifies the holders of their loss, waits for their blocks, then revokes the lease, which deletes all keys of the session. Idempotent."""
        if self._closed:
            return
        self._closed = True
        was_lost = self.lost.announced
        self._lose(CLOSED)
        for task in list(self._tasks):
            await _cancelled(task)
        if not was_lost:
            await self._wait_for_work()
        if not (was_lost or self.at_work):
            with suppress(RaftKVError, TimeoutError):  # if the cluster is unreachable, the lease expires
                async with asyncio.timeout(CLOSE_TIMEOUT_S):
                    await self.store.revoke(self.lease)

    async def _wait_for_work(self) -> None:
        running = [held._work for held in self.holds if held._work.running]
        for work in running:
            work.give_up_after(CLOSE_TIMEOUT_S, lambda block: block.task is None)
            work.give_up_after(0, lambda block: block.needs_calling_thread)
            work.give_up_after(self._keeper.remaining, lambda _: True)
        for work in running:
            await work.stopped()

    @property
    def at_work(self) -> list[SessionHold]:
        """After `close`: the holds whose work has not left. Their lease must not be revoked yet."""
        return [held for held in self.holds if held._EXCLUSIVE and held.lost_reason == CLOSED and held._work.busy]

    def after_work(self, callback: Callable[[], object]) -> None:
        """Calls a function or coroutine function when no hold is `at_work`."""
        if holds := self.at_work:
            holds[0]._work.when(lambda: not holds[0]._work.busy, partial(self.after_work, callback))
        else:
            call_back(callback)

    def abandon(self) -> None:
        """Called when the event loop ends, and with it the renewals. The holders' tasks have ended, so this notifies none;
        a thread that checks finds the session lost.
        """
        self._closed = self.abandoned = True
        self.lost_reason = self.lost_reason or LOOP_ENDED
        self._keeper.stop()

    # --- LeaseOwner

    def on_lease_state(self, state: LeaseState) -> None:
        if state is LeaseState.LOST:
            self._lose(RAN_OUT)
        elif (state is LeaseState.AT_RISK) != self.at_risk.announced:
            (self.at_risk.set if state is LeaseState.AT_RISK else self.at_risk.clear)()
            for changed in self.on_risk:
                changed()

    def on_lease_not_found(self) -> None:
        self.expired()

    def _lose(self, reason: str) -> None:
        if self.lost.announced:
            return
        self.lost_reason = reason
        self._keeper.stop()
        for task in self._tasks:
            task.cancel()
        self.lost.set()

    # --- background tasks: work that must be finished even if its caller is cancelled

    def start[Result](self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Runs `work` in a task that continues if its caller is cancelled, but ends with the session."""
        task = self._loop.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._task_done)
        return task

    async def run[Result](self, name: str, work: Coroutine[Any, Any, Result]) -> Result:
        """Runs `work`, and cancels it if the caller is cancelled. Raises LostError if the session ended, ClientClosedError if the
        client was closed.
        """
        task = self.start(work)
        if self.lost.announced:  # the loss has cancelled only the earlier tasks
            task.cancel()
        try:
            return await self.wait(name, task)
        except asyncio.CancelledError:
            await _cancelled(task)
            raise

    async def wait[Result](self, name: str, task: asyncio.Task[Result]) -> Result:
        """Returns the result of a task, which continues if the caller is cancelled. Raises the same errors as `run`."""
        await asyncio.wait([task])
        return self._outcome(name, task)

    async def finish(self, task: asyncio.Task[None]) -> bool:
        """Waits for a task of `start` that ends a hold. The loss of the session has the same effect, so it is no error.

        The caller waits for at most `limit` seconds, or UNDO_TIMEOUT_S if it is cancelled; after that the work continues in the
        background. Returns whether it was finished by then.
        """
        try:
            await asyncio.wait([task], timeout=None if isinf(self.limit) else self.limit)
        except asyncio.CancelledError:
            await asyncio.wait([task], timeout=UNDO_TIMEOUT_S)
            raise
        if task.done() and not task.cancelled():
            task.result()
        return task.done()

    async def undo(self, work: Coroutine[Any, Any, Any], failure: BaseException) -> None:
        """Runs `work`, which undoes what a caller had begun before it failed with `failure`. Waits at most UNDO_TIMEOUT_S for it."""
        task = self.start(work)
        if not isinstance(failure, UNREACHABLE_ERRORS):  # otherwise the caller has already waited for an unreachable cluster
            await asyncio.wait([task], timeout=UNDO_TIMEOUT_S)

    async def give_up_key(self, key: bytes, attempt: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Repeats `attempt`, which deletes a key of the session, until its outcome is known.

        If the cluster refuses it, this raises the error, and the attempts continue in the background. Otherwise the key would
        block all other clients for as long as the lease is renewed.
        """
        try:
            await retry_until_known(attempt)
        except RequestError as refusal:
            if self.usable and not self.ending:
                self.start(self._outlast(refusal, key, attempt))
            raise

    async def _outlast(self, refusal: RequestError, key: bytes, attempt: Callable[[], Coroutine[Any, Any, object]]) -> None:
        trouble = Trouble(_LOG, key.decode(errors="backslashreplace"), failed="cannot delete the key", recovered="deleted")
        trouble.report(refusal)
        while trouble.error is not None:
            await trouble.pause()
            try:
                await retry_until_known(attempt)
            except RequestError as error:
                trouble.report(error)
            else:
                trouble.end()

    def _outcome[Result](self, name: str, task: asyncio.Task[Result]) -> Result:
        if task.cancelled():
            if self.lost_reason == CLOSED:
                raise ClientClosedError
            raise LostError(name, self.lost_reason)
        return task.result()

    def _task_done(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if not task.cancelled():
            task.exception()  # marks it as retrieved: without a caller, the end of the lease cleans up


async def open_session(store: SessionKV, calls: UnaryKV, limit: float, options: LeaseOptions) -> Session:
    """Grants a lease and starts a session with it. The TTL and the delay are rounded up to whole seconds.

    Raises:
        DeadlineExceededError: No lease was granted within `limit` seconds.
    """
    delay = ceil(max(options.delay, options.stop_time))

    async def grant() -> rpc.LeaseGrantResponse:
        try:
            async with asyncio.timeout(None if isinf(limit) else limit + GRANT_MARGIN_S):
                return await store.grant(ceil(options.ttl) + delay)
        except TimeoutError:
            raise DeadlineExceededError(f"the cluster has granted no lease within {limit:g} s") from None

    granted, sent = await request_lease(grant, delay=delay)
    session = Session(store, calls, limit, granted.ID, max(1, granted.TTL - delay), sent, delay)
    if options.disconnect_grace is not None:
        store.end_with_connection(granted.ID, options.disconnect_grace + ceil(options.delay), session.expired)
    return session


async def retry_until_known[Result](
    attempt: Callable[[], Coroutine[Any, Any, Result]], *, within: float | None = None
) -> Result:
    """Repeats an idempotent request until its outcome is known, but starts no attempt after `within` seconds.

    Without `within`, it also outlasts an outage with a client that does not wait for the cluster. That is for tasks that end with
    their session: a key that they failed to delete would block all other clients for as long as its lease is renewed.

    Raises:
        OutcomeUnknownError: It may have been executed, and later attempts have not shown the opposite.
    """
    clock = asyncio.get_running_loop().time
    end = inf if within is None else clock() + within
    doubt: OutcomeUnknownError | None = None
    while True:
        try:
            return await attempt()
        except OutcomeUnknownError as error:
            doubt = error
        except ConnectError, DeadlineExceededError:
            if doubt is None and within is not None:
                raise
        if doubt is not None and clock() + RETRY_INTERVAL_S >= end:
            raise doubt
        await asyncio.sleep(RETRY_INTERVAL_S)


async def _cancelled(task: asyncio.Task[Any]) -> None:
    task.cancel()
    await asyncio.wait([task])
