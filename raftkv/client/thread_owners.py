"""Identifies the threads that call blocking recipes, because the recipes themselves run on the client's thread."""

import asyncio
import sys
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from traceback import walk_stack

from raftkv.recipes.callers import ThreadOwner

_REQUEST: ContextVar[ThreadOwner | None] = ContextVar("raftkv_work", default=None)


class _Lifetime:
    """Only the thread's local data refers to this, so it is destroyed when the thread ends."""


class _Local(threading.local):
    def __init__(self) -> None:
        self.owner = ThreadOwner(threading.get_ident())
        self.lifetime = _Lifetime()


_LOCAL = _Local()


def current_owner() -> ThreadOwner:
    """Identifies the caller as an owner, which must not wait for itself.

    A thread of a pool may enter a block for one request and then serve the next, which may wait: another thread leaves the block.
    anyio (FastAPI) and `asyncio.to_thread` run each piece of work in a copy of its context, which distinguishes the requests. The
    main thread is in no pool, and the tasks of an event loop do wait for each other, whatever their contexts.
    """
    thread, owner = threading.get_ident(), _REQUEST.get()
    if owner is not None and owner.thread == thread:
        return owner
    if thread == threading.main_thread().ident or asyncio._get_running_loop() is not None:
        return _LOCAL.owner
    _REQUEST.set(owner := ThreadOwner(thread))
    return owner


def acquiring_owner() -> ThreadOwner:
    """As `current_owner`, for `acquire`."""
    owner = current_owner()
    owner.done = _end_of_caller()
    return owner


def _end_of_caller() -> Callable[[], bool]:
    """Returns a function that reports whether the caller's job in a ThreadPoolExecutor has ended, or else its thread."""
    for frame, _ in walk_stack(sys._getframe()):
        if frame.f_code.co_qualname == "_WorkItem.run" and (job := getattr(frame.f_locals.get("self"), "future", None)):
            done: Callable[[], bool] = job.done
            return done
    lifetime = weakref.ref(_LOCAL.lifetime)
    return lambda: lifetime() is None
