"""The sessions of a client. Recipes with the same `LeaseOptions` share one session, which is opened on first use.

So acquiring a lock costs one write, and releasing it another, without a lease of its own. When a session is lost, everything that
uses its lease is lost, and the next call opens a new one.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from math import inf
from operator import call
from random import Random
from typing import Any, NoReturn

from raftkv.errors import ClientClosedError, HeldAlreadyError, LeaseNotFoundError, RaftKVError
from raftkv.pb.update import UpdateRequest, UpdateResponse
from raftkv.recipes.contenders import Owners
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.protocol import SessionKV, UnaryKV
from raftkv.recipes.session import UNDO_TIMEOUT_S, UNREACHABLE_ERRORS, LeaseOptions, Session, open_session
from raftkv.recipes.shared_reads import SharedReads
from raftkv.recipes.trouble import SharedBackoff

Undo = Callable[[], Coroutine[Any, Any, None]]
FINISH_TIMEOUT_S = 5.0
"""How long a client that ends waits for the work of `undo`."""
_LOG = ClientLogger("undo", quiet=False)


class Sessions:
    """The sessions of one client on one event loop."""

    def __init__(self, store: SessionKV, dependency: Callable[[], object] = bool) -> None:
        """`dependency`: returns the object that the sessions depend on. When it returns another one, as in a forked child, they are
        forgotten.
        """
        self.store = store
        """Its requests have no timeout."""
        self.calls: UnaryKV = store
        """For requests that do not wait for other clients; see `limit_calls`."""
        self.limit = inf
        self.key_owners = Owners()
        self.start_thread: Callable[[Callable[[], object]], object] = call
        """Starts a function of the program that may block."""
        self.watches_interrupted: Callable[[], bool] = bool
        """Returns whether the watches wait for a new connection. For any thread."""
        self.is_connected: Callable[[], bool] = bool
        """Returns whether the cluster has responded since the last failure."""
        self.update: Callable[[UpdateRequest], Awaitable[UpdateResponse | None]] | None = None
        """Sends an atomic update, as `calls` would. It returns None if the server is not raftkv."""
        self.may_limit_claims: Callable[[bytes], Awaitable[bool]] | None = None
        """Returns whether a quota may reject the claims of the items with a prefix."""
        self.last_unlimited = (b"", -inf)
        """The last prefix for which that was false, and the event loop's time then."""
        self.rng = Random(0)  # noqa: S311 (no secret)
        """For pauses. A client replaces it with its own."""
        self.cache_backoff = SharedBackoff()
        """For the caches that the cluster refuses."""
        self._by_name: dict[type, dict[str, Any]] = {}
        self._shared_reads = SharedReads(store)
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._undoing: dict[Undo, tuple[str, asyncio.Task[None]]] = {}
        self._dependency = dependency
        self._last_dependency: object = None
        self._sessions: dict[LeaseOptions, Session] = {}
        self._openings: dict[LeaseOptions, asyncio.Task[Session]] = {}
        self._owners: set[tuple[object, object]] = set()
        self._closed = False

    def __reduce__(self) -> NoReturn:
        """Fails, because recipes use the connections of their client."""
        raise TypeError("locks, queues and other recipes cannot be pickled: pickle their client, and make them again from that")

    def limit_calls(self, calls: UnaryKV, seconds: float) -> None:
        """From now on recipes use `calls`, whose requests end within `seconds`, except for waits for other clients."""
        self.calls, self.limit = calls, seconds

    async def get(self, options: LeaseOptions) -> Session:
        """Returns an open session with these options."""
        self._reset_if_replaced()
        session = self._sessions.get(options)
        if session is not None and session.usable:
            return session
        opening = self._openings.get(options)
        if opening is None:
            if self._closed:
                raise ClientClosedError
            opening = self._openings[options] = asyncio.get_running_loop().create_task(self._open(options))
            opening.add_done_callback(_mark_retrieved)
        await asyncio.wait([opening])  # not cancelled with this caller; Python 3.14's `shield` would log a later error
        return opening.result()

    async def _open(self, options: LeaseOptions) -> Session:
        try:
            session = await open_session(self.store, self.calls, self.limit, options)
            session.owners = self.key_owners
            session.shared_reads = self._shared_reads
            self._sessions[options] = session
            return session
        finally:
            self._openings.pop(options, None)

    async def use[Result](self, options: LeaseOptions, work: Callable[[Session], Awaitable[Result]]) -> Result:
        """Runs `work` with an open session. Repeats it with a new one if the lease turns out to have ended unnoticed."""
        while True:
            session = await self.get(options)
            try:
                return await work(session)
            except LeaseNotFoundError:
                # Outside of this task, because a loss does not cancel the task that announces it, which may be in a hold's block.
                asyncio.get_running_loop().call_soon(session.expired)
                await asyncio.sleep(0)

    def by_name[State](self, kind: type[State]) -> dict[str, State]:
        """State that all recipe objects of this client with one name share. Its users delete their entries."""
        self._reset_if_replaced()
        return self._by_name.setdefault(kind, {})

    def _reset_if_replaced(self) -> None:
        current = self._dependency()
        if current is not self._last_dependency:
            self._last_dependency = current
            self._sessions = {}
            self._openings = {}
            self._shared_reads = SharedReads(self.store)
            self._tasks, self._undoing = {}, {}
            self._owners = set()
            self._by_name = {}

    async def close(self) -> None:
        """Ends all sessions, which deletes their keys."""
        self._reset_if_replaced()
        self._closed = True
        self.excuse_caller()
        if self._openings:
            await asyncio.wait([*self._openings.values()])
        async with asyncio.TaskGroup() as closing:
            for session in self._sessions.values():
                closing.create_task(session.close())
        await self.finish_undoing()

    def queue_close(self) -> None:
        """Called on the thread that closes the client, before the event loop gets the call. No new work begins from then on."""
        for session in self._sessions.copy().values():
            session.close_queued = True
            for held in session.holds.copy():
                held._work.note_caller()

    def excuse_caller(self) -> None:
        """Called by the code that closes the client, so that `close` does not wait for the blocks that this code is in."""
        self._reset_if_replaced()
        for session in self._sessions.values():
            for held in list(session.holds):
                held._work.excuse_caller()

    def revoke_after_work(self, revoke: Callable[[list[int]], object]) -> list[int]:
        """After `close`: returns the leases under which work has not left, and calls `revoke` for each when it has."""
        at_work = [session for session in self._sessions.values() if session.at_work]
        for session in at_work:
            session.after_work(partial(revoke, [session.lease]))
        return [session.lease for session in at_work]

    def of_lease(self, lease: int) -> Session | None:
        """The open session with this lease."""
        self._reset_if_replaced()
        return next((session for session in self._sessions.values() if session.lease == lease and session.usable), None)

    async def abandon(self) -> list[int]:
        """Called when the event loop ends, and with it all renewals. First lets the planned ends wait for their threads.

        Returns the leases under which threads still work. They must not be revoked yet.
        """
        sessions = list(self._sessions.values())
        for held in [held for session in sessions for held in session.holds]:
            await held._finish_stopping()
        at_work = [session.lease for session in sessions if any(held._has_threads for held in session.holds)]
        for session in self._sessions.values():
            session.abandon()
        return at_work

    # --- writes that the end of a lease does not undo

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `work` in a task that outlives its caller and all sessions."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        task.add_done_callback(_mark_retrieved)
        return task

    async def undo(self, undo: Undo, what: str, failure: BaseException | None) -> None:
        """As `Session.undo`, but it continues until the client ends. `undo` is called again if its task was cancelled."""
        task = self._start_undoing(undo, what)
        if not isinstance(failure, (*UNREACHABLE_ERRORS, GeneratorExit)):
            await asyncio.wait([task], timeout=UNDO_TIMEOUT_S)

    def _start_undoing(self, undo: Undo, what: str) -> asyncio.Task[None]:
        async def run() -> None:
            try:
                await undo()
            except RaftKVError as error:
                _LOG.error("%s has failed: %s", what, error)
            self._undoing.pop(undo, None)

        task = self.start(run())
        self._undoing[undo] = what, task
        return task

    async def finish_undoing(self) -> None:
        """Called before the client disconnects. Waits for the tasks of `start` and `undo`, and logs what remains undone."""
        self._reset_if_replaced()
        for undo, (what, task) in list(self._undoing.items()):
            if task.cancelled():
                self._start_undoing(undo, what)
        with suppress(TimeoutError):
            async with asyncio.timeout(FINISH_TIMEOUT_S):
                while self._tasks:
                    await asyncio.wait(list(self._tasks))
        for what, _ in self._undoing.values():
            _LOG.error("%s may have failed: the client has ended before the cluster accepted it", what)
        self._undoing.clear()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks))

    # --- owners (tasks or threads), to detect that one would wait for itself

    def reject_reentry(self, resource: object, name: str, owner: object) -> None:
        """Raises HeldAlreadyError if the owner already holds the resource."""
        self._reset_if_replaced()  # in a forked child, a thread has the same number as the one of the parent
        if (resource, owner) in self._owners:
            raise HeldAlreadyError(name)

    def add_owner(self, resource: object, owner: object) -> None:
        """Records that the owner holds the resource."""
        self._owners.add((resource, owner))

    def remove_owner(self, resource: object, owner: object) -> None:
        """Records that the owner no longer holds the resource."""
        self._owners.discard((resource, owner))


def _mark_retrieved(task: asyncio.Task[Any]) -> None:
    """Keeps asyncio from logging the exception of a task that all callers have given up."""
    if not task.cancelled():
        task.exception()
