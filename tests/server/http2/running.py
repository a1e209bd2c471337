"""A server on a free port, and its grpcio client."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc

from raftkv._cluster.tls import ServerTLS, TLSSettings
from raftkv._net.wire import frame_message
from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import GrpcServer, ServerOptions
from raftkv.server.http2.limits import ServerLoad
from tests.harness.certificates import trusting
from tests.server.http2.echo import SERVICE, Echo

CERTIFICATES = Path(__file__).parent / "certificates"
BODY = frame_message(PutRequest(value=b"hello").SerializeToString())
StartServer = Callable[..., Awaitable["Running"]]
LOOPBACK = "127.0.0.1"
SECONDS = 30.0
"""Timeout for slow machines. No test waits for it."""


class Running:
    """A server with the echo service."""

    def __init__(self, echo: Echo, **arguments: Any) -> None:
        settings = {name: arguments.pop(name) for name in list(arguments) if name in ServerOptions.__slots__}
        self.tls = arguments.pop("tls", None)
        self.echo = echo
        self.server = GrpcServer(echo.methods(), options=ServerOptions(**settings), **arguments)
        self.port = 0
        self._channels: list[grpc.aio.Channel] = []

    async def start(self) -> None:
        self.port = await self.server.listen(LOOPBACK, 0, tls=self.tls)

    @property
    def address(self) -> str:
        return f"{LOOPBACK}:{self.port}"

    def client(self, **options: int) -> Client:
        channel = grpc.aio.insecure_channel(self.address, options=[(f"grpc.{name}", value) for name, value in options.items()])
        self._channels.append(channel)
        return Client(channel)

    async def stop(self) -> None:
        for channel in self._channels:
            await channel.close()
        await self.server.stop()


class Client:
    """The echo methods of a grpcio channel."""

    def __init__(self, channel: grpc.Channel | grpc.aio.Channel) -> None:
        self.channel: Any = channel
        form: Any = {"request_serializer": PutRequest.SerializeToString, "response_deserializer": PutRequest.FromString}
        self.unary: Any = channel.unary_unary(SERVICE + "Unary", **form)
        self.future: Any = channel.unary_unary(SERVICE + "Future", **form)
        self.later: Any = channel.unary_unary(SERVICE + "Later", **form)
        self.now: Any = channel.unary_unary(SERVICE + "Now", **form)
        self.down: Any = channel.unary_stream(SERVICE + "Down", **form)
        self.up: Any = channel.stream_unary(SERVICE + "Up", **form)
        self.both: Any = channel.stream_stream(SERVICE + "Both", **form)


def load_of(running: Running) -> ServerLoad:
    return running.server._shared.load


async def until(condition: Any) -> None:
    """Runs the event loop until the condition holds."""
    async with asyncio.timeout(SECONDS):
        while not condition():  # noqa: ASYNC110 (there is no event for what a client cannot see)
            await asyncio.sleep(0.001)


def server_tls(*, ask_client: bool = False) -> ServerTLS:
    return ServerTLS(
        TLSSettings(
            cert_file=CERTIFICATES / "server.pem",
            key_file=CERTIFICATES / "server.key.pem",
            trusted_ca_file=CERTIFICATES / "authority.pem" if ask_client else None,
        )
    )


def client_tls(*protocols: str, certificate: bool = False) -> ssl.SSLContext:
    context = trusting(CERTIFICATES / "authority.pem")
    if protocols:
        context.set_alpn_protocols(list(protocols))
    if certificate:
        context.load_cert_chain(CERTIFICATES / "client.pem", CERTIFICATES / "client.key.pem")
    return context
