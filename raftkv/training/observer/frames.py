"""Reads what other threads are doing, without an effect on them. It runs inside workers, under the rules of `sitecustomize`.

Each reading is a chain of built-in calls without bytecode between them, so no other thread runs meanwhile. That has two reasons:

- A frame that is held while its function returns keeps the local variables, which the reader would later free on its own thread.
- Before Python 3.12, any allocation can start a collection. One inside `sys._current_frames` deadlocks if it frees a
  `threading.local` (CPython issue 106883). So the collector is off, and neither a fork nor the program's `gc.disable` may see that.
"""
# ruff: noqa: SLF001 (these functions of sys are documented)

import sys
from _functools import partial  # type: ignore[import-not-found,unused-ignore]
from _operator import attrgetter, methodcaller
from gc import disable, enable, isenabled
from itertools import chain, islice, takewhile

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import CodeType
    from typing import Any

    Calls = list[tuple[CodeType, int]]
    """The code and the line of each frame, the innermost first."""

MAX_FRAMES = 24
MAX_STACK = 4000
MAX_DEPTH = 1000


def calls_of(thread: int) -> "Calls":
    """Empty if there is no such thread."""
    frames: list[Any] = []
    innermost = map(methodcaller("get", thread), _deferred(sys._current_frames))
    callers = map(attrgetter("f_back"), frames)  # it reads the list that it extends
    walk = partial(frames.extend, islice(takewhile(bool, chain(innermost, callers)), MAX_DEPTH))
    copy = partial(list, map(attrgetter("f_code", "f_lineno"), frames))
    calls: Calls = _uninterrupted(walk, copy, frames.clear)[1]
    return calls


def threads() -> "list[int]":
    """The ids of those that run Python code."""
    ids: list[int] = _uninterrupted(partial(next, map(list, _deferred(sys._current_frames))))[0]
    return ids


def handled_by(thread: int) -> "BaseException | None":
    """The exception that a thread is handling; always None before Python 3.10."""
    if not hasattr(sys, "_current_exceptions"):
        return None
    (error,) = _uninterrupted(partial(next, map(methodcaller("get", thread), _deferred(sys._current_exceptions))))
    handled: BaseException | None = error[1] if isinstance(error, tuple) else error  # a tuple before Python 3.12
    return handled


def stack_text(calls: "Calls") -> str:
    """The innermost calls, as a traceback has them. Reads no source, because the disk may hang."""
    lines = [f'File "{code.co_filename}", line {line}, in {code.co_name}' for code, line in calls[:MAX_FRAMES]]
    while len("\n".join(lines).encode(errors="replace")) > MAX_STACK:
        lines.pop()
    if len(lines) < len(calls):
        lines.append(f"... (outer calls left out: {len(calls) - len(lines)})")
    return "\n".join(reversed(lines)).encode(errors="replace").decode()


def _deferred(function: "Callable[[], Any]") -> "Iterator[Any]":
    """An iterator whose only item is the result of the call. Advancing it allocates nothing."""
    return islice(iter(function, ...), 1)


def _uninterrupted(*functions: "Callable[[], Any]") -> "list[Any]":
    """Calls built-in functions in their order, without a collection, and returns their results."""
    steps = [_deferred(each) for each in functions]
    if sys.version_info >= (3, 12):
        return list(map(next, steps))
    results: list[Any] = []  # type: ignore[unreachable]
    by_earlier_state = {True: _deferred(enable), False: _deferred(disable)}
    restore = map(next, map(by_earlier_state.__getitem__, results))  # by the first result, which is that of `isenabled`
    try:
        results.extend(map(next, [_deferred(isenabled), _deferred(disable), *steps, restore]))
    except Exception:  # an audit hook may refuse the reading
        next(restore, None)
        raise
    return results[2:-1]
