"""Requests on HTTP/2 streams that are not gRPC, served by aiohttp's HTTP/1.1 protocol."""

import asyncio
from itertools import pairwise

import pytest
from aiohttp import web
from hypothesis import given
from hypothesis import strategies as st

from raftkv.server.http2.http1_bridge import ResponseReader
from tests.server.http2.raw import RawClient
from tests.server.http2.running import SECONDS, StartServer

MANY = bytes(range(256)) * 4096
"""Larger than all windows, so that both directions need flow control."""


def head(method: str, path: str = "/", **fields: str) -> list[tuple[str, str]]:
    pseudo = {":method": method, ":scheme": "https", ":path": path, ":authority": "node:2379"}
    return [*pseudo.items(), *((name.replace("_", "-"), value) for name, value in fields.items())]


async def echo(request: web.BaseRequest) -> web.StreamResponse:
    body = await request.content.read()
    if request.path == "/empty":
        return web.Response(status=204)
    if request.path == "/stream":
        response = web.StreamResponse()
        response.enable_chunked_encoding()
        await response.prepare(request)
        for at in range(0, len(body), 100_000):
            await response.write(body[at : at + 100_000])
        await response.write_eof()
        return response
    assert request.host == "node:2379"
    return web.Response(body=body or b"nothing", headers={"X-Asked": f"{request.method} {request.path_qs}"})


@pytest.mark.parametrize("path", ["/", "/stream"])
@pytest.mark.parametrize("announced", [True, False])
async def test_a_request_and_its_response_may_be_larger_than_all_windows(
    start: StartServer,
    path: str,
    announced: bool,  # noqa: FBT001 (a parameter of the test)
) -> None:
    running = await start(http1=web.Server(echo, max_line_size=8190))
    async with RawClient(running.port) as client:
        client.http.increment_flow_control_window(2 * len(MANY))
        length = {"content_length": str(len(MANY))} if announced else {}
        number = client.open(head("POST", path, **length))
        client.http.increment_flow_control_window(2 * len(MANY), number)
        for at in range(0, len(MANY), 16_384):
            await client.until(lambda: client.http.local_flow_control_window(number) >= 16_384)
            client.send(number, MANY[at : at + 16_384])
        client.send(number, b"", end_stream=True)
        reply = await client.reply(number)
        assert (reply.headers[":status"], bytes(reply.content), reply.reset_code) == ("200", MANY, None)
        assert "transfer-encoding" not in reply.headers
        assert "connection" not in reply.headers


async def test_a_get_request_keeps_its_query_and_host(start: StartServer) -> None:
    running = await start(http1=web.Server(echo))
    async with RawClient(running.port) as client:
        reply = await client.ask(head("GET", "/health?verbose"), None)
        assert (reply.headers["x-asked"], bytes(reply.content)) == ("GET /health?verbose", b"nothing")
        reply = await client.ask(head("HEAD"), None)
        assert (reply.headers["content-length"], bytes(reply.content), reply.ended) == ("7", b"", True)
        reply = await client.ask(head("GET", "/empty"), None)
        assert (reply.headers[":status"], reply.ended) == ("204", True)


async def test_a_request_that_http1_cannot_express_fails_alone(start: StartServer) -> None:
    running = await start(http1=web.Server(echo))
    async with RawClient(running.port) as client:
        assert (await client.ask(head("GET", "/a b HTTP/1.0 c"), None)).headers[":status"] == "400"
        assert (await client.ask(head("GET"), None)).headers[":status"] == "200"


async def test_a_handler_is_cancelled_with_its_stream(start: StartServer) -> None:
    begun, ended = asyncio.Event(), asyncio.Event()

    async def waits(_: web.BaseRequest) -> web.StreamResponse:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()
        raise AssertionError

    running = await start(http1=web.Server(waits, handler_cancellation=True))
    async with RawClient(running.port) as client:
        number = client.open(head("GET"), end_stream=True)
        client.flush()
        await begun.wait()
        client.http.reset_stream(number)
        client.flush()
        async with asyncio.timeout(SECONDS):
            await ended.wait()


async def test_http1_requests_count_for_the_buffer_limit_of_the_connection(start: StartServer) -> None:
    running = await start(http1=web.Server(echo), max_buffered_bytes=50_000)
    async with RawClient(running.port) as client:
        first = client.open(head("POST"))
        client.send(first, bytes(40_000))
        second = client.open(head("POST"))
        client.send(second, bytes(16_000))
        assert (await client.reply(second)).reset_code is not None
        client.send(first, b"", end_stream=True)
        assert len((await client.reply(first)).content) == 40_000
        assert (await client.ask(head("POST"), bytes(16_000))).headers[":status"] == "200"


RESPONSES = {
    b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc": (b"abc", True),
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n\r\n\r\na\r\n0123456789\r\n0\r\n\r\n": (
        b"\r\n0123456789",
        True,
    ),
    b"HTTP/1.1 200 OK\r\n\r\nuntil the end": (b"until the end", False),
    b"HTTP/1.1 304 Not Modified\r\nContent-Length: 3\r\n\r\n": (b"", True),
}


@given(st.sampled_from(sorted(RESPONSES)), st.lists(st.integers(0, 100)))
def test_an_http1_response_may_be_split_anywhere(response: bytes, cuts: list[int]) -> None:
    reader = ResponseReader()
    edges = [0, *sorted(cuts), len(response)]
    parts = [part for begin, end in pairwise(edges) for part in reader.feed(response[begin:end])]
    content = b"".join(part for part in parts if isinstance(part, bytes))
    assert (content, reader.ended) == RESPONSES[response]
