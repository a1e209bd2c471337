"""Connects the jobs of a ThreadPoolExecutor that call a blocking lock to the tasks that await them."""

import asyncio
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from traceback import walk_stack
from typing import Any, cast

from raftkv.recipes._compat.calling_tasks import calling_tasks
from raftkv.recipes._compat.holds import Hold
from raftkv.recipes._compat.private_names import enabled
from raftkv.recipes.caller import current_owner, running_task

AWAITED_WITHIN_MS = 200
"""A pool may start a job before the task that has submitted it begins to await it."""


class _Lifetime:
    """Only the thread's local data refers to this, so it is destroyed when the thread ends."""


class _Local(threading.local):
    def __init__(self) -> None:
        self.lifetime = _Lifetime()
        self.awaited_job: Callable[[], object] = bool
        """A weak reference to the last job that `_wait_until_awaited` has handled."""


_LOCAL = _Local()


def end_of_caller() -> Callable[[], bool]:
    """Returns a function that reports whether the caller's job in a ThreadPoolExecutor has ended, or else its thread."""
    if (job := getattr(_work_item(), "future", None)) is not None:
        return cast("Future[Any]", job).done
    lifetime = weakref.ref(_LOCAL.lifetime)
    return lambda: lifetime() is None


def _work_item() -> object:
    """The job of a ThreadPoolExecutor that the caller runs, if any."""
    for frame, _ in walk_stack(sys._getframe()) if enabled() else ():
        if frame.f_code.co_qualname == "_WorkItem.run":
            return frame.f_locals.get("self")
    return None


def _is_from_to_thread(item: object) -> bool:
    function = getattr(item, "fn", None) or getattr(item, "task", [None])[0]  # `task` since Python 3.14
    return isinstance(getattr(getattr(function, "func", None), "__self__", None), Context)


def _served_tasks(known: Iterable[asyncio.Task[Any]]) -> list[asyncio.Task[Any]]:
    """The tasks that wait for the caller, the nearest first. `known`: tasks whose event loops may have submitted its job."""
    if enabled() and (task := running_task()) is not None:
        return calling_tasks(task, only_idle=True)
    item = _work_item()
    job: Future[Any] | None = getattr(item, "future", None)
    if job is None:
        return []
    if _is_from_to_thread(item):
        _wait_until_awaited(job)
    elif not calling_tasks(job):  # it may never be awaited, but a task that does so at once has begun after a turn of its loop
        for loop in {each.get_loop() for each in known}:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe((turned := threading.Event()).set)
                turned.wait(AWAITED_WITHIN_MS / 1000)
    return calling_tasks(job, only_idle=True)


def _wait_until_awaited(job: Future[Any]) -> None:
    """Waits only once for a job, because its task may have been cancelled."""
    if _LOCAL.awaited_job() is not job:
        _LOCAL.awaited_job = weakref.ref(job)
        for _ in range(AWAITED_WITHIN_MS):
            if calling_tasks(job):
                break
            time.sleep(0.001)


def _has_failed(held: Hold | None) -> bool:
    return held is None or held.lost.announced


class TaskAttempts:
    """The result of each task's last `acquire` of a blocking lock. With `to_thread`, only the task connects it to its `release`."""

    def __init__(self) -> None:
        self._results: weakref.WeakKeyDictionary[asyncio.Task[Any], Hold | None] = weakref.WeakKeyDictionary()

    def begin(self) -> None:
        """Called at the start of `acquire`, which counts as failed until its end, because its task may be cancelled meanwhile."""
        current_owner().done = end_of_caller()
        results = self._of_running_tasks()
        self._set(None, _served_tasks(task for task, held in results.items() if held is not None and not held.ended.announced))

    def record(self, held: Hold | None) -> None:
        """Called at the end of `acquire`; None: it has failed."""
        failed = [task for task, earlier in self._of_running_tasks().items() if _has_failed(earlier)]
        self._set(held, _served_tasks(() if held is None else failed))

    def _set(self, held: Hold | None, tasks: list[asyncio.Task[Any]]) -> None:
        for task in tasks:
            earlier = self._results.get(task)
            if held is not None or earlier is None or earlier.ended.announced:
                self._results[task] = held

    def _of_running_tasks(self) -> dict[asyncio.Task[Any], Hold | None]:
        tasks = [task for each in self._results.keyrefs() if (task := each()) is not None and not task.done()]
        return {task: self._results.get(task) for task in tasks}

    def release_is_late(self, holds: Sequence[Hold]) -> bool:
        """Called by `release`. Whether its task has lost, or has failed and blocks or other running tasks will release all `holds`."""
        results = self._of_running_tasks()
        if not any(map(_has_failed, results.values())):
            return False
        callers = [task for task in _served_tasks(results) if task in results]
        if not callers or not _has_failed(results[callers[0]]):
            return False
        for task in callers:
            if _has_failed(results[task]):
                self._results.pop(task, None)
        has_lost = results[callers[0]] is not None
        return bool(holds) and all(
            has_lost or held in results.values() or any(block.main for block in held._work) for held in holds
        )
