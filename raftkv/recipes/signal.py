"""`Signal`, an event with callbacks; and `call_back`, which runs all callbacks of users.

An exception of a callback goes to the event loop's exception handler, which logs it. It affects neither other callbacks nor the
client.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from typing import Any, NoReturn

from raftkv.errors import InheritedError
from raftkv.recipes.arguments import check_function

PROCESS_ENDS = threading.Event()
"""Set before an exiting process revokes its leases. The exit is no failure, so no waiting task is woken and no callback runs."""
_RUNNING: set[asyncio.Task[Any]] = set()
"""The running coroutines of callbacks, because the event loop keeps only weak references to its tasks."""
_INHERITED: list[object] = []
"""Tasks of the parent process, whose destructors must not run in this one."""


def call_back[**P](callback: Callable[P, object], *arguments: P.args, **options: P.kwargs) -> None:
    """Calls a callback of the user on the running event loop; a coroutine function runs as a task. Does not raise its exceptions.

    SystemExit and KeyboardInterrupt end the program, as in any callback of asyncio, but only after the other callbacks have run.
    """
    if PROCESS_ENDS.is_set():
        return
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        callback(*arguments, **options)  # called by the user's own code, which gets the exception
        return
    try:
        result = callback(*arguments, **options)
    except Exception as error:  # noqa: BLE001   # any exception of the callback
        loop.call_exception_handler({"message": f"callback {callback!r} failed", "exception": error})
    except (SystemExit, KeyboardInterrupt) as end:
        loop.call_soon(_raise, end)
    else:
        if isinstance(result, Coroutine):
            task = loop.create_task(result)
            _RUNNING.add(task)
            task.add_done_callback(_RUNNING.discard)


def subscribe[**P](callbacks: dict[object, Callable[P, object]], callback: Callable[P, object]) -> Callable[[], None]:
    """Adds a callback, which may already be there. Returns an idempotent function that removes this entry."""
    key = object()
    callbacks[key] = callback

    def end() -> None:
        callbacks.pop(key, None)

    return end


def loop_of_child(what: str, replaced: asyncio.Task[None] | None) -> asyncio.AbstractEventLoop:
    """The event loop on which a forked child replaces a task of its parent. Raises InheritedError if none is running."""
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        raise InheritedError(what) from None
    keep_inherited(replaced)
    return loop


def keep_inherited(task: asyncio.Task[None] | None) -> None:
    """In a forked child: keeps a task of the parent, so that its `finally` blocks do not run here."""
    _INHERITED.append(task)


def is_method_call(work: Callable[..., object], args: tuple[object, ...]) -> bool:
    """Whether `work` was defined in a class, and the call is for an object of that class or for the class itself."""
    within = getattr(work, "__qualname__", "").rpartition(".")[0]
    if not args or not within or within.endswith("<locals>"):
        return False
    owner = args[0] if isinstance(args[0], type) else type(args[0])
    return any(each.__qualname__ == within and each.__module__ == work.__module__ for each in owner.__mro__)


def _raise(error: BaseException) -> NoReturn:
    raise error


def _never() -> bool:
    return False


class Signal:
    """Like asyncio.Event, with callbacks. They run within `set`, once, on the event loop's thread; see `call_back`.

    `due` computes from the clock whether the signal should already be set. So after a pause of the process `is_set` is right
    before any timer has run. It changes nothing, so any thread may call `is_set`.
    """

    __slots__ = ("_callbacks", "_due", "_process", "_set", "_waiters")

    def __init__(self, due: Callable[[], bool] = _never) -> None:
        self._set = False
        self._due = due
        self._process = os.getpid()
        self._callbacks: dict[Callable[[], object], None] = {}
        self._waiters: dict[asyncio.Future[None], None] = {}

    def is_set(self) -> bool:
        """Whether the signal is set, or due by the clock."""
        return self._set or self._due()

    @property
    def announced(self) -> bool:
        """Whether `set` was called, so that waiting tasks and callbacks have been notified."""
        return self._set

    def set(self) -> None:
        """Sets the signal, wakes waiting tasks and runs the callbacks."""
        if self._set or PROCESS_ENDS.is_set():
            return
        self._set = True
        callbacks, self._callbacks = self._callbacks, {}
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        for callback in callbacks:
            call_back(callback)

    def clear(self) -> None:
        """Resets the signal."""
        self._set = False

    async def wait(self) -> None:
        """Returns when the signal is set."""
        if self._settled():
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = None
        try:
            await waiter
        finally:
            del self._waiters[waiter]

    def add_callback(self, callback: Callable[[], object]) -> None:
        """Calls `callback` when the signal is set; at once if it already is. Raises ArgumentError."""
        check_function("callback", callback, may_be_coroutine_function=True)
        if self._settled():
            call_back(callback)
        else:
            self._callbacks[callback] = None

    def remove_callback(self, callback: Callable[[], object]) -> None:
        """Removes a callback."""
        self._callbacks.pop(callback, None)

    def _settled(self) -> bool:
        """Whether there is nothing to wait for. In a forked child no timer announces what is due."""
        return self._set or (self._process != os.getpid() and self._due())
