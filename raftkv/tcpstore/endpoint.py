"""A port that serves the keys of one round of a job to TCPStore's clients."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from socket import socket
from typing import Any

from raftkv.client import Client
from raftkv.tcpstore.connection import ClientConnection
from raftkv.tcpstore.keyspace import Namespace, Space, opened

BUFFER_BYTES = 256 * 1024


class Endpoint:
    """A running endpoint; `serve` returns it."""

    def __init__(self, space: Space, tasks: asyncio.TaskGroup) -> None:
        self.space = space
        """Access to the same keys without the protocol."""
        self.host = ""
        self.port = 0
        self.deserted = asyncio.Event()
        """Set when the last client has disconnected and its writes are committed, until another connects."""
        self._tasks = tasks
        self._running: set[asyncio.Task[None]] = set()

    async def listen(self, host: str, port: int, bound: socket | None = None) -> asyncio.Server:
        """Starts to accept clients."""
        where: dict[str, Any] = {"host": host, "port": port} if bound is None else {"sock": bound.dup()}
        connection = partial(ClientConnection, self.space, self._start, memoryview(bytearray(BUFFER_BYTES)))
        server = await asyncio.get_running_loop().create_server(connection, **where)
        self.host, self.port = server.sockets[0].getsockname()[:2]
        return server

    def hang_up(self) -> None:
        """Closes the connections of all clients."""
        for task in self._running:
            task.cancel()

    def _start(self, connection: ClientConnection) -> None:
        task = self._tasks.create_task(connection.run())
        self._running.add(task)
        self.deserted.clear()
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if not self._running:
            self.deserted.set()


@asynccontextmanager
async def serve(
    client: Client,
    namespace: Namespace,
    *,
    host: str = "127.0.0.1",
    port: int = 0,
    bound: socket | None = None,
    lazy: bool = False,
) -> AsyncIterator[Endpoint]:
    """Serves the keys of a namespace to TCPStore's clients while the block runs. Port 0 selects a free one.

    `bound`: a bound socket, which replaces host and port and stays open.

    `lazy`: another endpoint opens the round at the same time, so this one need not contact the cluster before it serves.

    `client` needs `timeout=math.inf`, because TCPStore's clients have timeouts for `wait` only. If a node dies or the leader
    changes, it repeats pending requests under their request ids.

    Raises:
        LeaseLostError: Cancels the block: the round's lease has ended, and its keys with it.
        OSError: The port is not available.
    """
    async with opened(client, namespace, lazy=lazy) as space, asyncio.TaskGroup() as tasks:
        endpoint = Endpoint(space, tasks)
        server = await endpoint.listen(host, port, bound)
        try:
            yield endpoint
        finally:
            server.close()
            endpoint.hang_up()
