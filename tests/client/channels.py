"""Calls on a bare channel."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from raftkv.client.transport.channel import CallResult, UnaryCall
from raftkv.client.transport.connection import ConnectionOptions
from raftkv.client.transport.endpoint import parse_endpoint
from raftkv.client.transport.http2 import DialOptions, Http2Channel
from tests.client.scripted import Request

PATH = "/test.Service/Method"


@asynccontextmanager
async def channel_to(
    endpoint: str,
    *,
    dial: float = 30.0,
    max_message_bytes: int = 1 << 20,
    keepalive_after: float = 60.0,
    keepalive_timeout: float = 60.0,
) -> AsyncIterator[Http2Channel]:
    connection = ConnectionOptions(
        max_message_bytes=max_message_bytes, keepalive_after=keepalive_after, keepalive_timeout=keepalive_timeout
    )
    options = DialOptions(timeout=dial, tls=None, server_name=None, connection=connection)
    channel = Http2Channel(parse_endpoint(endpoint, tls=False), options)
    try:
        yield channel
    finally:
        await channel.close()


async def ask(channel: Http2Channel, body: bytes = b"hello") -> CallResult:
    return await channel.unary(UnaryCall(PATH, body, (), 5.0))


def ignore(request: Request) -> None:
    """The server never responds."""
