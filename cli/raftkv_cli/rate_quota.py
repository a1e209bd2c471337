"""Lets a command that sends many reads work under a quota of requests per second."""

import asyncio
from collections.abc import Awaitable, Callable

from raftkv.errors import QuotaExceededError
from raftkv.recipes.reads import QUOTA_WAIT_S


async def within_rate_quota[T](read: Callable[[], Awaitable[T]]) -> T:
    """Repeats a rejected read once, when the quota has room again."""
    try:
        return await read()
    except QuotaExceededError:
        await asyncio.sleep(QUOTA_WAIT_S)
    return await read()
