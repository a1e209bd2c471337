"""Finds the main block on whose behalf other code releases a hold, so that this block continues.

A block's own code includes all that inherits its context. After `stop_timeout` or `working()`, a callback of the event loop is
excepted, because no block can await it. For a task that leads, its own code includes only the calls that the task makes, and a helper that it
awaits. If it awaits other work together with a helper, that work ends first.
"""

import asyncio
import sys
from typing import Any

from raftkv.recipes._compat.calling_tasks import awaiting, calling_tasks, is_awaited_by_thread, is_called_by_handler
from raftkv.recipes._compat.holds import Hold
from raftkv.recipes._compat.pollers import POLL_INTERVAL_S, THREAD_TIMEOUT_S
from raftkv.recipes._compat.private_names import enabled
from raftkv.recipes.caller import ANY_THREAD, CALLING_THREAD, running_task

_DELEGATING = frozenset({"__enter__", "__exit__", "__aenter__", "__aexit__", "enter_context", "enter_async_context"})


def on_close(held: Hold) -> None:
    """Called by the code that closes the client."""
    if enabled():
        _excuse(held, asyncio.current_task(), only_idle=True)


def on_release(held: Hold, *, from_inside: bool) -> bool:
    """Called by the code that releases. Returns `from_inside`, corrected: whether the work may be waiting for this call."""
    work = held._work
    if not enabled() or not work.running:
        return from_inside
    releaser = asyncio.current_task()
    by_context = not held._LEADS and not (held._is_explicit and is_called_by_handler(releaser))
    work.excuse(lambda block: block.main and block.encloses_caller and (block.task is None or by_context))
    if not held._LEADS and held._stop_timeout_s is None and not held.ended.announced:
        work.give_up_after(THREAD_TIMEOUT_S, lambda block: block.main and block.task is None, held._log_overlap)

    def excuse_when_idle() -> bool:
        _excuse(held, releaser, only_idle=held._LEADS)
        is_awaited = any(block.main and block.running and block.task in calling_tasks(releaser) for block in work)
        if is_awaited:
            asyncio.get_running_loop().call_later(POLL_INTERVAL_S, excuse_when_idle)
        return is_awaited

    if excuse_when_idle() and not work.declared:
        return False
    return from_inside or is_awaited_by_thread(releaser)


def on_check_in_grace(held: Hold) -> None:
    """A LostError ends a `gather` and its block before the grace does, so no cancellation would reach the other tasks of that `gather`."""

    def cancel_rest(gather: Any) -> None:
        declared = awaiting([block.task for block in held._work])
        for child in gather._children:
            if isinstance(child, asyncio.Task) and child not in declared and not child.cancelling():
                child.cancel()

    for block in held._work:
        if enabled() and block.main and block.running and block.task and block.encloses_caller:
            outside = awaiting([block.task])
            for future in awaiting([running_task()]):
                if hasattr(future, "_children") and future not in outside:
                    future.add_done_callback(cancel_rest)


def _excuse(held: Hold, caller: asyncio.Task[Any] | None, *, only_idle: bool) -> None:
    if held._pollers is not None:
        held._pollers.excuse_caller()
    tasks = calling_tasks(caller, only_idle=only_idle)
    held._work.excuse(lambda block: block.main and (block.task in tasks or CALLING_THREAD.get() == ANY_THREAD))


def block_site() -> object:
    """For `OpenBlocks`: the frame with the `with` statement, or the context manager that enters and leaves on its behalf.

    Unlike the task or thread, that is the same at both ends of a block.
    """
    frame = sys._getframe(2).f_back if enabled() else None  # also None if C code calls, such as atexit
    if frame is None or frame.f_code.co_name not in _DELEGATING:
        return frame
    manager = frame.f_locals.get("self")
    return getattr(manager, "_exit_callbacks", manager)  # which `ExitStack.pop_all` moves to the new stack
