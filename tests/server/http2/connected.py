"""The protocol of a connection, on a transport in memory."""

import asyncio
from typing import Any

from raftkv.server.http2 import Hooks, ServerOptions, frames
from raftkv.server.http2.protocol import GrpcProtocol
from raftkv.server.http2.server_context import ServerContext
from raftkv.server.rpc.method import RpcMethod
from tests.server.http2.echo import Echo
from tests.server.http2.wire import Frame, parse


class Transport(asyncio.Transport):
    """Records writes."""

    def __init__(self) -> None:
        super().__init__()
        self.writes: list[bytes] = []
        self.written = asyncio.Event()
        self.closed = False
        self.aborted = asyncio.Event()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.writes.append(bytes(data))
        self.written.set()

    def get_write_buffer_size(self) -> int:
        return 0

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = True
        self.aborted.set()

    def frames(self) -> list[Frame]:
        found = parse(b"".join(self.writes))
        self.writes.clear()
        self.written.clear()
        return found


class Connected:
    """A protocol after the client's preface."""

    def __init__(self, methods: list[RpcMethod] | None = None, **options: Any) -> None:
        self.shared = ServerContext(methods or Echo().methods(), ServerOptions(**options), Hooks())
        self.lost = 0
        self.transport = Transport()
        self.protocol = GrpcProtocol(self.shared, self._lose)
        self.protocol.connection_made(self.transport)
        self.protocol.data_received(frames.PREFACE + frames.settings([(4, 1 << 24)]) + frames.window_update(0, 1 << 24))
        self.transport.writes.clear()

    def _lose(self) -> None:
        self.lost += 1

    async def settle(self) -> None:
        """Runs everything that is ready."""
        for _ in range(5):
            await asyncio.sleep(0)
