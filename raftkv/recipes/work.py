"""The work that a hold protects: its open `with` blocks. They end before the key is deleted.

the hold ends by                     a block of a task         a block of a thread      the key is deleted
a loss                               is cancelled              sees `lost`              by the cluster
a hand-over or bad health            is cancelled              sees `lost`              after the blocks have ended
a release by other code              is cancelled              sees `ended`             after the blocks have ended
a release by the block's own code    continues                 continues                at once

A block's own code includes all that inherits its context. For a task that leads, it includes only the calls that the task makes, and a
helper that it awaits. If it awaits other work together with a helper, that work ends first, or is cancelled after OTHER_WORK_TIMEOUT_S.
"""

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from math import isinf
from typing import Any
from weakref import ref

from raftkv.recipes.calling_tasks import calling_tasks
from raftkv.recipes.dropped_cancellations import repeat_if_dropped
from raftkv.recipes.signal import PROCESS_ENDS, Signal

CALLING_THREAD: ContextVar[int | None] = ContextVar("raftkv_calling_thread", default=None)
"""The thread for which the blocking client makes the current call."""
_ENCLOSING: ContextVar[tuple[ref["Block"], ...]] = ContextVar("raftkv_enclosing_blocks", default=())
"""The blocks in which the current code runs or was started."""
ANY_THREAD = -1
"""As the caller: gevent's hub, which can wait for no block. As the thread of a block: any release ends the block."""
CANCEL_AFTER_S = 0.05
"""After a release by other code, a block that waits for `ended` gets this time to end without an error."""
OTHER_WORK_TIMEOUT_S = 2.0
"""The time for `other` in `gather(other(), helper_that_resigns())` to end without an error."""
REPORT_AFTER_S = 5.0
"""After a loss, the block of a task that is still open after this time is logged."""
THREAD_TIMEOUT_S = 2.0
"""How long a release of a lock, or `close`, waits for the block of another thread. That thread may be waiting for the caller."""


class Block:
    """An open block of a thread, or of the current task."""

    def __init__(self, thread: int | None) -> None:
        self.thread = thread
        self.task = asyncio.current_task() if thread is None else None
        self.awaited = True
        """Whether the key stays until the block ends."""
        self._earlier_requests = 0 if self.task is None else self.task.cancelling()
        self._requests = 0

    @property
    def running(self) -> bool:
        """Whether a release must wait for it. The task of a fixture or a generator may end before its block does."""
        return self.awaited and (self.task is None or not self.task.done())

    def cancel(self) -> None:
        """Cancels the task, unless that is the caller, which gets an exception instead."""
        if self.task is not None and self.task is not asyncio.current_task() and not PROCESS_ENDS.is_set():
            self._requests += self.task.cancel()
            repeat_if_dropped(self.task, lambda: self._requests > 0)

    def uncancel(self) -> bool:
        """Takes back the requests of `cancel`. Returns whether there were some, and no others."""
        if self.task is None or not self._requests:
            return False
        for _ in range(self._requests):
            self.task.uncancel()
        self._requests = 0
        return self.task.cancelling() <= self._earlier_requests


