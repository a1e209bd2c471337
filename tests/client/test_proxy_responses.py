"""Responses that do not show what became of a request: a proxy's error page, a cut response, and one above the client's limit."""

import asyncio

import pytest

from raftkv.client import BlockingClient, Client
from raftkv.client.transport.method import Repeat
from raftkv.client.transport.retry import FailedAttempts
from raftkv.errors import AnswerNotKeptError, Code, OutcomeUnknownError, RequestError, UnavailableError
from raftkv.pb import rpc
from tests.client.channels import ask, channel_to, ignore
from tests.client.scripted import HEADERS, ScriptedServer

FOUND = rpc.RangeResponse(count=7)


def page(status):
    def respond(request):
        request.connection.h2.send_headers(request.stream_id, [(b":status", status), (b"content-type", b"text/html")])
        request.connection.h2.send_data(request.stream_id, b"<html>Bad Gateway</html>", end_stream=True)
        request.connection.flush()

    return respond


def in_turn(*responses):
    waiting = list(responses)

    def respond(request):
        waiting.pop(0)(request)

    return ScriptedServer(respond)


def found(request):
    request.respond(FOUND)


async def test_a_read_is_retried_after_the_error_page_of_a_proxy():
    async with in_turn(page(b"502"), found) as server, Client(server.endpoint, transport="builtin") as client:
        assert await client.range("key") == FOUND


async def test_a_thread_retries_its_own_read_after_such_a_page():
    def read_twice(endpoint):
        with BlockingClient(endpoint, transport="builtin") as client:
            return [client.range("key"), client.range("key")]

    async with in_turn(found, page(b"503"), found) as server:
        assert await asyncio.to_thread(read_twice, server.endpoint) == [FOUND, FOUND]


@pytest.mark.parametrize(
    "respond",
    [
        page(b"500"),
        lambda request: request.raw_response([(b":status", b"200"), (b"content-type", b"text/html")]),
        lambda request: request.raw_response(HEADERS),
        lambda request: request.raw_response([*HEADERS, (b"grpc-status", b"0")]),
        lambda request: request.respond(b"\xff"),
    ],
    ids=["500", "200", "no status", "no message", "invalid message"],
)
@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
async def test_the_outcome_of_a_write_is_unknown_after_an_incomplete_response(respond, transport):
    async with ScriptedServer(respond) as server, Client(server.endpoint, transport=transport) as client:
        with pytest.raises(OutcomeUnknownError):
            await client.put("key", "value")
        with pytest.raises(RequestError) as raised:
            await client.get("key")
        # grpcio 1.49 reports an error page as a broken stream, after which a read is retried.
        assert type(raised.value) is RequestError or str(raised.value).endswith("Stream removed")


@pytest.mark.parametrize("status", [b"200", b"500"])
async def test_the_outcome_of_a_threads_own_write_is_unknown_after_a_page(status):
    def read_and_write(endpoint):
        with BlockingClient(endpoint, transport="builtin") as client:
            client.range("key")
            client.put("key", "value")

    async with in_turn(found, page(status)) as server:
        with pytest.raises(OutcomeUnknownError):
            await asyncio.to_thread(read_and_write, server.endpoint)


def test_a_write_in_doubt_is_not_described_as_unsent_at_its_deadline():
    failures = FailedAttempts(Repeat.BY_ID, 5.0)
    failures.add(UnavailableError("HTTP status 502"), in_doubt=True)
    assert "not sent again within 5 s" in str(failures.timed_out(None, "proxy:2379"))


@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
async def test_a_write_with_a_response_above_the_limit_is_reported_as_applied(transport):
    server = ScriptedServer(lambda request: request.respond(bytes(101)))
    async with server, Client(server.endpoint, max_message_bytes=100, transport=transport) as client:
        with pytest.raises(AnswerNotKeptError, match=r"was applied.*max_message_bytes") as raised:
            await client.delete("key", prev_kv=True)
        assert raised.value.code is Code.RESOURCE_EXHAUSTED


async def test_a_draining_connection_closes_when_its_last_call_is_cancelled():
    async with ScriptedServer(ignore) as server, channel_to(server.endpoint) as channel, asyncio.TaskGroup() as tasks:
        call = tasks.create_task(ask(channel))
        await server.arrived(1)
        server.connections[0].go_away(1)
        connection = channel._connection
        while connection.usable:  # noqa: ASYNC110
            await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait_for(connection.closed, 10)
