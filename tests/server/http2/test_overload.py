"""The server's memory is bounded under any load, and rejected clients get an error."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any, Self

import hpack
import pytest

from raftkv._net.wire import frame_message, frame_prefix
from raftkv.errors import Code
from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import frames
from raftkv.server.http2.protocol import MAX_UNSENT_BYTES
from tests.server.http2.echo import SERVICE
from tests.server.http2.raw import RawClient, request_headers
from tests.server.http2.running import BODY, LOOPBACK, SECONDS, Running, StartServer, client_tls, load_of, server_tls, until
from tests.server.http2.wire import headers

TOO_MANY = (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
WAIT = frame_message(PutRequest(key=b"wait", value=b"w").SerializeToString())


async def test_calls_above_the_limit_for_all_connections_are_rejected(start: StartServer) -> None:
    running = await start(max_calls=3)
    async with RawClient(running.port) as one, RawClient(running.port) as two:
        waiting = [(client, client.open(request_headers())) for client in (one, two, one)]
        for client, number in waiting:
            client.send(number, WAIT, end_stream=True)
            await running.echo.begun.get()
        assert (await two.ask(request_headers(), BODY)).status == TOO_MANY
        assert load_of(running).calls == 3
        running.echo.go_on.set()
        for client, number in waiting:
            assert (await client.reply(number)).status == (0, "")
        assert (await two.ask(request_headers(), BODY)).status == (0, "")
    await until(lambda: load_of(running).calls == 0)


async def test_cancelled_and_disconnected_calls_no_longer_count(start: StartServer) -> None:
    running = await start(max_calls=2)
    async with RawClient(running.port) as client, RawClient(running.port) as lost:
        for each in (client, lost):
            number = each.open(request_headers())
            each.send(number, WAIT, end_stream=True)
            await running.echo.begun.get()
        client.http.reset_stream(number := max(client.replies), error_code=8)
        client.flush()
        lost.writer.close()
        await until(lambda: load_of(running).calls == 0)
        assert number
        assert (await client.ask(request_headers(), BODY)).status == (0, "")


async def test_incomplete_requests_of_all_connections_have_a_limit_in_bytes(start: StartServer) -> None:
    running = await start(max_held_bytes=100_000, max_message_bytes=1 << 20)
    part = frame_prefix(1 << 19) + bytes(30_000)
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(RawClient(running.port)) for _ in range(5)]
        for number, client in enumerate(clients[:3], 1):
            client.send(client.open(request_headers()), part)
            await until(lambda expected=number: load_of(running).request_bytes >= expected * 30_000)
        for client in clients[3:]:
            client.send(client.open(request_headers()), part)
            assert (await client.reply(1)).status == TOO_MANY
        assert load_of(running).request_bytes <= 100_000
    await until(lambda: load_of(running).request_bytes == 0)


async def test_large_requests_count_until_their_response_is_sent(start: StartServer) -> None:
    running = await start(max_held_bytes=100_000)
    large = frame_message(PutRequest(key=b"wait", value=bytes(40_000)).SerializeToString())
    async with RawClient(running.port) as one, RawClient(running.port) as two:
        waiting = [(client, client.open(request_headers())) for client in (one, two)]
        for client, number in waiting:
            client.send(number, large, end_stream=True)
            await running.echo.begun.get()
        number = two.open(request_headers())
        two.send(number, large, end_stream=True)
        assert (await two.reply(number)).status == TOO_MANY
        running.echo.go_on.set()
        for client, number in waiting:
            assert (await client.reply(number)).status == (0, "")
    await until(lambda: load_of(running).request_bytes == 0)


async def test_unread_responses_of_all_connections_have_a_limit_in_bytes(start: StartServer) -> None:
    running = await start(max_held_bytes=200_000)
    large = frame_message(PutRequest(value=bytes(60_000)).SerializeToString())
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(RawClient(running.port)) for _ in range(3)]
        for client in clients:
            client.http.update_settings({4: 0})  # no window for any response
            client.flush()
            await client.ask(request_headers(SERVICE + "Nothing"), BODY)  # the server has read the SETTINGS
            for _ in range(2):
                client.send(client.open(request_headers()), large, end_stream=True)
        load = load_of(running)
        await until(lambda: load.response_bytes > 200_000)
        assert (await clients[0].ask(request_headers(), BODY)).status == TOO_MANY
        assert load.response_bytes <= 6 * 60_100
    await until(lambda: load.response_bytes == 0)


async def test_all_counters_return_to_zero_after_a_flood(start: StartServer) -> None:
    """Compares counters with their limits, because memory measurements vary."""
    running = await start(max_calls=40, max_connections=8, max_held_bytes=300_000, max_concurrent_streams=10)
    load = load_of(running)
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(RawClient(running.port)) for _ in range(8)]
        for number in range(9):
            for client in clients:
                client.send(client.open(request_headers(SERVICE + ("Unary", "Both", "Up")[number % 3])), WAIT[:number])
            await asyncio.sleep(0)
        await until(lambda: load.calls == 40)
        for client in clients:
            await client.ask(request_headers(), BODY)  # refused with a response, so the client had not reset them before
            assert load.calls == 40
            assert load.request_bytes + load.response_bytes <= 8 * 9 * 10
        statuses = [reply.status for client in clients for reply in client.replies.values() if reply.ended]
        assert statuses == [TOO_MANY] * (8 * 10 - 40)
        assert running.server.connections == 8
    await until(lambda: (load.calls, load.request_bytes, load.response_bytes, running.server.connections) == (0, 0, 0, 0))


async def test_a_call_whose_deadline_has_passed_is_not_handled(start: StartServer) -> None:
    running = await start()
    async with RawClient(running.port) as client:
        reply = await client.ask([*request_headers(), ("grpc-timeout", "0n")], BODY)
    assert reply.status == (Code.DEADLINE_EXCEEDED, "context deadline exceeded")
    assert not running.echo.calls


async def test_headers_above_the_limit_fail_one_call_and_not_the_connection(start: StartServer) -> None:
    running = await start(max_header_list_bytes=4096)
    async with RawClient(running.port) as client:
        reply = await client.ask([*request_headers(), *((f"x-{n}", "v" * 1000) for n in range(5))], BODY)
        assert reply.status[0] == Code.RESOURCE_EXHAUSTED
        assert (await client.ask(request_headers(), BODY)).status == (0, "")
        assert client.goaway is None or client.goaway.kind != frames.GOAWAY


def shrink_buffers(running: Running) -> None:
    """Reduces the kernel's buffers for new connections, so that unread responses stay in the server."""
    server = running.server
    listeners = [
        *(listener.sockets[0] for listener in server._listeners),
        *(each._sockets[0] for each in server._tls_listeners),
    ]
    for listener in listeners:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65_536)


