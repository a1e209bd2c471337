"""State that all connections of a server share: limits, methods, tasks of handlers, and one write per turn of the event loop."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from raftkv._cluster.tls.log_throttle import LogThrottle
from raftkv.errors import StoppedError, TooManyRequestsError
from raftkv.server.http2.limits import ServerLoad
from raftkv.server.http2.options import Hooks, ServerOptions
from raftkv.server.http2.routing import Router
from raftkv.server.http2.status import StatusBlocks
from raftkv.server.rpc.method import RpcMethod

ProtocolFactory = Callable[[], asyncio.BaseProtocol]


class ClientConnection(Protocol):
    """An open connection, as the server sees it when it stops."""

    def drain(self) -> None: ...

    def close(self) -> None: ...


class Flusher:
    """Flushes connections at the end of the turn, or earlier if `run` is called."""

    __slots__ = ("_due", "_loop", "_waiting")

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: list[Callable[[], None]] = []
        self._due = False

    def add(self, flush: Callable[[], None]) -> None:
        """Registers a connection that has data to write."""
        self._waiting.append(flush)
        if not self._due:
            self._due = True
            self._loop.call_soon(self._run)

    def run(self) -> None:
        """Writes now."""
        waiting, self._waiting = self._waiting, []
        for flush in waiting:
            flush()

    def _run(self) -> None:
        self._due = False
        self.run()


class HandlerTasks:
    """The running handlers of a server. Unlike in a TaskGroup, a failed task does not end the others.

    Each call handles the outcome of its task. `stop` waits for all of them.
    """

    __slots__ = ("_loop", "_stopped", "_tasks")

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._stopped = False

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Runs `work` in a task. Raises StoppedError without starting it after `stop`."""
        if self._stopped:
            raise StoppedError
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def stop(self) -> None:
        """Cancels all tasks and waits for them. No task can start afterwards."""
        self._stopped = True
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks)


class ServerContext:
    """The parts of a server that its connections use."""

    __slots__ = (
        "blocks",
        "connections",
        "flusher",
        "hooks",
        "http1",
        "load",
        "options",
        "protocol_errors",
        "router",
        "tasks",
        "too_many_requests",
    )

    def __init__(
        self, methods: list[RpcMethod], options: ServerOptions, hooks: Hooks, http1: ProtocolFactory | None = None
    ) -> None:
        self.options = options
        self.hooks = hooks
        self.load = ServerLoad()
        self.blocks = StatusBlocks(options.headers)
        self.too_many_requests = self.blocks.error(TooManyRequestsError.code, TooManyRequestsError.text)
        self.http1 = http1
        """Creates protocols for requests that are not gRPC. None: such requests are rejected."""
        self.router = Router(methods, self.blocks, grpc_only=http1 is None)
        self.tasks = HandlerTasks()
        self.flusher = Flusher()
        self.protocol_errors = LogThrottle(asyncio.get_running_loop().time)
        self.connections: set[ClientConnection] = set()
