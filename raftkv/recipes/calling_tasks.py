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
from weakref import WeakKeyDictionary, ref

Method = TypeVar("Method", bound=Callable[..., Any])
_CREATORS: WeakKeyDictionary[object, ref[asyncio.Task[Any]]] = WeakKeyDictionary()


def running_task() -> asyncio.Task[Any] | None:
    """The current task; None also on a thread without an event loop."""
    return None if asyncio._get_running_loop() is None else asyncio.current_task()  # noqa: SLF001   # exported by asyncio


def records_caller(method: Method) -> Method:
    """Decorates a coroutine function, so that `calling_tasks` finds the task that has called `create_task(method())`.

    A context variable cannot show that, because the task's children, timers and signal handlers inherit it, too.
    """

    def call(*args: Any, **options: Any) -> Any:
        coroutine = method(*args, **options)
        if (task := running_task()) is not None:
            _CREATORS[coroutine] = ref(task)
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

    `only_idle`: omits a task that awaits other work in the same `gather`.
    """
    futures: list[object] = [call]
    if isinstance(call, asyncio.Task) and call.get_coro() in _CREATORS:
        futures.append(_CREATORS[call.get_coro()]())
    for future in futures:
        callbacks = [callback for callback, _ in getattr(future, "_callbacks", None) or ()]
        for callback in callbacks or getattr(future, "_done_callbacks", []):
            for woken in _referents(callback):
                if not isinstance(woken, asyncio.Future) or woken in futures:
                    continue
                is_waiting = not isinstance(woken, asyncio.Task) or getattr(woken, "_fut_waiter", None) is future
                if is_waiting and not (only_idle and _gathers_other_work(woken, future)):
                    futures.append(woken)  # a breadth-first search
    return [future for future in futures if isinstance(future, asyncio.Task)]


def _gathers_other_work(parent: object, child: object) -> bool:
    return any(each is not child and not each.done() for each in getattr(parent, "_children", ()))


def _referents(callback: object) -> list[object]:
    found = [getattr(callback, "__self__", None), *(callback.args if isinstance(callback, partial) else ())]
    if isinstance(group := found[0], asyncio.TaskGroup) and len(getattr(group, "_tasks", ())) == 1:  # no other work runs in it
        found.append(getattr(group, "_on_completed_fut", None))
    for cell in getattr(callback, "__closure__", None) or ():
        with suppress(ValueError):  # the variable has no value yet
            found.append(cell.cell_contents)
    return found
