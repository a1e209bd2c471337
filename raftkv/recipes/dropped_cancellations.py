"""Repeats a cancellation that `asyncio.wait_for` has dropped, and finds the task that waits in it.

In Python 3.11, `wait_for` returns the result of a call that has ended before the cancelled task runs again. A loop over calls that
need no waiting, such as `wait_for(queue.get(), 1)` on a full queue, therefore ignores most cancellations, and would work after a loss.
"""

import asyncio
import gc
import inspect
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

_SUSPENDED = frozenset({"coroutine", "coroutine_wrapper", "generator", "async_generator", "async_generator_asend"})


class _WaitFor(NamedTuple):
    coroutine: Any
    call: asyncio.Future[Any]

    @property
    def has_returned(self) -> bool:
        """Whether it has passed on the result of its call, or an error other than a cancellation."""
        return self.coroutine.cr_frame is None and not self.call.cancelled()


def repeat_if_dropped(task: asyncio.Task[Any], is_wanted: Callable[[], bool]) -> None:
    """Called after `task.cancel()`, before the task runs again. Covers the tasks to which it passes the cancellation, too."""
    if sys.version_info < (3, 12) and task.cancelling():
        _follow(task, is_wanted, set())


def task_that_calls(method: Callable[..., object]) -> asyncio.Task[Any] | None:
    """The current task; but for `wait_for(method())` the one that waits, as in Python 3.12, whose `wait_for` starts no task."""
    task = asyncio.current_task()
    if sys.version_info < (3, 12) and task is not None and getattr(task.get_coro(), "cr_code", None) is method.__code__:
        for each in _awaiting(task):
            if isinstance(each, asyncio.Task) and (wait := _wait_for_of(each)) is not None and wait.call is task:
                return each
    return task


def _follow(task: asyncio.Task[Any], is_wanted: Callable[[], bool], followed: set[object]) -> None:
    followed.add(task)
    wait = _wait_for_of(task) if _is_about_to_raise(task) else None

    def follow_children() -> None:
        for child in asyncio.all_tasks(task.get_loop()):
            if child.cancelling() and child not in followed and task in _awaiting(child):
                _follow(child, is_wanted, followed)

    def after_its_next_step() -> None:
        if wait is None or not wait.has_returned:
            follow_children()  # a TaskGroup cancels them only now
        elif is_wanted() and not task.done():
            _cancel_again(task)
            _follow(task, is_wanted, set())

    task.get_loop().call_soon(after_its_next_step)
    follow_children()


def _cancel_again(task: asyncio.Task[Any]) -> None:
    if (
        (wait := _wait_for_of(task)) is not None
        and isinstance(wait.call, asyncio.Task)
        and not _has_begun(wait.call.get_coro())
    ):
        wait.call.cancel()  # it would end first, again
    task.uncancel()
    task.cancel()


def _has_begun(coroutine: Coroutine[Any, Any, Any] | Any) -> bool:
    return not inspect.iscoroutine(coroutine) or inspect.getcoroutinestate(coroutine) != inspect.CORO_CREATED


def _is_about_to_raise(task: Any) -> bool:
    return bool(task._must_cancel or (task._fut_waiter is not None and task._fut_waiter.cancelled()))  # of 3.11


def _wait_for_of(task: Any) -> _WaitFor | None:
    """The `wait_for` in which the task waits for the end of the call or for the timeout."""
    for each in suspended_in(task):
        if getattr(each, "cr_code", None) is asyncio.wait_for.__code__ and each.cr_await is not None:
            variables = each.cr_frame.f_locals
            if "waiter" in variables and variables["waiter"] is task._fut_waiter:  # of 3.11
                return _WaitFor(each, variables["fut"])
    return None


def suspended_in(task: asyncio.Task[Any]) -> list[Any]:
    """The coroutines and generators in which a task waits, the outermost first. `cr_await` would end at an asynchronous generator."""
    suspended = [task.get_coro()]
    for each in suspended:
        suspended += [
            inner for inner in gc.get_referents(each) if type(inner).__name__ in _SUSPENDED and inner not in suspended
        ]
    return suspended


def _awaiting(task: asyncio.Task[Any]) -> list[Any]:
    """The task, and all futures that wait for it, as the done callbacks of 3.11 show."""
    futures: list[Any] = [task]
    for future in futures:
        for callback, _ in future._callbacks or ():
            for woken in _referents(callback):
                is_new = isinstance(woken, asyncio.Future) and woken not in futures
                if is_new and getattr(woken, "_fut_waiter", future) is future:
                    futures.append(woken)  # a breadth-first search
    return futures


def _referents(callback: object) -> list[object]:
    found = [getattr(callback, "__self__", None), *(callback.args if isinstance(callback, partial) else ())]
    if isinstance(group := found[0], asyncio.TaskGroup):
        found.append(getattr(group, "_on_completed_fut", None))
    for cell in getattr(callback, "__closure__", None) or ():
        with suppress(ValueError):  # the variable has no value yet
            found.append(cell.cell_contents)
    return found
