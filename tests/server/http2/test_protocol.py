"""A connection with a fake transport: number of writes, and data that waits for the client."""

import asyncio
import errno
from typing import Any

import pytest

from raftkv._net.wire import frame_message
from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import frames
from raftkv.server.http2.connection import BDP_PING
from raftkv.server.rpc.method import Kind, RpcMethod
from tests.server.http2.connected import Connected
from tests.server.http2.echo import SERVICE, Echo
from tests.server.http2.wire import REQUEST, block, data, headers


def path(method: str) -> bytes:
    return block(base=tuple((name, SERVICE + method if name == ":path" else value) for name, value in REQUEST))


def call(stream_id: int, method: str, request: PutRequest | None = None) -> bytes:
    return headers(stream_id, path(method)) + data(
        stream_id, frame_message((request or PutRequest()).SerializeToString()), frames.END_STREAM
    )


async def test_responses_that_are_ready_are_written_while_the_request_is_read() -> None:
    connected = Connected()
    connected.protocol.data_received(b"".join(call(number, "Future") for number in range(1, 41, 2)))
    assert len(connected.transport.writes) == 1
    assert sum(frame.kind == frames.DATA for frame in connected.transport.frames()) == 20


async def test_all_responses_of_a_turn_are_one_write() -> None:
    connected = Connected()
    connected.protocol.data_received(b"".join(call(number, "Later") for number in range(1, 41, 2)))
    assert connected.transport.writes == []
    await connected.settle()
    assert len(connected.transport.writes) == 1
    assert sum(frame.kind == frames.DATA for frame in connected.transport.frames()) == 20


def pings(connected: Connected) -> int:
    return sum(frame.kind == frames.PING for frame in connected.transport.frames())


async def test_a_keepalive_is_acknowledged_at_once_while_a_bdp_ping_waits() -> None:
    connected = Connected()
    connected.protocol.data_received(call(1, "Later", PutRequest(key=b"wait")) + frames.ping(BDP_PING) + frames.ping(bytes(8)))
    assert connected.transport.writes == [frames.ping(bytes(8), ack=True)]


async def test_a_bdp_ping_among_small_responses_is_acknowledged_only_after_a_delay() -> None:
    connected = Connected()
    connected.protocol.data_received(call(1, "Future") + frames.ping(BDP_PING))
    connected.protocol.data_received(call(3, "Future"))
    assert pings(connected) == 0
    await connected.transport.written.wait()
    assert connected.transport.writes == [frames.ping(BDP_PING, ack=True)]


async def test_bdp_pings_are_acknowledged_at_once_during_a_large_transfer() -> None:
    connected = Connected()
    large = PutRequest(value=bytes(10_000))
    connected.protocol.data_received(frames.ping(BDP_PING))
    connected.protocol.data_received(call(1, "Future", large) + call(3, "Future", large))
    assert pings(connected) == 1
    connected.protocol.data_received(call(5, "Future", large) + call(7, "Future", large))
    connected.protocol.data_received(frames.ping(BDP_PING))
    assert pings(connected) == 1


async def test_a_flood_of_bdp_pings_ends_the_connection() -> None:
    connected = Connected()
    connected.protocol.data_received(frames.ping(BDP_PING) * 10)
    assert connected.transport.frames()[-1].kind == frames.GOAWAY


async def test_a_streaming_handler_that_never_awaits_is_paused_when_its_client_lags() -> None:
    connected = Connected()
    turns = 0

    def count() -> None:
        nonlocal turns
        turns += 1
        asyncio.get_running_loop().call_soon(count)

    count()
    connected.protocol.data_received(call(1, "Down", PutRequest(value=bytes(10_000), lease=500)))
    while not (connected.transport.writes and connected.transport.writes[-1].endswith(b"\x0bgrpc-status\x010")):
        await connected.settle()
    assert max(map(len, connected.transport.writes)) < 400_000
    assert turns > 10


async def test_streams_pause_while_the_transport_buffer_is_full() -> None:
    echo = Echo()
    connected = Connected(echo.methods())
    connected.protocol.pause_writing()
    connected.protocol.data_received(call(1, "Down", PutRequest(value=bytes(10_000), lease=500)))
    await connected.settle()
    assert echo.sent < 10
    assert all(frame.kind != frames.DATA for frame in connected.transport.frames())
    connected.protocol.resume_writing()
    for _ in range(1000):
        await connected.settle()
    assert sum(frame.kind == frames.DATA for frame in connected.transport.frames()) == 500


async def test_an_error_is_sent_after_queued_messages() -> None:
    connected = Connected()
    connected.protocol.pause_writing()
    connected.protocol.data_received(call(1, "Down", PutRequest(key=b"fail", value=bytes(15_500), lease=4)))
    await connected.settle()
    connected.transport.frames()
    connected.protocol.resume_writing()
    await connected.settle()
    found = connected.transport.frames()
    assert sum(len(frame.payload) for frame in found if frame.kind == frames.DATA) > 60_000
    assert b"lease not found" in found[-1].payload


async def test_a_handler_that_ignores_cancellation_sends_nothing() -> None:
    echo = Echo()
    connected = Connected(echo.methods())
    connected.protocol.data_received(call(1, "Deaf"))
    await echo.begun.get()
    connected.protocol.data_received(frames.rst_stream(1, 8))
    assert await echo.cancelled.get() == "deaf"
    await connected.settle()
    assert connected.transport.writes == []


