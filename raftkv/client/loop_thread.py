"""The background thread with the event loop of all blocking clients of a process, and their callbacks.

The thread starts on first use. A forked child does not have the parent's threads, so it starts its own, with a new event loop.

When the interpreter exits, only daemon threads and destructors still make calls. A daemon thread ends with its call, silently; a
destructor gets ClientClosedError, because no thread can be started any more.
"""

import asyncio
import atexit
import logging
import sys
import threading
from _thread import RLock
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from contextvars import copy_context
from typing import Any

from raftkv.client import forked, threads
from raftkv.client.event_loop import OwnLoop
from raftkv.client.exit_handlers import HELD_LEASES
from raftkv.errors import ClientClosedError, RaftKVError
from raftkv.recipes.caller import ANY_THREAD, CALLING_THREAD

type Undo[Result] = Callable[[Result], Coroutine[Any, Any, object]]
Shield = Callable[[], object]
THREAD_NAME = "raftkv-client"


class LoopThread:
    """An event loop in a daemon thread, until `stop`."""

    def __init__(self) -> None:
        self._started: set[asyncio.Task[object]] = set()
        created: list[OwnLoop | Exception] = []
        creating = threads.original("_thread", "allocate_lock")()
        creating.acquire()

        def create_and_run() -> None:
            # A new loop logs. A signal handler that interrupted that in the caller's thread would hold logging's lock during its call.
            try:
                created.append(loop := OwnLoop())
            except Exception as error:  # noqa: BLE001   # raised in the caller's thread
                created.append(error)
                return
            finally:
                creating.release()
            loop.run_forever()

        self._ended = threads.start(create_and_run, THREAD_NAME)
        creating.acquire()
        if isinstance(created[0], Exception):
            raise created[0]
        self._loop = created[0]

    def run[Result](
        self, coroutine: Coroutine[Any, Any, Result], undo: Undo[Result] | None = None, *, shield: Shield | None = None
    ) -> Result:
        """Runs the coroutine on the event loop and returns its result. If the wait is interrupted, the coroutine is cancelled.

        Any other thread may call this, also from a coroutine of another event loop, which it blocks.
        `undo` gets a result that the caller does not get, because it was interrupted at the last moment.
        With `shield`, an interruption ends only the wait, and the coroutine continues in the background. That idempotent function
        is called on the calling thread as soon as it is certain that the coroutine will run.

        Raises:
            RaftKVError: The caller is this thread itself.
        """
        try:
            self.check_allowed()
        except RaftKVError:
            coroutine.close()
            raise
        done = threads.Event()
        tasks: list[asyncio.Task[Result]] = []

        def start() -> None:
            tasks.append(self._loop.create_task(coroutine))
            tasks[0].add_done_callback(lambda _: done.set())

        def abandon() -> None:
            for task in tasks:
                self._cancel(task, undo)

        def detach() -> None:
            if not tasks:  # a signal came before `start` was scheduled
                context.run(start)
            self._keep(tasks[0])
            tasks[0].add_done_callback(_ignore_error)

        on_queued = shield or bool
        context = copy_context()
        context.run(CALLING_THREAD.set, ANY_THREAD if threads.in_hub() else threading.get_ident())
        try:
            try:
                on_queued()
                self._loop.call_soon_threadsafe(start, context=context)
                done.wait()
            finally:
                if HELD_LEASES.signals_due:  # only the main thread can, not the loop's
                    HELD_LEASES.handle_signals()
            if tasks[0].cancelled():
                raise CancelledError  # noqa: TRY301   # asyncio's own error would cancel a task of the caller
            return tasks[0].result()
        except BaseException:
            on_queued()
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(detach if shield else abandon)
            _end_daemon_thread()
            raise

    def start(self, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Starts `work` after the caller's earlier calls have started, and on behalf of no thread. Does not wait."""

        def start() -> None:
            CALLING_THREAD.set(None)
            task = self._loop.create_task(work())
            self._keep(task)
            task.add_done_callback(_ignore_error)

        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(start)

    def _cancel[Result](self, task: asyncio.Task[Result], undo: Undo[Result] | None) -> None:
        if not task.cancel() and not task.cancelled() and task.exception() is None and undo is not None:
            self.run_or_start(undo(task.result()))

    def check_allowed(self) -> None:
        """Raises RaftKVError if the caller is this thread itself."""
        if threads.own_name() == THREAD_NAME:
            raise RaftKVError(
                "a blocking call is not allowed on the client's own thread, where it would wait for itself: "
                "call it from another thread"
            )

    def run_or_start(self, coroutine: Coroutine[Any, Any, object], shield: Shield = bool) -> None:
        """As `run` with `shield`, but on this thread itself it only starts the coroutine."""
        if threads.own_name() != THREAD_NAME:
            self.run(coroutine, shield=shield)
            return
        shield()
        self._keep(self._loop.create_task(coroutine))

    def _keep(self, task: asyncio.Task[Any]) -> None:
        self._started.add(task)
        task.add_done_callback(self._started.discard)

    def stop(self) -> None:
        """Cancels all tasks and ends the thread."""
        with suppress(CancelledError):
            self.run(_end_everything())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._ended.wait()
        self._loop.close()


def _ignore_error(task: asyncio.Task[Any]) -> None:
    """For a task that has no caller left."""
    if not task.cancelled():
        task.exception()


class _LoopThreadHolder:
    """The LoopThread of this process."""

    def __init__(self) -> None:
        # reentrant: a signal handler or destructor may interrupt the start of the thread, and use the client
        self._lock = RLock()
        self._running: LoopThread | None = None
        self._inherited: list[LoopThread] = []
        self.process_ends = False

    def get(self) -> LoopThread:
        _end_daemon_thread()
        with self._lock:
            if self._running is None:
                self._start()
            assert self._running is not None
            return self._running

    def _start(self) -> None:
        if sys.is_finalizing():
            raise ClientClosedError
        started = LoopThread()
        if self._running is None:
            self._running = started
        else:  # by what has interrupted this
            started.stop()

    def reset_in_child(self) -> None:
        """In a forked child: keeps the parent's event loop unchanged, so that it is not finalized (`forked`)."""
        self._lock = RLock()
        self.process_ends = False
        if self._running is not None:
            self._inherited.append(self._running)
            self._running = None

    def stop(self) -> None:
        """Called when the interpreter exits."""
        self.process_ends = True
        self._stop_thread()

    def _stop_thread(self) -> None:
        with self._lock:
            running, self._running = self._running, None
        if running is not None:
            running.stop()

    @contextmanager
    def temporary(self) -> Iterator[None]:
        """Ends the thread after a block that has started it, and has closed all of its clients. The next call starts a new one."""
        was_running = self._running is not None
        yield
        if was_running:
            return
        self._stop_thread()
        for thread in threading.enumerate():
            if thread.name in {THREAD_NAME, forked.IMPORTER}:
                thread.join()


async def _end_everything() -> None:
    """Cancels all other tasks, waits for them, and lets the clients end (`CallDispatcher.end_with_loop`)."""
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
    loop = asyncio.get_running_loop()
    await loop.shutdown_asyncgens()
    await forked.close_all(loop)
    with suppress(RuntimeError):  # Python may start no thread at its exit, by when it has joined those of the executor
        await loop.shutdown_default_executor()


_HOLDER = _LoopThreadHolder()
forked.register_at_fork(after_in_child=_HOLDER.reset_in_child)
atexit.register(_HOLDER.stop)
temporary_loop_thread = _HOLDER.temporary


def process_ends() -> bool:
    """Whether the interpreter exits."""
    return _HOLDER.process_ends


def _outlives_program() -> bool:
    """Whether the process ends and the caller is a daemon thread: beside the main thread, only those are left then."""
    return _HOLDER.process_ends and threading.current_thread() is not threading.main_thread()


def _end_daemon_thread() -> None:
    """Ends the calling thread if the process ends. SystemExit prints no traceback, except in a destructor."""
    if _outlives_program():
        raise SystemExit


def loop_thread() -> LoopThread:
    """The LoopThread of this process, started if necessary. Raises ClientClosedError if no thread can be started any more."""
    return _HOLDER.get()


def run_on_loop[Result](
    work: Coroutine[Any, Any, Result], undo: Undo[Result] | None = None, *, shield: Shield | None = None
) -> Result:
    """Runs the coroutine on the LoopThread of this process and returns its result; see `LoopThread.run`."""
    try:
        thread = loop_thread()
    except BaseException:
        work.close()
        raise
    return thread.run(work, undo, shield=shield)


def close_on_loop(work: Coroutine[Any, Any, object], shield: Shield = bool) -> None:
    """Runs work that closes or releases something. It continues in the background if the caller is interrupted.

    A destructor may call this at any time, also on the client's own thread, which does not wait, and when no thread can be started
    any more, which ends everything anyway.
    """
    try:
        thread = loop_thread()
    except BaseException as error:
        work.close()
        if isinstance(error, ClientClosedError) or _outlives_program():
            return
        raise
    thread.run_or_start(work, shield)


def start_on_loop(work: Callable[[], Coroutine[Any, Any, object]]) -> None:
    """Cleans up for an interrupted caller; see `LoopThread.start`. Without a LoopThread, this process has nothing open."""
    thread = _HOLDER._running
    if thread is not None:
        thread.start(work)


# --- callbacks

_LOG = logging.getLogger(__name__)


class ThreadedCallback[**P]:
    """Runs a callback on a thread of its own, so that it may block and call the client.

    On the client's thread it would delay all renewals and responses. Calls of one callback stay in order; different callbacks run
    in parallel.
    """

    def __init__(self, callback: Callable[P, object]) -> None:
        self._callback = callback
        self._reset()

    def _reset(self) -> None:
        self._generation = forked.generation()
        self._lock = RLock()
        self._due: deque[Callable[[], object]] = deque()
        self._running = False

    def __call__(self, *arguments: P.args, **options: P.kwargs) -> None:
        """Schedules a call and returns at once."""
        if self._generation != forked.generation():  # the running thread was the parent's
            self._reset()
        with self._lock:
            self._due.append(lambda: self._callback(*arguments, **options))
            if self._running:
                return
            self._running = True
        threads.start_callback(self._run)

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._due:
                    self._running = False
                    return
                call = self._due.popleft()
            try:
                report_errors(call)
            except SystemExit:
                _LOG.exception(
                    "%r raised SystemExit, which does not end the program from a callback: use os._exit", self._callback
                )


def report_errors(callback: Callable[[], object]) -> None:
    """Calls a callback and logs its exceptions. A coroutine function runs on a new event loop."""
    try:
        result = callback()
        if isinstance(result, Coroutine):
            asyncio.run(result)
    except Exception:  # noqa: BLE001   # any exception of the callback
        _LOG.exception("a callback failed")
