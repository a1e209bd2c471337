"""The bases of the blocking recipes: what a thread acquires and holds.

A thread cannot be cancelled from outside, so a `with` block continues after a lock was lost. Code that must stop then calls
`held.check()`, polls `held.lost`, or registers a callback with `held.lost.add_callback`. At the end of the block a LostError is
raised, unless another exception is already propagating. Fencing (`held.txn`, `held.guard`) works in any case.

A signal handler may raise when a function starts, a loop repeats or a C function returns. So no call may come between an acquisition
and the `try` that undoes it, or before the `try` of `__exit__`.
"""

import threading
from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import Any, Self

from raftkv.client import threads
from raftkv.client.blocking_methods import BlockingTwin, blocking, closing, direct, on_loop
from raftkv.client.exit_handlers import HELD_LEASES
from raftkv.client.loop_thread import ThreadedCallback, Undo, close_on_loop, run_on_loop, start_on_loop
from raftkv.recipes.acquisition import Acquirable
from raftkv.recipes.caller import ANY_THREAD, current_owner
from raftkv.recipes.held import Held, Token
from raftkv.recipes.open_blocks import OpenBlocks
from raftkv.recipes.signal import Signal
from raftkv.recipes.waiters import WaitingFor
from raftkv.recipes.work import Block


def thread_block() -> Block:
    """A main block of the calling thread that has not begun yet."""
    return Block(None, threading.get_ident(), main=True)


def abandon(held: Held, block: Block | None = None) -> None:
    """Ends a block whose start or end has failed at any point, and releases in the background. Idempotent.

    The key stays for all other work of the hold, also that of the calling thread.
    """

    async def release() -> None:
        if not held._over.done():
            await held._release_after_work()

    if block is not None:
        held._work.remove(block)
    held._queue_release()
    start_on_loop(release)


class BlockingRecipe[Inner](BlockingTwin[Inner]):
    """Base of the blocking recipes."""

    def _run[Result](self, work: Coroutine[Any, Any, Result], undo: Undo[Result] | None = None) -> Result:
        HELD_LEASES.handle_signals()  # before the wait: a client that waits for a lock already has a lease
        return run_on_loop(work, undo)


class BlockingSignal(BlockingRecipe[Signal]):
    """A condition that threads can poll, wait for or register callbacks for, such as the loss of a lock."""

    _noticed = False

    def is_set(self) -> bool:
        """Whether the signal is set, or due by the clock."""
        is_set = self._inner.is_set()
        self._noticed |= is_set
        return is_set

    def wait(self, timeout: float | None = None) -> bool:
        """Returns True when the signal is set, or False after `timeout` seconds."""
        is_set = threads.Event()
        remove = self._add(is_set.set)
        try:
            woken = is_set.wait(timeout)
            return self.is_set() or woken  # after a pause, no timer may have run yet
        finally:
            remove()

    def add_callback(self, callback: Callable[[], object]) -> None:
        """Calls `callback` when the signal is set, on a thread of its own: it may block and call the client."""
        self._noticed = True
        self._add(ThreadedCallback(callback))

    def _add(self, callback: Callable[[], object]) -> Callable[[], None]:
        async def add() -> None:
            self._inner.add_callback(callback)

        async def remove() -> None:
            self._inner.remove_callback(callback)

        self._run(add())
        return lambda: self._run(remove())


class BlockingHeld(BlockingRecipe[Held]):
    """A lock, a place in a semaphore, a leadership or the like, held by a thread.

    `ended`, `lost` and `at_risk` have the methods `is_set()`, `wait(timeout)` and `add_callback(function)`, for any thread.
    """

    def __init__(self, held: Held) -> None:
        super().__init__(held)
        self.name = held.name
        self.key = held.key
        self.token: Token = held.token
        """The fencing token. Send it to the protected resource, which rejects smaller ones."""
        self.lease = held.lease
        """The id of its lease. Keys that are put with this lease are deleted together with it."""
        self.lost = BlockingSignal(held.lost)
        """Set when it is lost or must be handed over; not set when it is released."""
        self.ended = BlockingSignal(held.ended)
        """Set when it is lost or released. The holder's helper threads wait for this one."""
        self.at_risk = BlockingSignal(held.at_risk)
        """Set while the lease has not been renewed for two thirds of its TTL."""
        self.hand_over_requested = BlockingSignal(held.hand_over_requested)
        """Set when an operator requests a hand-over. Code without a block should then release it."""
        self._blocks: OpenBlocks[Block] = OpenBlocks()

    def __enter__(self) -> Self:
        block = None
        try:
            block = thread_block()
            self._begin_block(block)
            self._blocks.enter(threading.get_ident(), block)
        except BaseException:
            self._abandon(block)
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        block = None
        entered = True
        try:
            entered = bool(self._blocks)
            if entered:
                block = self._blocks.find(threading.get_ident())
                self._blocks.discard(block)
                self._end_block(block, kind, self._inner._release_after_work)
            else:  # `ExitStack.push` and destructors leave without having entered
                self._release_after_work()
        except BaseException:
            if block is None and entered and self._blocks:
                block = self._blocks.find(threading.get_ident())
            self._abandon(block)
            raise

    def _on_closing(self) -> None:
        self._inner._queue_release()

    def _abandon(self, block: Block | None) -> None:
        """As `abandon`, but leaves the release to another open `with` block of this hold, if there is one."""
        work = self._inner._work
        if block is not None:
            self._blocks.discard(block)
            work.remove(block)
        if not any(each.main and each.thread != ANY_THREAD for each in work):
            abandon(self._inner)

    def _begin_block(self, block: Block) -> None:
        """Raises LostError if the hold has ended. Otherwise a release by another thread waits for `_end_block`."""
        self._inner._work.add(block)
        if not self.remaining:
            error = self._inner._end_error()
            self._inner._work.remove(block)
            self.release()
            raise error

    def _end_block(self, block: Block, kind: type[BaseException] | None, release: Callable[[], Awaitable[object]]) -> None:
        """Ends the block, and the hold by `release`. It waits only once, so that no wait follows an interruption.

        Raises LostError if the hold was lost during a block that ends normally.
        """
        was_lost = self._remove_block(block)

        async def leave() -> None:
            try:
                if was_lost and kind is None:
                    self._inner.check_lost()
            finally:
                await release()

        close_on_loop(leave())

    def _remove_block(self, block: Block) -> bool:
        """Returns whether the hold was lost. A withdrawn hand-over is no loss."""
        held = self._inner
        withdrawn = held._on_request_only and not held._request_pending
        if self.ended._noticed or self.lost._noticed:  # it may have returned early for that reason
            withdrawn = False
        held._work.remove(block)
        return held.lost.is_set() and not withdrawn

    @property
    def remaining(self) -> float:
        """The seconds for which it is held at least, even if no further renewal succeeds; 0 after its end."""
        return self._inner.remaining

    check = on_loop(Held.check)
    check_lost = on_loop(Held.check_lost)
    verify = blocking(Held.verify)
    guard = direct(Held.guard)
    txn = blocking(Held.txn)
    working = direct(Held.working)
    release = closing(Held.release)
    _release_after_work = closing(Held._release_after_work)


