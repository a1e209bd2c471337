"""The private names of the standard library that this package reads."""

import asyncio
import concurrent.futures
import sys
from contextlib import ExitStack
from functools import cache
from operator import attrgetter


def _find(module: str, path: str) -> tuple[str, ...]:
    try:
        return tuple(attrgetter(path)(sys.modules.get(module)))
    except AttributeError:
        return ()


def missing() -> list[str]:
    """The names that this Python lacks."""
    places = {
        "_getframe": dir(sys),
        "_exit_callbacks": dir(ExitStack()),
        "_done_callbacks": dir(concurrent.futures.Future()),
        "_tasks": dir(asyncio.TaskGroup()),
        "_on_completed_fut": dir(asyncio.TaskGroup()),
        "_callbacks": _find("_asyncio", "Future.__dict__"),
        "_fut_waiter": _find("_asyncio", "Task.__dict__"),
        "_children": _find("asyncio.tasks", "_GatheringFuture.__init__.__code__.co_names"),
        "counter": _find("asyncio.tasks", "_wait.__code__.co_cellvars"),
        "return_when": _find("asyncio.tasks", "_wait.__code__.co_cellvars"),
    }
    if "concurrent.futures.thread" in sys.modules:  # it cannot be imported while the interpreter exits
        for name in ("future", "task" if sys.version_info >= (3, 14) else "fn"):
            places[name] = _find("concurrent.futures.thread", "_WorkItem.run.__code__.co_names")
    return [name for name, found in places.items() if name not in found]


@cache
def enabled() -> bool:
    """False: programs get only the contract."""
    return not missing()
