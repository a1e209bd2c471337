"""Identifies the task or thread that calls a recipe. Blocking recipes run on the client's thread, not on that of their caller."""

import asyncio
import gc
import sys
import threading
from contextvars import ContextVar
from itertools import compress, takewhile
from operator import itemgetter
from traceback import walk_stack
from types import FrameType

CALLING_THREAD: ContextVar[int | None] = ContextVar("raftkv_calling_thread", default=None)
"""The thread for which the blocking client makes the current call."""
ANY_THREAD = -1
"""As the caller: gevent's hub, which can wait for no block. As the thread of a block: any release ends the block."""
_REQUEST: ContextVar[ThreadOwner | None] = ContextVar("raftkv_work", default=None)
_LOCAL = threading.local()


class ThreadOwner:
    """A thread, or the request that a thread of a pool works for."""

    def __init__(self, thread: int) -> None:
        self.thread = thread


def running_loop() -> asyncio.AbstractEventLoop | None:
    """The event loop of this thread, if it has one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def running_task() -> asyncio.Task[object] | None:
    """The current task; None also on a thread without an event loop."""
    return asyncio.current_task() if running_loop() else None


def in_signal_handler() -> bool:
    """Whether the current code runs in a handler of `signal.signal`, and so has only interrupted the code of its thread.

    Python passes a handler the tuple (signal number, interrupted frame), and keeps it until the handler returns, whatever that does
    with its parameters. The search for the tuple is slow, so it covers only frames that have more references than others.
    """
    frames = list(map(itemgetter(0), walk_stack(sys._getframe(1))))
    counts = list(map(sys.getrefcount, frames))
    own = len(list(takewhile(lambda frame: frame.f_globals.get("__name__", "").startswith("raftkv."), frames)))
    first = own + 1  # the function that calls the client has not been interrupted
    shared = list(compress(frames[first:], map(min(counts).__lt__, counts[first:])))
    referrers = gc.get_referrers(*shared) if shared else []
    return any(type(each) is tuple and list(map(type, each)) == [int, FrameType] for each in referrers)


def current_owner() -> ThreadOwner:
    """Identifies the caller of a blocking recipe as an owner, which must not wait for itself.

    A thread of a pool may enter a block for one request and then serve the next, which may wait: another thread leaves the block.
    anyio (FastAPI) and `asyncio.to_thread` run each piece of work in a copy of its context, which distinguishes the requests. The
    main thread is in no pool, and the tasks of an event loop do wait for each other, whatever their contexts.
    """
    thread = threading.get_ident()
    owner = _REQUEST.get()
    if owner is not None and owner.thread == thread:
        return owner
    new = ThreadOwner(thread)
    if thread == threading.main_thread().ident or running_loop():
        owners: dict[str, ThreadOwner] = vars(_LOCAL)
        return owners.setdefault("owner", new)
    _REQUEST.set(new)
    return new
