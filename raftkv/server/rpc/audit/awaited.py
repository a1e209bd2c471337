"""Observes a handler that is a coroutine. This module is not compiled, because compiled coroutines have no weak references."""

import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any


def observed(outcome: Awaitable[Any], ended: Callable[[Any, BaseException | None], None]) -> Awaitable[Any]:
    """Returns a coroutine that awaits `outcome`, and calls `ended` with its result or its error."""
    awaited = _awaited(outcome, ended)
    if isinstance(outcome, Coroutine):  # never awaited if the call is cancelled before its task starts
        weakref.finalize(awaited, outcome.close)
    return awaited


async def _awaited(outcome: Awaitable[Any], ended: Callable[[Any, BaseException | None], None]) -> Any:
    try:
        response = await outcome
    except BaseException as error:
        ended(None, error)
        raise
    ended(response, None)
    return response