class BlockingAcquirable[AnyHeld: Held, Twin: "BlockingHeld"](BlockingRecipe[Acquirable[AnyHeld]]):
    """A lock, or something that is used like one: `with lock:`, or `lock.acquire()` and `lock.release()`. The owner is the
    thread, or the request that a thread of a web framework's pool works for.

    `waiting_for` may be set to a function, which is called with the key of the client that this one waits for.
    """

    def __init__(self, inner: Acquirable[AnyHeld], twin: Callable[[AnyHeld], Twin]) -> None:
        super().__init__(inner)
        self._twin = twin
        HELD_LEASES.handle_signals()  # here, because the threads that acquire it may not be the main thread
        self._blocks: OpenBlocks[tuple[Twin, Block]] = OpenBlocks()
        self.name = inner.name

    @property
    def waiting_for(self) -> WaitingFor | None:
        """Called on a thread of its own with the key that a wait is for, and again when that changes."""
        return self._inner.waiting_for

    @waiting_for.setter
    def waiting_for(self, callback: WaitingFor | None) -> None:
        self._inner.waiting_for = None if callback is None else ThreadedCallback(callback)

    def acquire(self, blocking: bool | None = None, timeout: float | None = None) -> Twin:  # noqa: FBT001 # as threading has it
        """Waits until this thread holds it. Release it with `release()` of the result or of this object.

        Args:
            blocking: False: do not wait for another holder. None: as given to the constructor.
            timeout: Maximum wait in seconds; 0: do not wait. None: as given to the constructor.

        Raises:
            TimeoutError: It was not acquired within `timeout`.
            NotAcquiredError: Another client or thread holds it, and `blocking` is false.
            HeldAlreadyError: This thread already holds it.
            NameConflictError: The name is in use for another kind of lock.
            ConnectError, DeadlineExceededError: The cluster did not respond within the client's timeout.
            LostError: The lease ended during the wait.
            ClientClosedError: The client was closed during the wait.
            WaitCancelledError: `cancel` was called.
        """
        held = None
        try:
            held = self._run(self._inner.acquire(blocking, timeout, owner=current_owner()), Held.release)
            return self._twin(held)
        except BaseException:
            if held is not None:
                abandon(held)
            raise

    def release(self) -> bool:
        """Releases what this thread has acquired through this object. Returns whether it has ended a hold.

        Raises:
            NotHolderError: Only another thread has a hold, as after `to_thread(lock.acquire)`. Call `release` of that result.
        """
        held = self._inner._callers.to_release(current_owner())
        if held is None:
            return False
        was_held = not held.lost.announced
        run_on_loop(held.release(), shield=held._queue_release)
        return was_held

    locked = blocking(Acquirable.locked)
    contenders = blocking(Acquirable.contenders)
    cancel = direct(Acquirable.cancel)

    def __enter__(self) -> Twin:
        block = thread_block()
        held = None
        try:
            held = self.acquire()
            held._begin_block(block)
            self._blocks.enter(threading.get_ident(), (held, block))
        except BaseException:
            if held is not None:
                self._blocks.discard((held, block))
                abandon(held._inner, block)
            raise
        return held

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        entry = None
        try:
            entry = self._blocks.find(threading.get_ident())
            self._blocks.discard(entry)
            held, block = entry
            held._end_block(block, kind, held._inner._release_after_work)
        except BaseException:
            held, block = entry or self._blocks.find(threading.get_ident())
            self._blocks.discard((held, block))
            abandon(held._inner, block)
            raise
