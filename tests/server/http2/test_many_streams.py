"""Thousands of calls on one connection: they may time out, and stay unread, at a cost that grows linearly."""

import pytest

from raftkv._net.wire import frame_message
from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import frames
from raftkv.server.http2.frames import ErrorCode, SettingId
from raftkv.server.http2.options import ServerOptions
from tests.growth import assert_linear
from tests.server.http2.raw import RawClient, request_headers
from tests.server.http2.running import BODY, load_of, until
from tests.server.http2.wire import Wire, data, headers, request

OPTIONS = ServerOptions(max_concurrent_streams=10_000)
STATUS_200 = b"\x88"


def ids(count, first=0):
    return range(2 * first + 1, 2 * (first + count), 2)


def cancel(stream_id):
    return frames.rst_stream(stream_id, ErrorCode.CANCEL)


@pytest.mark.parametrize("obstacle", ["transport", "window of the connection", "windows of the streams"])
def test_responses_that_wait_cost_linear_work(obstacle):
    def respond(count):
        wire = Wire(OPTIONS)
        outbox = wire.connection.outbox
        wire.send(*map(request, ids(count)))
        if obstacle == "transport":
            outbox.congested = True
        elif obstacle == "window of the connection":
            outbox.window = 0
        else:
            wire.send(frames.settings([(SettingId.INITIAL_WINDOW_SIZE, 0)]))
        for stream_id in ids(count):
            outbox.respond(wire.stream(stream_id), STATUS_200, bytes(100), STATUS_200)
        outbox.congested = False
        for stream_id in ids(count):
            wire.send(frames.window_update(stream_id, 100), frames.window_update(0, 100))
        assert not wire.connection.streams

    assert_linear(respond, 30)


async def test_responses_to_calls_that_have_begun_count_against_the_limit_of_memory(start):
    running = await start(max_held_bytes=100_000)
    large = frame_message(PutRequest(key=b"wait", value=bytes(10_000)).SerializeToString())
    async with RawClient(running.port) as deaf, RawClient(running.port) as other:
        await deaf.ask(request_headers(), BODY)
        deaf.http.update_settings({SettingId.INITIAL_WINDOW_SIZE: 0})
        for _ in range(30):
            deaf.http.send_data(deaf.open(request_headers()), large, end_stream=True)
            deaf.flush()
            await running.echo.begun.get()
        running.echo.go_on.set()
        await until(lambda: load_of(running).response_bytes)
        assert (await other.ask(request_headers(), BODY)).status == (0, "")
        assert load_of(running).response_bytes < 100_000


def test_a_setting_that_is_repeated_in_a_frame_costs_linear_work():
    def resize(count):
        wire = Wire(OPTIONS)
        wire.send(*map(request, ids(count)), frames.settings([(SettingId.INITIAL_WINDOW_SIZE, size) for size in range(count)]))
        assert wire.stream(1).send_window == count - 1

    assert_linear(resize, 50)


def test_streams_take_turns_across_small_updates_of_the_window():
    wire = Wire(OPTIONS)
    wire.send(*map(request, ids(3)))
    wire.connection.outbox.window = 0
    for stream_id in ids(3):
        wire.connection.outbox.data(wire.stream(stream_id), bytes(1000))
    assert [frame.stream_id for _ in range(6) for frame in wire.send(frames.window_update(0, 10))] == [1, 3, 5, 1, 3, 5]


@pytest.mark.parametrize("first_to_notice", ["client", "server"])
def test_any_number_of_calls_may_time_out(first_to_notice):
    wire = Wire()
    for turn in range(5):
        calls = ids(1000, turn * 1000)
        wire.send(*map(request, calls))
        wire.clock.advance(0.05)
        if first_to_notice == "server":
            for stream_id in calls:
                wire.connection.outbox.headers(wire.stream(stream_id), STATUS_200, end_stream=True)
        wire.send(*map(cancel, calls))
        assert not wire.connection.closed


def test_calls_may_time_out_while_the_server_stands_still():
    wire = Wire(OPTIONS)
    wire.send(*map(request, ids(5000)), *map(cancel, ids(5000)))
    assert not wire.connection.closed


def test_requests_may_arrive_after_thousands_of_calls_were_ended():
    wire = Wire(OPTIONS)
    wire.send(*map(headers, ids(2000)))
    for stream_id in ids(2000):
        wire.connection.outbox.headers(wire.stream(stream_id), STATUS_200, end_stream=True)
    wire.send(*(data(stream_id, b"late", frames.END_STREAM) for stream_id in ids(2000)))
    assert not wire.connection.closed
