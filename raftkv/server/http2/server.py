"""The server of a port that gRPC and HTTP/1.1 share: listeners and graceful shutdown."""

import asyncio
from collections.abc import Iterable

from raftkv._cluster.tls import ServerTLS, TLSListener
from raftkv.server.http2.options import Hooks, ServerOptions
from raftkv.server.http2.protocol import CLOSE_DELAY_SECONDS
from raftkv.server.http2.protocol_detector import ConnectionLimiter, ProtocolDetector
from raftkv.server.http2.server_context import ProtocolFactory, ServerContext
from raftkv.server.rpc.method import ConnectedClient, RpcMethod


class GrpcServer:
    """Serves gRPC methods over HTTP/2. `http1` serves everything else on the same ports.

    Runs on the event loop of the constructor. Order: construct, `listen` once for each address, `stop`.
    """

    def __init__(
        self,
        methods: Iterable[RpcMethod],
        *,
        options: ServerOptions | None = None,
        hooks: Hooks | None = None,
        http1: ProtocolFactory | None = None,
    ) -> None:
        self._shared = ServerContext(list(methods), options or ServerOptions(), hooks or Hooks(), http1)
        self._limiter = ConnectionLimiter(self._shared)
        self._listeners: list[asyncio.Server] = []
        self._tls_listeners: list[TLSListener] = []

    @property
    def connections(self) -> int:
        """The number of open connections, including those in their TLS handshake."""
        return len(self._limiter)

    @property
    def clients(self) -> list[ConnectedClient]:
        """The open connections, without those in their TLS handshake."""
        return [detector.client for detector in self._limiter.connections if detector.client is not None]

    async def listen(self, host: str, port: int, *, tls: ServerTLS | None = None) -> int:
        """Listens on an address. Returns the port, which the system chooses if `port` is 0. Raises OSError.

        With TLS, clients that offer both protocols get HTTP/2, as from etcd: some gRPC clients (Vert.x, Connect) and proxies offer
        http/1.1 as well and cannot use it.
        """
        if tls is None:
            listener = await asyncio.get_running_loop().create_server(lambda: ProtocolDetector(self._limiter), host, port)
            self._listeners.append(listener)
            return int(listener.sockets[0].getsockname()[1])
        tls_listener = TLSListener(
            tls,
            lambda: self._limiter.new_connection(tls),
            self._shared.tasks.start,
            handshake_seconds=self._shared.options.handshake_seconds,
            protocols=("h2",) if self._shared.http1 is None else ("h2", "http/1.1"),
        )
        self._tls_listeners.append(tls_listener)
        return await tls_listener.open(host, port)

    def flush(self) -> None:
        """Writes all responses that are ready, without waiting for the end of this turn of the event loop."""
        self._shared.flusher.run()

    async def stop(self, grace_seconds: float = 0.0) -> None:
        """Accepts no new connections and calls, waits up to `grace_seconds` for calls in progress, and fails the rest with
        StoppedError.
        """
        for listener in self._listeners:
            listener.close()
        for tls_listener in self._tls_listeners:
            await tls_listener.close()
        for detector in self._limiter.connections:
            if detector.detecting:
                detector.abort()
        for connection in list(self._shared.connections):
            connection.drain()
        await self._limiter.wait_empty(grace_seconds)
        for connection in list(self._shared.connections):
            connection.close()
        await self._shared.tasks.stop()
        await self._limiter.wait_empty(CLOSE_DELAY_SECONDS)
        for detector in self._limiter.connections:
            detector.abort()
