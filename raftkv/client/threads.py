"""Threads and events that work with and without gevent's monkey patches, also if those are applied later, as gunicorn does.

gevent turns threads into greenlets of one thread. An event loop in a greenlet would be visible to all others, because asyncio keeps
the running loop for each thread; it would not renew leases while a greenlet computes; and it would continue in a forked child. So:

    the client's own threads    are threads of the operating system, and use the original functions of the standard library
    a greenlet that waits       yields to its hub, and is woken by `run_callback_threadsafe` (gevent 21.1)
    callbacks and log lines     are greenlets of the main thread, because gevent's locks can hang if two threads contend for them

gevent is used only if the program has imported it.
"""

import sys
import threading
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any
from weakref import WeakKeyDictionary

_NAMES: dict[int, str] = {}
"""The threads that `start` has started, by `ident`."""
_KEPT_HUBS: WeakKeyDictionary[Any, object] = WeakKeyDictionary()
_MAIN_HUB: list[Any] = []
"""The hub of the main thread, once it is known."""


def patched() -> bool:
    """Whether gevent has patched the standard library."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and hasattr(monkey, "is_anything_patched") and monkey.is_anything_patched()


def may_be_patched() -> bool:
    """Whether the program has imported gevent."""
    return "gevent" in sys.modules


def original(module: str, name: str) -> Any:
    """An attribute of an imported module of the standard library, as it is without gevent."""
    return sys.modules["gevent.monkey"].get_original(module, name) if patched() else getattr(sys.modules[module], name)


def ident() -> int:
    """Identifies the calling thread of the operating system."""
    return int(original("_thread", "get_ident")())


def own_name() -> str | None:
    """The name of the calling thread; None: `start` has not started it."""
    return _NAMES.get(ident())


def reset_in_child() -> None:
    """In a forked child: forgets the threads of the parent."""
    _NAMES.clear()


def start(work: Callable[[], object], name: str) -> Event:
    """Runs `work` in a daemon thread of the operating system. Returns an event for its end. Raises RuntimeError at exit."""
    ended = Event()

    def run() -> None:
        _NAMES[ident()] = name
        try:
            work()
        finally:
            _NAMES.pop(ident(), None)
            ended.set()

    if may_be_patched() and own_name() is None and _hub() is None:  # the program may make no call after the patches
        subscribers = import_module("gevent.events").subscribers
        if _on_gevent_event not in subscribers:
            subscribers.append(_on_gevent_event)
    if may_be_patched():  # a threading.Thread that was started before the patches fails at its end
        original("_thread", "start_new_thread")(run, ())
    else:
        threading.Thread(target=run, name=name, daemon=True).start()
    return ended


def hand_to_gevent(work: Callable[[], object]) -> bool:
    """On one of the client's own threads under gevent, starts `work` in a greenlet of the main thread. Returns whether it did."""
    if not _MAIN_HUB or own_name() is None or not sys.modules["gevent.monkey"].is_module_patched("threading"):
        return False
    _MAIN_HUB[0].loop.run_callback_threadsafe(sys.modules["gevent"].spawn, work)
    return True


def start_callback(work: Callable[[], object]) -> None:
    """Starts code of the program where it may block."""
    if not hand_to_gevent(work):
        start(work, "raftkv-callback")


def _on_gevent_event(event: object) -> None:
    if isinstance(event, sys.modules["gevent.events"].GeventDidPatchAllEvent):
        _hub()


def in_hub() -> bool:
    """Whether the caller is gevent's hub, in which signal handlers usually run. While it waits, no greenlet runs."""
    hub = _hub()
    return hub is not None and sys.modules["gevent"].getcurrent() is hub


def _hub() -> Any:
    """The hub of the calling thread; None: it has no greenlets."""
    if not patched() or own_name() is not None:
        return None
    hub = sys.modules["gevent"].get_hub()
    if hub not in _KEPT_HUBS:  # without an active watcher, a hub raises LoopExit instead of waiting for another thread
        watcher = _KEPT_HUBS[hub] = hub.loop.async_()
        watcher.start(bool)
        if hub.main_hub:
            _MAIN_HUB[:] = [hub]
    return hub


class Event(threading.Event):
    """An event between threads and greenlets. It holds no lock, so signal handlers, destructors and forked children may use it.

    It also counts as set while `due` is true; see `raftkv.recipes.signal.Signal`.
    """

    def __init__(self, due: Callable[[], bool] = bool) -> None:  # without super(), because all methods are replaced
        self._flag = False
        self._due = due
        self._waiters: dict[object, Callable[[], object]] = {}

    def is_set(self) -> bool:
        return self._flag or self._due()

    def set(self) -> None:
        self._flag = True
        for key in self._waiters.copy():
            if (wake := self._waiters.pop(key, None)) is not None:
                wake()

    def clear(self) -> None:
        self._flag = False

    def wait(self, timeout: float | None = None) -> bool:
        key = object()
        sleep, self._waiters[key] = _sleep_and_wake(
            None if timeout is None or timeout > threading.TIMEOUT_MAX else max(timeout, 0)
        )
        try:
            return self.is_set() or sleep()
        finally:
            self._waiters.pop(key, None)


def _sleep_and_wake(timeout: float | None) -> tuple[Callable[[], bool], Callable[[], object]]:
    """Returns a function that blocks the caller, and one with which any thread ends that, once."""
    hub = _hub()
    if hub is not None and not in_hub():
        event = import_module("gevent.event").Event()
        return partial(event.wait, timeout), partial(hub.loop.run_callback_threadsafe, event.set)
    lock = original("_thread", "allocate_lock")()
    lock.acquire()
    return partial(lock.acquire, timeout=-1 if timeout is None else timeout), lock.release
