"""Responses that a handler sends at any time through its ResponseStream."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest

from raftkv.errors import Code, NoLeaderError
from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import GrpcServer
from raftkv.server.http2.frames import DEFAULT_WINDOW, ErrorCode
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.rpc.stream_handler import ResponseStream
from tests.server.http2.raw import RawClient, request_headers
from tests.server.http2.running import LOOPBACK, Client

pytestmark = pytest.mark.slow

PATH = "/test.Echo/Both"


class Pushing:
    """A StreamHandler through whose response_stream the test sends."""

    def __init__(self) -> None:
        self.response_stream: asyncio.Queue[ResponseStream] = asyncio.Queue()
        self.requests: asyncio.Queue[PutRequest] = asyncio.Queue()
        self.cancelled = asyncio.Event()

    async def both(self, requests: AsyncIterator[PutRequest], call: Call) -> AsyncIterator[bytes]:
        assert call.response_stream is not None
        self.response_stream.put_nowait(call.response_stream)
        try:
            async for request in requests:
                self.requests.put_nowait(request)
            await asyncio.Event().wait()
        finally:
            self.cancelled.set()
        yield b""


class World:
    """A server with that handler, a client's call, and its response_stream."""

    def __init__(self, client: Client, call: Any, pushing: Pushing, response_stream: ResponseStream) -> None:
        self.client = client
        self.call = call
        self.pushing = pushing
        self.response_stream = response_stream

    async def values(self, count: int) -> list[bytes]:
        return [(await self.call.read()).value for _ in range(count)]


@pytest.fixture
def pushing() -> Pushing:
    return Pushing()


@pytest.fixture
async def port(pushing: Pushing) -> AsyncIterator[int]:
    server = GrpcServer([RpcMethod(PATH, Kind.BIDI, PutRequest, PutRequest, pushing.both)])
    yield await server.listen(LOOPBACK, 0)
    await server.stop()


@pytest.fixture
async def world(pushing: Pushing, port: int) -> AsyncIterator[World]:
    channel = grpc.aio.insecure_channel(f"{LOOPBACK}:{port}", options=[("grpc.max_receive_message_length", -1)])
    client = Client(channel)
    call = client.both()
    await call.write(PutRequest(key=b"hello"))
    world = World(client, call, pushing, await pushing.response_stream.get())
    yield world
    call.cancel()
    await channel.close()


def message(value: bytes) -> bytes:
    return PutRequest(value=value).SerializeToString()


async def test_send_each_sends_a_message_for_each_tail(world: World) -> None:
    body, tails = PutRequest(key=b"k").SerializeToString(), [message(b"%d" % number) for number in range(5)]
    world.response_stream.send_each(body, tails)
    world.response_stream.send(message(b"last"))
    assert await world.values(6) == [b"0", b"1", b"2", b"3", b"4", b"last"]


async def test_send_each_does_not_copy_a_large_body(world: World) -> None:
    body, tails = PutRequest(key=bytes(200_000)).SerializeToString(), [message(b"%d" % number) for number in range(3)]
    world.response_stream.send_each(body, tails)
    assert await world.values(3) == [b"0", b"1", b"2"]


async def test_the_backlog_is_the_unread_bytes_and_on_drained_follows_its_end(world: World, port: int) -> None:
    # a raw client, because grpcio's asyncio client sometimes stalls with so much data
    async with RawClient(port) as slow:
        number = slow.open(request_headers(PATH))
        slow.flush()
        response_stream = await world.pushing.response_stream.get()
        drained = asyncio.Event()
        response_stream.on_drained = drained.set
        assert response_stream.backlog == 0
        for _ in range(64):
            response_stream.send(message(bytes(10_000)))
        size = 64 * (len(message(bytes(10_000))) + 5)
        await slow.until(lambda: len(slow.replies[number].content) == DEFAULT_WINDOW)
        assert response_stream.backlog >= size - DEFAULT_WINDOW
        assert not drained.is_set()
        for stream in (None, number):
            slow.http.increment_flow_control_window(size, stream)
        slow.flush()
        await slow.until(lambda: len(slow.replies[number].content) == size)
        assert drained.is_set()
        assert response_stream.backlog == 0


async def test_end_sends_the_error_and_closes_the_handler(world: World) -> None:
    world.response_stream.send(message(b"1"))
    world.response_stream.end(NoLeaderError())
    world.response_stream.send(message(b"2"))
    assert await world.values(1) == [b"1"]
    assert (await world.call.code()).value[0] == Code.UNAVAILABLE
    assert await world.call.details() == "etcdserver: no leader"
    await world.pushing.cancelled.wait()


async def test_abandon_discards_unread_responses(port: int, world: World) -> None:
    async with RawClient(port) as slow:
        number = slow.open(request_headers(PATH))
        slow.flush()
        response_stream = await world.pushing.response_stream.get()
        for _ in range(64):
            response_stream.send(message(bytes(10_000)))
        assert response_stream.backlog
        response_stream.abandon()
        assert response_stream.backlog == 0
        await slow.until(lambda: slow.replies[number].ended)
        assert slow.replies[number].reset_code == ErrorCode.REFUSED_STREAM
    await world.pushing.cancelled.wait()


async def test_abandon_lets_the_client_retry(world: World) -> None:
    world.response_stream.send(message(b"1"))
    world.response_stream.abandon()
    assert await world.values(1) == [b"1"]
    assert (await world.call.code()).value[0] == Code.UNAVAILABLE


async def test_nothing_is_sent_after_the_end_of_the_stream(world: World) -> None:
    world.call.cancel()
    await world.pushing.cancelled.wait()
    world.response_stream.send(message(b"1"))
    world.response_stream.send_each(b"", [message(b"1")])
    assert world.response_stream.backlog == 0


async def test_requests_are_handled_while_responses_are_sent(world: World) -> None:
    world.response_stream.send(message(b"1"))
    await world.call.write(PutRequest(key=b"again"))
    assert [(await world.pushing.requests.get()).key for _ in range(2)] == [b"hello", b"again"]
    await world.call.done_writing()
    world.response_stream.send(message(b"2"))
    assert await world.values(2) == [b"1", b"2"]
