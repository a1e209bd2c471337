import asyncio
import json
import traceback
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.server.gateway.body import JsonSplitter
from tests.campaigns import campaign
from tests.server.gateway.running import KEEP_ALIVE, SNAPSHOT, StartGateway, pass_time

FIRST = {"result": {"remaining_bytes": "1", "blob": "YQ=="}}


def lines(text: str) -> list[Any]:
    return [json.loads(line) for line in text.splitlines()]


async def test_each_message_of_a_stream_is_sent_at_once(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    async with running.session.post(SNAPSHOT, data=b"{}") as response:
        assert response.headers["Content-Type"] == "application/json"
        assert json.loads(await response.content.readline()) == FIRST
        running.handlers.go_on.set()
        assert json.loads(await response.content.readline()) == {"result": {"blob": "Yg=="}}
        assert await response.content.read() == b""


async def test_a_bidirectional_method_accepts_a_single_request(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    response = await running.post(KEEP_ALIVE, b'{"ID":"7"}')
    assert (response.status, lines(response.body)) == (200, [{"result": {"ID": "7", "TTL": "10"}}])


async def test_a_bug_in_the_handler_of_a_stream_is_reported_with_its_place(start_gateway):
    running = await start_gateway()
    assert (await running.post(KEEP_ALIVE, b'{"ID":500}')).status == 500
    assert [traceback.extract_tb(error.__traceback__)[-1].name for error in running.crashes] == ["keep_alive"]


async def test_requests_of_a_stream_may_be_separated_by_any_whitespace(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    response = await running.post(KEEP_ALIVE, b' {"ID":"7"}{"ID":8}\n\n{"ID":9}\n')
    assert [line["result"]["ID"] for line in lines(response.body)] == ["7", "8", "9"]


async def test_responses_are_sent_while_the_client_sends_requests(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    reader, writer = await running.connect()
    writer.write(b"POST %s HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" % KEEP_ALIVE.encode())
    for number in (1, 2):
        writer.write(b'8\r\n{"ID":%d}\r\n' % number)
        assert b'"ID":"%d"' % number in await reader.readuntil(b"}}\n")
    writer.write(b"0\r\n\r\n")
    await reader.readuntil(b"0\r\n\r\n")
    writer.close()


async def test_a_stream_without_requests_ends_without_responses(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    assert await running.post(KEEP_ALIVE, b"") == (200, "")


async def test_an_error_before_the_first_message_sets_the_http_status(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    response = await running.post(KEEP_ALIVE, b'{"ID":404}')
    reason = {"grpc_code": 3, "http_code": 400, "message": "etcdserver: key not found", "http_status": "Bad Request"}
    assert (response.status, lines(response.body)) == (400, [{"error": reason}])


async def test_an_error_after_messages_is_the_last_line_of_the_stream(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    response = await running.post(KEEP_ALIVE, b'{"ID":1}{"ID":404}')
    assert response.status == 200
    first, last = lines(response.body)
    assert first["result"]["ID"] == "1"
    assert last["error"]["message"] == "etcdserver: key not found"


@pytest.mark.parametrize(("text", "words"), [(b"{", "unexpected EOF"), (b'{"ID":true}', "json: cannot unmarshal bool")])
async def test_a_malformed_first_request_gets_the_error_of_etcd(start_gateway: StartGateway, text: bytes, words: str) -> None:
    running = await start_gateway()
    response = await running.post(KEEP_ALIVE, text)
    assert (response.status, response.json["code"]) == (500, 2)
    assert response.json["message"].startswith(words)
    assert not running.handlers.calls


async def test_a_malformed_later_request_ends_the_requests(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    response = await running.post(KEEP_ALIVE, b'{"ID":1}garbage')
    assert lines(response.body) == [{"result": {"ID": "1", "TTL": "10"}}]


async def test_the_size_of_a_request_in_a_stream_is_limited(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    response = await running.post(KEEP_ALIVE, b'{"x":"' + b"y" * 400_000)
    assert (response.status, response.json["code"]) == (429, 8)


async def test_a_client_that_disconnects_ends_the_stream(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    async with running.session.post(SNAPSHOT, data=b"{}") as response:
        await response.content.readline()
        response.close()
        async with asyncio.timeout(30):
            await running.handlers.cancelled.wait()


async def test_a_stopping_node_ends_streams_with_an_error(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    async with running.session.post(SNAPSHOT, data=b"{}") as response:
        assert json.loads(await response.content.readline()) == FIRST
        await running.gateway.stop(0.0)
        last = json.loads(await response.content.readline())
    assert (last["error"]["grpc_code"], last["error"]["message"]) == (14, "etcdserver: server stopped")
    assert running.handlers.cancelled.is_set()


async def test_a_deadline_ends_a_stream_with_an_error(start_gateway: StartGateway) -> None:
    running = await start_gateway()
    async with running.session.post(SNAPSHOT, data=b"{}", headers={"Grpc-Timeout": "60S"}) as response:
        assert json.loads(await response.content.readline()) == FIRST
        pass_time(60)
        assert json.loads(await response.content.readline())["error"]["http_code"] == 504


OBJECTS = st.recursive(
    st.text(max_size=6) | st.integers() | st.none(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
).map(lambda value: {"v": value})


@settings(max_examples=campaign(40, 150), deadline=None)
@given(st.lists(OBJECTS, max_size=4), st.integers(1, 7))
def test_a_stream_is_split_between_json_values_at_any_chunk_size(values: list[Any], size: int) -> None:
    text = " \n".join(json.dumps(value, ensure_ascii=False) for value in values).encode("utf-8", "surrogatepass")
    splitter = JsonSplitter()
    found = [part for start in range(0, len(text), size) for part in splitter.feed(text[start : start + size])]
    assert [json.loads(part) for part in found] == values
    assert splitter.rest() == b""
