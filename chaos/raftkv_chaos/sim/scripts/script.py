"""The client, keys and checks that a script uses.

A script is a coroutine function. It has keys of its own, its calls have no timeout, and its leases outlast the run. So faults may
delay it, but must not change any of its results.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import Any

from raftkv.client import Client
from raftkv.errors import AnswerNotKeptError, CorruptClusterError, NoSpaceError, OutcomeUnknownError
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.machine.process import CLUSTER_NAME
from raftkv_chaos.sim.machine.proxy import Proxy

TTL_S = 600
PROXIED_SHARE = 0.4
EXCUSED = (OutcomeUnknownError, AnswerNotKeptError, NoSpaceError, CorruptClusterError)
"""Faults may cause these in any call. They end the script."""


class Stage(AsyncExitStack):
    """The clients and tasks of one run of a script, which end with it."""

    def __init__(self, program: Program) -> None:
        super().__init__()
        self.program, self.rng, self.name = program, program.rng, program.unique()
        program.loop.proxies.clear()
        self.client = self.connect(self.proxy()[1] if self.rng.random() < PROXIED_SHARE else CLUSTER_NAME)
        self.other = self.connect(CLUSTER_NAME)
        """Another user of the same keys."""

    def proxy(self, **settings: Any) -> tuple[Proxy, str]:
        """Returns a new proxy and its endpoint."""
        proxies = self.program.loop.proxies
        port = 3000 + len(proxies)
        proxies[port] = Proxy(self.program.cluster.has_faults, **settings)
        return proxies[port], f"{CLUSTER_NAME}:{port}"

    def connect(self, endpoints: Any, **options: Any) -> Client:
        """Returns a new client."""
        client = Client(endpoints, **{"timeout": None, "rng": self.rng, "transport": "builtin", **options})
        self.push_async_callback(client.close)
        return client

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Runs `work` beside the script, which awaits the task for its result."""
        task = self.program.loop.create_task(work)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        self.callback(task.cancel)
        return task


def same(actual: object, expected: object) -> None:
    """Checks a result."""
    if actual != expected:
        raise _violation(1, f"{actual!r:.200} instead of {expected!r:.200}")


@contextmanager
def raises(kind: type[Exception] | tuple[type[Exception], ...], text: str = "") -> Iterator[list[Exception]]:
    """Checks that the block raises this error, with the text in its message. The list then has the error."""
    caught: list[Exception] = []
    try:
        yield caught
    except kind as error:
        if isinstance(error, EXCUSED) and kind is not AnswerNotKeptError:
            raise
        caught.append(error)
        if text not in str(error):
            raise _violation(2, f"{error!r} lacks {text!r}") from error
    else:
        raise _violation(2, f"no {kind}")


async def eventually(read: Callable[[], Any], expected: object) -> None:
    """Waits for a result. If it never comes, the program hangs."""
    while (await found if isinstance(found := read(), Awaitable) else found) != expected:  # noqa: ASYNC110 (virtual time passes)
        await asyncio.sleep(0.1)


def _violation(callers: int, text: str) -> ViolationError:
    caller = sys._getframe(callers + 1)
    return ViolationError("script", f"{caller.f_code.co_qualname}, line {caller.f_lineno}: {text}")
