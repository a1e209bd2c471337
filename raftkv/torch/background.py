"""Runs async context managers on the client's event loop for blocking code, which can enter and leave them from any thread."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import Any

from raftkv.client import Client, forked
from raftkv.client.environment import Access, wait_until_reached
from raftkv.client.loop_thread import LoopThread, loop_thread
from raftkv.errors import ClientClosedError


@asynccontextmanager
async def connected(access: Access, *, timeout: float = math.inf) -> AsyncIterator[Client]:  # noqa: ASYNC109  # it spans several calls
    """Connects to the cluster. The client's calls have no timeout, because torch cannot repeat them.

    Raises ConnectError or DeadlineExceededError if the cluster does not respond within `timeout` seconds.
    """
    async with Client(**access.arguments(), timeout=math.inf) as client:
        await wait_until_reached(client, timeout=timeout)
        yield client


class Resident[T]:
    """Enters the context manager that `make` returns, on the client's loop, and leaves it on `close`.

    In a forked child it is closed, because the loop's thread exists only in the parent. Closing it there does not affect the parent.
    """

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[T]], name: str) -> None:
        self._make = make
        self._name = name
        self._generation = forked.generation()
        self._loop: LoopThread = loop_thread()
        self._entered: Future[T] = Future()
        self._ended: Future[None] = Future()
        self._leave: asyncio.Event
        self._task: asyncio.Task[None]
        self._loop.run(self._start())
        self.value: T = self._entered.result()
        """The value of the context manager."""

    @property
    def failure(self) -> BaseException | None:
        """Why it has ended; None: it is running."""
        if self.inherited:
            return ClientClosedError()
        return (self._ended.exception() or ClientClosedError()) if self._ended.done() else None

    @property
    def inherited(self) -> bool:
        """Whether this process is a fork of the one that made it."""
        return self._generation != forked.generation()

    def run[R](self, work: Coroutine[Any, Any, R]) -> R:
        """Runs a coroutine on the loop and waits for its result. Raises ClientClosedError in a forked child."""
        if self.inherited:
            work.close()
            raise ClientClosedError
        return self._loop.run(work)

    def close(self) -> None:
        """Leaves the context manager; idempotent."""
        if not self.inherited and not self._ended.done():
            self._loop.run(self._stop())

    async def _start(self) -> None:
        self._leave = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._live(), name=self._name)
        entered: asyncio.Future[Any] = asyncio.wrap_future(self._entered)
        await asyncio.wait({self._task, entered}, return_when=asyncio.FIRST_COMPLETED)
        if entered.done():
            entered.exception()  # the thread that waits for `_entered` gets it; without this, asyncio logs it as well

    async def _stop(self) -> None:
        self._leave.set()
        await asyncio.wait({self._task})

    async def _live(self) -> None:
        try:
            async with self._make() as value:
                self._entered.set_result(value)
                await self._leave.wait()
        except BaseException as error:
            self._ended.set_exception(error)
            if not self._entered.done():
                self._entered.set_exception(error)
            if isinstance(error, asyncio.CancelledError):
                raise
        else:
            self._ended.set_result(None)


@asynccontextmanager
async def with_client[T](
    access: Access,
    make: Callable[[Client], AbstractAsyncContextManager[T]],
    client: Client | None = None,
    *,
    timeout: float = math.inf,  # noqa: ASYNC109  # it spans several calls
) -> AsyncIterator[T]:
    """Enters `make(client)`. If `client` is None, connects one, which has `timeout` seconds for the first response, and closes it at the end."""
    opened = nullcontext(client) if client is not None else connected(access, timeout=timeout)
    async with opened as chosen, make(chosen) as value:
        yield value
