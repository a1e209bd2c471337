"""Signal handling of commands.

Ctrl-C ends the process immediately (raftkv_cli.main), unless a command has to clean up:

    run_interruptible()    for commands with an event loop: cancels their task
    keyboard_interrupts()  for blocking commands: raises KeyboardInterrupt
    cleanup_on_stop()      for commands with temporary files: SIGTERM and SIGHUP interrupt them, too
    SignalQueue            for commands that handle signals themselves: `lock` forwards them to its program

Signals that are ignored at the start stay ignored, so `nohup raftkv lock ...` survives the end of its terminal.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from types import FrameType, TracebackType
from typing import Any, Self

from raftkv._runtime.clock import SystemClock
from raftkv_cli.main import INTERRUPTED, exit_immediately

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
FORWARDED_SIGNALS = (*STOP_SIGNALS, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
"""Signals to forward to a program. Without a program, they keep their default action."""
BLOCKED_LOOP_S = 1.0
"""If the event loop has not handled a Ctrl-C within this time, the next one ends the process."""

Listener = Callable[[int], object]
Handler = Callable[[int, FrameType | None], object]

_interrupt_handlers: list[Handler] = []
"""The handlers of Ctrl-C, the innermost last. They are here even if SIGINT is ignored, as in a shell's background job."""


def run_interruptible[T](
    coroutine: Coroutine[Any, Any, T], *, loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None
) -> T:
    """Runs a coroutine like asyncio.run. Raises KeyboardInterrupt after Ctrl-C, once the coroutine has cleaned up.

    asyncio.run cancels the task from the signal handler, in the middle of any callback, which then fails and prints a traceback.
    Here the task is cancelled between two callbacks.
    """
    ctrl_c = _CtrlC()
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        try:
            return runner.run(ctrl_c.run(coroutine))
        except BaseException as error:
            if not ctrl_c.received and not isinstance(error, KeyboardInterrupt):
                raise
            _silence(runner.get_loop())
            raise KeyboardInterrupt from None


@contextmanager
def keyboard_interrupts() -> Iterator[None]:
    """Within this context, the first Ctrl-C raises KeyboardInterrupt, so that `finally` clauses run."""

    def interrupt(number: int, frame: FrameType | None) -> None:  # noqa: ARG001 - a signal handler
        signal.signal(signal.SIGINT, exit_immediately)
        raise KeyboardInterrupt

    with _interrupt_handler(interrupt):
        yield


@contextmanager
def cleanup_on_stop() -> Iterator[None]:
    """As `keyboard_interrupts`, also for SIGTERM and SIGHUP. After the cleanup, that signal ends the process."""
    received = 0

    def stop(number: int, frame: FrameType | None) -> None:
        nonlocal received
        if not received:  # timeout(1) sends its signal twice
            received = number
            _interrupt_handlers[-1](number, frame)

    try:
        with keyboard_interrupts(), _signal_handler(signal.SIGTERM, stop), _signal_handler(signal.SIGHUP, stop):
            yield
    finally:
        if received:
            signal.raise_signal(received)


class SignalQueue:
    """Collects signals within a `with` block. Signals without a listener are queued."""

    def __init__(self, numbers: Sequence[int]) -> None:
        self._numbers = numbers
        self._queued: list[int] = []
        self._listener: Listener | None = None
        self._loop = asyncio.get_running_loop()
        self._handlers = ExitStack()

    def __enter__(self) -> Self:
        for number in self._numbers:
            self._handlers.enter_context(_signal_handler(number, self._on_signal))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._handlers.close()

    @contextmanager
    def handled_by(self, listener: Listener) -> Iterator[None]:
        """Calls `listener` on the event loop with each signal."""
        self._listener = listener
        queued, self._queued = self._queued, []
        for number in queued:
            listener(number)
        try:
            yield
        finally:
            self._listener = None

    def _on_signal(self, number: int, frame: FrameType | None) -> None:  # noqa: ARG002 - a signal handler
        self._loop.call_soon_threadsafe(self._receive, number)

    def _receive(self, number: int) -> None:
        if self._listener is None:
            self._queued.append(number)
        else:
            self._listener(number)


class _CtrlC:
    """Cancels a task on each Ctrl-C, so a second one also interrupts a long cleanup."""

    def __init__(self) -> None:
        self.received = False
        self._clock = SystemClock()
        self._unhandled_since: float | None = None
        self._loop: asyncio.AbstractEventLoop
        self._task: asyncio.Task[Any] | None

    async def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs the coroutine, and cancels it on Ctrl-C."""
        self._loop = asyncio.get_running_loop()
        self._task = asyncio.current_task()
        with _interrupt_handler(self._interrupt):
            return await coroutine

    def _interrupt(self, number: int, frame: FrameType | None) -> None:  # noqa: ARG002 - a signal handler
        now = self._clock.now()
        if self._unhandled_since is None:
            self._unhandled_since = now
        elif now - self._unhandled_since > BLOCKED_LOOP_S:
            os._exit(INTERRUPTED)
        self._loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        self.received = True
        self._unhandled_since = None
        if self._task is not None:
            self._task.cancel()


def _silence(loop: asyncio.AbstractEventLoop) -> None:
    """Stops the loop from reporting errors and from waiting for threads, such as those in a DNS lookup."""
    loop.set_exception_handler(lambda *_: None)
    loop.set_default_executor(ThreadPoolExecutor())


@contextmanager
def _interrupt_handler(handler: Handler) -> Iterator[None]:
    _interrupt_handlers.append(handler)
    try:
        with _signal_handler(signal.SIGINT, handler):
            yield
    finally:
        _interrupt_handlers.remove(handler)


@contextmanager
def _signal_handler(number: int, handler: Handler) -> Iterator[None]:
    """Installs a signal handler within this context, unless the signal is ignored. Only the main thread can do that."""
    before = signal.getsignal(number)
    if before is signal.SIG_IGN or threading.current_thread() is not threading.main_thread():
        yield
        return
    signal.signal(number, handler)
    try:
        yield
    finally:
        signal.signal(number, before)