class Deaf:
    """A client that sends and never reads."""

    def __init__(self, running: Running) -> None:
        self._running = running
        self._encoder = hpack.Encoder()
        self._number = -1

    async def __aenter__(self) -> Self:
        shrink_buffers(self._running)
        self._socket = socket.socket()
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self._socket.setblocking(False)
        await asyncio.get_running_loop().sock_connect(self._socket, (LOOPBACK, self._running.port))
        self._socket.send(frames.PREFACE + frames.settings(()))
        await until(lambda: self._running.server._shared.connections)
        (self._connection,) = self._running.server._shared.connections
        return self

    async def __aexit__(self, *_: object) -> None:
        self._socket.close()

    @property
    def _unsent(self) -> int:
        transport = self._connection._transport
        return 0 if transport is None else transport.get_write_buffer_size()

    def call(self, path: str) -> bytes:
        """Returns a call without a message. After the first one it takes a few bytes, because the HPACK table has its headers."""
        self._number += 2
        return headers(self._number, self._encoder.encode(request_headers(path)), frames.END_HEADERS | frames.END_STREAM)

    def send(self, data: bytes) -> None:
        """Sends without waiting."""
        assert self._socket.send(data) == len(data)

    async def fill(self) -> None:
        """Makes calls until the server has responses that the kernel does not take, but less than the limit."""
        async with asyncio.timeout(SECONDS):
            while self._unsent < MAX_UNSENT_BYTES // 4:
                self.send(self.call("/" + "%" * 3000))
                await asyncio.sleep(0.001)

    async def flood(self, make: Callable[[], bytes]) -> int:
        """Sends until the server stops reading. Returns the maximum size of its unsent responses."""
        held, refused, rest = 0, 0, b""
        while refused < 20 and held < 8 * MAX_UNSENT_BYTES:
            rest = rest or b"".join([make() for _ in range(20)])
            try:
                rest = rest[self._socket.send(rest) :]
                refused = 0
            except BlockingIOError:
                refused += 1
                await asyncio.sleep(0.001)
            except ConnectionError:
                break
            await asyncio.sleep(0)
            held = max(held, self._unsent)
        return held


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        lambda client: client.call("/" + "%" * 3000),  # the response has 9 KB
        lambda client: client.call(SERVICE + "Unary"),
        lambda _: frames.ping(b"12345678"),
    ],
    ids=["unknown paths", "calls without a message", "pings"],
)
async def test_a_client_that_never_reads_is_disconnected(start: StartServer, make: Any) -> None:
    running = await start(keepalive_timeout_seconds=0.2, min_ping_interval_seconds=0.000001, max_queued_bytes=MAX_UNSENT_BYTES)
    async with Deaf(running) as client:
        held = await client.flood(lambda: make(client))
        assert held < 4 * MAX_UNSENT_BYTES
        await until(lambda: not running.server.connections)
    assert load_of(running).response_bytes == 0


@pytest.mark.slow
async def test_a_failed_connection_closes_even_if_the_client_never_reads(start: StartServer) -> None:
    running = await start(keepalive_timeout_seconds=0.2)
    async with Deaf(running) as client:
        await client.fill()
        client.send(frames.ping(b"too short"[:4]))
        await until(lambda: not running.server.connections)
    assert load_of(running).response_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
async def test_a_slow_client_gets_all_its_responses(start: StartServer, *, secure: bool) -> None:
    running = await start(keepalive_timeout_seconds=0.5, tls=server_tls() if secure else None)
    shrink_buffers(running)
    async with RawClient(running.port, tls=client_tls("h2") if secure else None) as client:
        client.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        for _ in range(900):
            client.open(request_headers("/" + "%" * 3000), end_stream=True)
        client.flush()
        if not secure:  # TLS libraries read ahead by different amounts
            await until(lambda: load_of(running).response_bytes > MAX_UNSENT_BYTES)
        for number in client.replies:
            assert (await client.reply(number)).status[0] == Code.UNIMPLEMENTED
        assert (await client.ask(request_headers(), BODY)).status == (0, "")
    assert load_of(running).response_bytes == 0