async def test_unread_unary_responses_are_queued_and_new_calls_refused_at_the_limit() -> None:
    connected = Connected(max_queued_bytes=50_000)
    connected.protocol.pause_writing()
    large = PutRequest(value=bytes(30_000))
    connected.protocol.data_received(headers(1, path("Future")) + data(1, frame_message(large.SerializeToString())[:16_000]))
    connected.protocol.data_received(data(1, frame_message(large.SerializeToString())[16_000:], frames.END_STREAM))
    connected.protocol.data_received(headers(3, path("Future")) + data(3, frame_message(large.SerializeToString())[:16_000]))
    connected.protocol.data_received(data(3, frame_message(large.SerializeToString())[16_000:], frames.END_STREAM))
    connected.protocol.data_received(call(5, "Future"))
    connected.protocol._connection._now = lambda: connected.protocol.now() + 5
    connected.protocol.data_received(call(7, "Future"))
    refused = [frame for frame in connected.transport.frames() if frame.kind == frames.RST_STREAM]
    assert [(frame.stream_id, frame.code) for frame in refused] == [(7, frames.ErrorCode.REFUSED_STREAM)]


async def test_a_call_with_a_queued_response_ends_once() -> None:
    ended: list[int] = []
    connected = Connected()
    connected.shared.hooks.handled = lambda method, code, seconds: ended.append(int(code))
    connected.protocol.pause_writing()
    connected.protocol.data_received(call(1, "Future"))
    connected.protocol.data_received(frames.rst_stream(1, 8))
    connected.protocol.connection_lost(None)
    assert ended == [0]


async def test_a_lost_connection_cancels_all_calls_and_is_reported_once() -> None:
    echo = Echo()
    connected = Connected(echo.methods())
    connected.protocol.data_received(call(1, "Unary", PutRequest(key=b"wait", value=b"a")))
    await echo.begun.get()
    connected.protocol.connection_lost(None)
    assert await echo.cancelled.get() == "a"
    assert connected.lost == 1
    assert connected.shared.connections == set()
    await connected.settle()
    assert connected.transport.writes == []


GOAWAY = frames.goaway(0, 0, b"")


@pytest.mark.parametrize(
    ("before", "error", "ends"),
    [
        (b"", None, ["connection lost", "closed"]),
        (b"", ConnectionResetError(errno.ECONNRESET, "reset"), ["connection lost", "closed"]),
        (b"", TimeoutError(errno.ETIMEDOUT, "timed out"), ["closed"]),
        (b"", OSError(errno.EHOSTUNREACH, "no route to host"), ["closed"]),
        (frames.rst_stream(1, 8), None, ["closed"]),
        (GOAWAY, None, ["closed"]),
    ],
)
async def test_a_stream_handler_is_notified_when_its_client_crashes(
    before: bytes, error: OSError | None, ends: list[str]
) -> None:
    echo = Echo()
    connected = Connected(echo.methods())
    connected.protocol.data_received(headers(1, path("Listen")) + before)
    connected.protocol.connection_lost(error)
    assert echo.listener.events == ends


async def test_a_connection_closed_by_the_server_does_not_count_as_a_client_crash() -> None:
    echo = Echo()
    connected = Connected(
        echo.methods(), keepalive_interval_seconds=0.001, keepalive_timeout_seconds=0.001, handshake_seconds=0.001
    )
    connected.protocol.data_received(headers(1, path("Listen")))
    async with asyncio.timeout(30):
        await connected.transport.aborted.wait()
    connected.protocol.connection_lost(None)
    assert echo.listener.events == ["closed"]


async def test_a_handler_with_an_invalid_result_fails_only_its_call() -> None:
    async def nothing(request: PutRequest, call: object) -> Any:
        return None

    connected = Connected([RpcMethod(SERVICE + "Nothing", Kind.UNARY, PutRequest, PutRequest, nothing)])
    crashes: list[BaseException] = []
    connected.shared.hooks.crashed = lambda method, error: crashes.append(error)
    connected.protocol.data_received(call(1, "Nothing"))
    await connected.settle()
    assert len(crashes) == 1
    assert b"grpc-status\x012" in b"".join(connected.transport.writes)


async def test_without_a_hook_exceptions_go_to_the_event_loop_handler() -> None:
    contexts: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: contexts.append(context))
    connected = Connected()
    connected.protocol.data_received(call(1, "Unary", PutRequest(key=b"crash")))
    await connected.settle()
    assert [type(context["exception"]) for context in contexts] == [ValueError]


async def test_buffered_bytes_are_released_at_every_kind_of_end() -> None:
    connected = Connected()
    half = b"\0\0\0\x40\0" + bytes(100)
    for number, method in enumerate(("Unary", "Down", "Up", "Both")):
        connected.protocol.data_received(headers(8 * number + 1, path(method)) + data(8 * number + 1, half))
        connected.protocol.data_received(frames.rst_stream(8 * number + 1, 8))
        connected.protocol.data_received(headers(8 * number + 3, path(method)) + data(8 * number + 3, half, frames.END_STREAM))
        connected.protocol.data_received(
            headers(8 * number + 5, path(method)) + data(8 * number + 5, b"\0\x7f\0\0\0" + bytes(9))
        )
        await connected.settle()
        connected.protocol.data_received(call(8 * number + 7, method))
        await connected.settle()
    assert connected.protocol.buffered == 0
    assert connected.protocol._connection.streams == {}