class Work:
    """The open blocks of one hold. Threads may call `enter` and `remove`; all else runs on the event loop."""

    def __init__(self, check: Callable[[], None], check_lost: Callable[[], None], *, exclusive: bool) -> None:
        """The functions are the methods of the hold. `exclusive`: whether a successor must wait for this work."""
        self.exclusive = exclusive
        self.callback_thread: int | None = None
        """The thread that runs the body of a task's block, as for a blocking elector."""
        self.excuse_poller: Callable[[], object] = bool
        """As `excuse_caller`, for work that an elector's block waits for."""
        self._check, self._check_lost = check, check_lost
        self._blocks: list[Block] = []
        self._stopped: Signal | None = None

    @property
    def running(self) -> bool:
        """Whether a release must wait."""
        return any(block.running for block in self._blocks.copy())

    @property
    def has_block(self) -> bool:
        """Whether the end of a block will release the hold."""
        return bool(self._blocks)

    def enter(self, thread: int | None = None) -> Block:
        """Called at the start of a block; without `thread`, by its task."""
        block = Block(thread)
        self._blocks.append(block)
        _ENCLOSING.set((*(each for each in _ENCLOSING.get() if each() is not None), ref(block)))
        return block

    def remove(self, block: Block) -> None:
        """Called at the end of a thread's block, before the release."""
        self._blocks.remove(block)

    def leave(self, block: Block, kind: type[BaseException] | None) -> None:
        """Called at the end of a task's block, with the type of the exception that ends it.

        Raises:
            LostError: The block was cancelled because the hold has ended, or the hold was lost before it could be.
        """
        self.remove(block)
        if block.uncancel() and kind is asyncio.CancelledError:
            self._check()
        elif kind is None:
            self._check_lost()

    def excuse_releaser(self, task: asyncio.Task[Any] | None, *, leads: bool) -> None:
        """As `excuse_caller`, for a release by `task`. Must run in the context of that task."""
        for block in self._blocks.copy():
            if ref(block) in _ENCLOSING.get() and (block.task is None or not leads):
                block.awaited = False
        self._excuse(task, only_idle=leads)

    def awaits(self, task: asyncio.Task[Any] | None) -> bool:
        """Whether a running block waits for this task."""
        tasks = calling_tasks(task)
        return any(block.running and block.task in tasks for block in self._blocks.copy())

    def excuse_caller(self) -> None:
        """Called by code that ends the hold. Its own blocks are neither cancelled for that nor awaited."""
        self.excuse_poller()
        self._excuse(asyncio.current_task(), only_idle=True)

    def _excuse(self, task: asyncio.Task[Any] | None, *, only_idle: bool) -> None:
        if self._blocks:
            thread, tasks = CALLING_THREAD.get(), calling_tasks(task, only_idle=only_idle)
            runs_all = thread is not None and thread in {self.callback_thread, ANY_THREAD}
            for block in self._blocks.copy():
                if runs_all or block.task in tasks or (block.task is None and block.thread in {thread, ANY_THREAD}):
                    block.awaited = False
        self._notify()

    def cancel(self, *, only_awaited: bool = False) -> None:
        """Cancels the blocks of tasks."""
        for block in self._blocks.copy():
            if block.awaited or not only_awaited:
                block.cancel()

    def report_if_open(self, report: Callable[[], object]) -> None:
        """Calls `report` for each block of a task that is still open after REPORT_AFTER_S."""

        def check(block: Block, task: asyncio.Task[Any]) -> None:
            if block in self._blocks and not task.done() and not PROCESS_ENDS.is_set():
                report()

        for block in self._blocks.copy():
            if block.task is not None and not block.task.done():
                block.task.get_loop().call_later(REPORT_AFTER_S, check, block, block.task)

    def give_up_after(self, seconds: float, report: Callable[[], object] = bool, *, only_threads: bool = False) -> None:
        """Limits the wait of `stopped`. Calls `report` if a block is still running then."""

        def give_up() -> None:
            for block in self._blocks.copy():
                if block.running and (block.task is None or not only_threads):
                    block.awaited = False
                    report()
            self._notify()

        if not isinf(seconds):
            asyncio.get_running_loop().call_later(seconds, give_up)

    async def stopped(self) -> None:
        """Returns when no block is running."""
        if not self.running:
            return
        stopped = self._stopped = self._stopped or Signal()
        tasks = [block.task for block in self._blocks.copy() if block.task is not None]
        notify = partial(self._notify)  # distinct from the callback of another caller
        for task in tasks:
            task.add_done_callback(notify)
        try:
            await stopped.wait()
        finally:
            for task in tasks:
                task.remove_done_callback(notify)

    def _notify(self, _: object = None) -> None:
        if self._stopped is not None and not self.running:
            self._stopped.set()
