"""Finds the tasks on whose behalf a call runs.

`create_task`, `wait_for`, `shield`, `gather` and `to_thread` run a call outside of the task that makes it. asyncio has no public record
of that before Python 3.14, so this follows the futures that the done callbacks refer to.
"""

import asyncio
import concurrent.futures
import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import Any, TypeVar, cast
from weakref import WeakKeyDictionary, WeakSet, ref

from raftkv.recipes.caller import running_task

Method = TypeVar("Method", bound=Callable[..., Any])
_CREATORS: WeakKeyDictionary[object, ref[asyncio.Task[Any]]] = WeakKeyDictionary()
_WITHOUT_CREATOR: WeakSet[object] = WeakSet()


def records_caller(method: Method) -> Method:
    """Decorates a coroutine function, so that `calling_tasks` finds the task that has called `create_task(method())`.

    A context variable cannot show that, because the task's children, timers and signal handlers inherit it, too.
    """

    def call(*args: Any, **options: Any) -> Any:
        coroutine = method(*args, **options)
        if (task := running_task()) is not None:
            _CREATORS[coroutine] = ref(task)
        else:
            _WITHOUT_CREATOR.add(coroutine)
        return coroutine

    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:  # `inspect` reads this flag, and a call ignores it
        call.__code__ = call.__code__.replace(co_flags=call.__code__.co_flags | inspect.CO_COROUTINE)
    return cast("Method", wraps(method)(call))


def calling_tasks(
    call: asyncio.Future[Any] | concurrent.futures.Future[Any] | None, *, only_idle: bool = False
) -> list[asyncio.Task[Any]]:
    """`call` if it is a task, and the tasks that have made or await it, the nearest first.

    `only_idle`: omits a task that awaits it together with other work, unless that task has made the call.
    """
    creator = _CREATORS[call.get_coro()]() if isinstance(call, asyncio.Task) and call.get_coro() in _CREATORS else None
    futures = awaiting([call] if creator is None else [call, creator], only_idle=only_idle)
    return [future for future in futures if isinstance(future, asyncio.Task)]


def is_called_by_handler(task: asyncio.Task[Any] | None) -> bool:
    """Whether a callback of the event loop, such as a signal handler, has called `create_task(method())`."""
    return task is not None and task.get_coro() in _WITHOUT_CREATOR and not is_awaited_by_thread(task)


def is_awaited_by_thread(task: asyncio.Task[Any] | None) -> bool:
    """Whether `run_coroutine_threadsafe` has started it."""
    return any(isinstance(each, concurrent.futures.Future) for callback in _callbacks(task) for each in _referents(callback))


def awaiting(futures: list[Any], *, only_idle: bool = False) -> list[Any]:
    """Extends the list by all tasks and other futures that wait for one in it, and returns it."""
    for future in futures:
        for callback in _callbacks(future):
            for woken in _referents(callback):
                if not isinstance(woken, asyncio.Future) or woken in futures:
                    continue
                is_waiting = not isinstance(woken, asyncio.Task) or getattr(woken, "_fut_waiter", None) is future
                if is_waiting and not (only_idle and _awaits_other_work(woken, future, callback)):
                    futures.append(woken)  # a breadth-first search
    return futures


def _awaits_other_work(parent: asyncio.Future[Any], child: object, callback: object) -> bool:
    """Whether a `gather`, a `wait` or a TaskGroup has more to wait for than `child` and other releases."""
    variables = _closure(callback)
    if variables.get("return_when") in (asyncio.ALL_COMPLETED, asyncio.FIRST_EXCEPTION):
        releases = [each for each in asyncio.all_tasks(parent.get_loop()) if _is_release(each) and callback in _callbacks(each)]
        return variables.get("counter") != len({child, *releases})
    group = getattr(callback, "__self__", None)
    children = getattr(group, "_tasks", ()) if isinstance(group, asyncio.TaskGroup) else getattr(parent, "_children", ())
    return any(each is not child and not each.done() and not _is_release(each) for each in list(children))


def _is_release(future: object) -> bool:
    return isinstance(future, asyncio.Task) and future.get_coro() in _CREATORS


def _callbacks(future: object) -> list[object]:
    return [callback for callback, _ in getattr(future, "_callbacks", None) or ()] or getattr(future, "_done_callbacks", [])


def _referents(callback: object) -> list[object]:
    found = [getattr(callback, "__self__", None), *(callback.args if isinstance(callback, partial) else ())]
    if isinstance(group := found[0], asyncio.TaskGroup):
        found.append(getattr(group, "_on_completed_fut", None))
    return [*found, *_closure(callback).values()]


def _closure(callback: object) -> dict[str, object]:
    variables = {}
    if inspect.isfunction(callback):
        for name, cell in zip(callback.__code__.co_freevars, callback.__closure__ or (), strict=True):
            with suppress(ValueError):  # the variable has no value yet
                variables[name] = cell.cell_contents
    return variables
