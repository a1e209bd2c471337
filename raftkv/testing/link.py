"""A TCP proxy between clients and a cluster that a test can cut. It runs on the thread of the blocking clients."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from raftkv.client.loop_thread import run_on_loop

READ_BYTES = 64 * 1024


async def _stop_listening(server: asyncio.Server) -> None:
    """Asyncio leaves a socket open that it accepted in the turn before `close`."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, asyncio.SelectorEventLoop):
        for listener in server.sockets:
            loop.remove_reader(listener)
        await asyncio.sleep(0)
    server.close()


class Link:
    """Created by `Cluster.link`. Give its `endpoints` to the clients that the test will cut off, in this process or another."""

    def __init__(self, targets: Sequence[str]) -> None:
        self._intact = asyncio.Event()
        self._intact.set()
        self._resets = False
        self._connections: set[asyncio.Task[None]] = set()
        self._servers = [run_on_loop(asyncio.start_server(partial(self._accept, target), "127.0.0.1", 0)) for target in targets]
        self.endpoints = [f"127.0.0.1:{server.sockets[0].getsockname()[1]}" for server in self._servers]
        """One `host:port` for each node."""

    def cut(self, *, reset: bool = False) -> None:
        """Delivers nothing until `heal`, as in a network partition. `reset`: closes all connections, as a failed proxy does."""
        run_on_loop(self._cut(reset=reset))

    def heal(self) -> None:
        """Delivers data again, including what was sent meanwhile."""

        async def heal() -> None:
            self._resets = False
            self._intact.set()

        run_on_loop(heal())

    def close(self) -> None:
        """Closes its ports and connections. The cluster does this when it stops."""

        async def close() -> None:
            await self._cut(reset=True)
            for server in self._servers:
                await _stop_listening(server)

        run_on_loop(close())

    async def _cut(self, *, reset: bool) -> None:
        self._intact.clear()
        self._resets = reset
        if reset and self._connections:
            for connection in self._connections:
                connection.cancel()
            await asyncio.wait(self._connections)

    def _accept(self, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._resets:
            writer.transport.abort()
            return
        connection = asyncio.get_running_loop().create_task(self._forward(target, reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)
        connection.add_done_callback(lambda _: writer.close())

    async def _forward(self, target: str, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        await self._intact.wait()
        with suppress(OSError):  # the node is down
            from_node, to_node = await asyncio.open_connection(*target.split(":"))
            try:
                await asyncio.gather(self._copy(from_client, to_node), self._copy(from_node, to_client))
            finally:
                to_node.close()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(READ_BYTES):
                await self._intact.wait()
                writer.write(data)
                await writer.drain()
        await self._intact.wait()  # the end of a connection does not cross a partition either
        writer.close()
