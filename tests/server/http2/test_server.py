"""Connections of a server: protocol detection, TLS, timeouts, and graceful shutdown."""

import asyncio
import ssl
from contextlib import suppress

import grpc
import pytest
from aiohttp import ClientSession, TCPConnector, web
from structlog.testing import capture_logs

from raftkv._net.wire import frame_message
from raftkv.errors import Code, ConfigError
from raftkv.pb.rpc import PutRequest
from raftkv.server.http2 import GrpcServer, ServerOptions, frames
from tests.server.http2.echo import SERVICE, Echo
from tests.server.http2.raw import RawClient, request_headers
from tests.server.http2.running import CERTIFICATES, LOOPBACK, SECONDS, Client, StartServer, client_tls, server_tls
from tests.server.http2.wire import parse

BODY = frame_message(PutRequest(value=b"hello").SerializeToString())
WAIT = frame_message(PutRequest(key=b"wait", value=b"w").SerializeToString())


async def hello(request: web.BaseRequest) -> web.Response:
    return web.Response(text=f"hello {request.method} {len(await request.read())}")


async def read_all(port: int, sent: bytes, tls: ssl.SSLContext | None = None) -> bytes:
    """Returns everything until the server closes the connection."""
    reader, writer = await asyncio.open_connection(LOOPBACK, port, ssl=tls)
    writer.write(sent)
    async with asyncio.timeout(SECONDS):
        found = await reader.read()
    writer.close()
    return found


# --- two protocols on one port --------------------------------------------------------------------------------------


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
async def test_http1_and_grpc_share_a_port(start: StartServer, secure: bool) -> None:  # noqa: FBT001 - a parameter of the test
    handler = web.Server(hello)
    running = await start(http1=handler, tls=server_tls() if secure else None)
    scheme = "https" if secure else "http"
    async with ClientSession(connector=TCPConnector(ssl=client_tls() if secure else True)) as session:
        for size in (0, 1_000_000):
            async with session.post(f"{scheme}://{LOOPBACK}:{running.port}/", data=bytes(size)) as response:
                assert await response.text() == f"hello POST {size}"
        async with RawClient(running.port, client_tls("h2") if secure else None) as client:
            assert (await client.ask(request_headers(), BODY)).status == (0, "")
            assert running.server.connections == 2
    await handler.shutdown()


@pytest.mark.parametrize("at", [1, 3, 16, 23])
async def test_a_preface_in_pieces_is_recognized(start: StartServer, at: int) -> None:
    running = await start(http1=web.Server(hello))
    reader, writer = await asyncio.open_connection(LOOPBACK, running.port)
    writer.write(frames.PREFACE[:at])
    await asyncio.sleep(0)
    writer.write(frames.PREFACE[at:] + frames.settings(()) + frames.ping(b"12345678"))
    async with asyncio.timeout(SECONDS):
        assert (await reader.readexactly(9))[3] == frames.SETTINGS
    writer.close()


async def test_http1_connections_are_closed_if_the_server_has_no_http1_protocol(start: StartServer) -> None:
    running = await start()
    assert await read_all(running.port, b"GET / HTTP/1.1\r\n\r\n") == b""


async def test_a_post_that_begins_like_the_preface_is_http1(start: StartServer) -> None:
    running = await start(http1=web.Server(hello))
    assert b"200 OK" in await read_all(
        running.port, b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    )


# --- TLS ------------------------------------------------------------------------------------------------------------


async def test_grpcio_clients_connect_over_tls(start: StartServer) -> None:
    running = await start(tls=server_tls())
    credentials = grpc.ssl_channel_credentials((CERTIFICATES / "authority.pem").read_bytes())
    async with grpc.aio.secure_channel(running.address, credentials) as channel:
        assert await Client(channel).unary(PutRequest(value=b"x"), timeout=SECONDS) == PutRequest(value=b"x")


async def test_handlers_get_the_common_name_of_the_client_certificate(start: StartServer) -> None:
    running = await start(tls=server_tls(ask_client=True))
    async with RawClient(running.port, client_tls("h2", certificate=True)) as client:
        assert (await client.ask(request_headers(), BODY)).status == (0, "")
    assert running.echo.calls[0].identity == "alice"


@pytest.mark.parametrize("secure", [False, True])
async def test_a_stream_handler_is_notified_when_its_client_process_is_killed(start: StartServer, *, secure: bool) -> None:
    running = await start(tls=server_tls() if secure else None)
    async with RawClient(running.port, client_tls("h2") if secure else None) as client:
        client.open(request_headers(SERVICE + "Listen"))
        client.flush()
        await running.echo.begun.get()
        client.writer.transport.abort()  # as a kernel does: with TLS there is no data before
        async with asyncio.timeout(SECONDS):
            await running.echo.listener.closed.wait()
    assert running.echo.listener.events == ["connection lost", "closed"]


async def test_clients_without_a_certificate_are_rejected(start: StartServer) -> None:
    running = await start(tls=server_tls(ask_client=True))
    with suppress(OSError):  # with TLS 1.3 the client notices it at the first read
        assert await read_all(running.port, b"x", client_tls("h2")) == b""
    assert running.server.connections == 0


async def test_a_grpc_client_that_offers_http1_as_well_gets_http2(start: StartServer) -> None:
    running = await start(tls=server_tls(), http1=web.Server(hello))
    async with RawClient(running.port, client_tls("http/1.1", "h2")) as client:
        assert (await client.ask(request_headers(), BODY)).status == (0, "")


async def test_without_alpn_the_first_bytes_decide_the_protocol(start: StartServer) -> None:
    running = await start(tls=server_tls())
    async with RawClient(running.port, client_tls()) as client:
        assert (await client.ask(request_headers(), BODY)).status == (0, "")


async def test_cve_2026_73500_a_stalled_tls_handshake_times_out(start: StartServer) -> None:
    running = await start(tls=server_tls(), handshake_seconds=0.05)
    assert await read_all(running.port, b"\x16\x03\x01") == b""
    assert running.server.connections == 0


async def test_a_connection_without_tls_to_a_tls_port_is_closed(start: StartServer) -> None:
    running = await start(tls=server_tls())
    await read_all(running.port, frames.PREFACE)
    assert running.server.connections == 0


# --- limits and silence ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("sent", [b"", frames.PREFACE[:10]])
async def test_a_client_that_sends_nothing_is_disconnected(start: StartServer, sent: bytes) -> None:
    running = await start(handshake_seconds=0.05)
    assert await read_all(running.port, sent) == b""


@pytest.mark.slow
async def test_a_client_that_sends_no_settings_is_disconnected(start: StartServer) -> None:
    running = await start(handshake_seconds=0.5)
    last = parse(await read_all(running.port, frames.PREFACE))[-1]
    assert (last.kind, last.code) == (frames.GOAWAY, frames.ErrorCode.SETTINGS_TIMEOUT)


@pytest.mark.slow
async def test_a_protocol_error_is_logged_once_for_many_connections(start: StartServer) -> None:
    running = await start()
    wrong = frames.PREFACE + frames.settings([]) + frames.rst_stream(0, 0)
    with capture_logs() as lines:
        await asyncio.gather(*(read_all(running.port, wrong) for _ in range(3)))
    assert [line["reason"] for line in lines] == ["RST_STREAM on an even stream id"]


async def test_connections_above_the_limit_are_closed(start: StartServer) -> None:
    running = await start(max_connections=1)
    async with RawClient(running.port) as client:
        with suppress(ConnectionResetError):
            assert await read_all(running.port, b"") == b""
        assert (await client.ask(request_headers(), BODY)).status == (0, "")


async def test_a_silent_client_that_does_not_acknowledge_a_ping_is_disconnected(start: StartServer) -> None:
    running = await start(keepalive_interval_seconds=0.02, keepalive_timeout_seconds=0.02, handshake_seconds=0.5)
    reader, writer = await asyncio.open_connection(LOOPBACK, running.port)
    writer.write(frames.PREFACE + frames.settings(()))
    found = b""
    async with asyncio.timeout(SECONDS):
        try:
            while data := await reader.read(1000):
                found += data
        except ConnectionResetError:
            pass
    assert any(frame.kind == frames.PING for frame in parse(found))
    writer.close()


@pytest.mark.slow
async def test_a_silent_client_that_acknowledges_pings_stays_connected(start: StartServer) -> None:
    running = await start(keepalive_interval_seconds=0.02, keepalive_timeout_seconds=1.0, handshake_seconds=0.5)
    async with RawClient(running.port) as client:
        await client.until(lambda: client.pings >= 2)
        assert not client.disconnected


def test_invalid_options_are_rejected() -> None:
    for options in (
        {"max_connections": 0},
        {"stream_window_bytes": 1000},
        {"headers": (("Upper", "x"),)},
        {"handshake_seconds": -1.0},
    ):
        with pytest.raises(ConfigError):
            ServerOptions(**options)


# --- the end --------------------------------------------------------------------------------------------------------


async def test_stop_waits_for_calls_in_progress(start: StartServer) -> None:
    running = await start()
    async with RawClient(running.port) as client:
        number = client.open(request_headers())
        client.send(number, WAIT, end_stream=True)
        await running.echo.begun.get()
        async with asyncio.TaskGroup() as group:
            group.create_task(running.server.stop(SECONDS))
            await client.until(lambda: client.goaway is not None)
            running.echo.go_on.set()
            assert (await client.reply(number)).status == (0, "")
            client.writer.close()


async def test_stop_fails_calls_that_exceed_the_grace_period(start: StartServer) -> None:
    running = await start()
    async with RawClient(running.port) as client:
        number = client.open(request_headers())
        client.send(number, WAIT, end_stream=True)
        await running.echo.begun.get()
        async with asyncio.TaskGroup() as group:
            group.create_task(running.server.stop(0.02))
            assert (await client.reply(number)).status == (Code.UNAVAILABLE, "etcdserver: server stopped")
            client.writer.close()
    assert await running.echo.cancelled.get() == "w"


async def test_stop_closes_the_port_and_all_connections() -> None:
    server = GrpcServer(Echo().methods())
    port = await server.listen(LOOPBACK, 0)
    _, writer = await asyncio.open_connection(LOOPBACK, port)
    async with grpc.aio.insecure_channel(f"{LOOPBACK}:{port}") as channel:
        await Client(channel).unary(PutRequest(), timeout=SECONDS)
        await server.stop(SECONDS)
    assert server.connections == 0
    with pytest.raises(ConnectionRefusedError):
        await asyncio.open_connection(LOOPBACK, port)
    writer.close()


async def test_grpcio_clients_reconnect_when_a_server_drains(start: StartServer) -> None:
    first, second = await start(), await start()
    client = first.client(enable_retries=0)
    await client.unary(PutRequest(), timeout=SECONDS)
    await first.server.stop(SECONDS)
    code = (await asyncio.gather(client.unary(PutRequest(), timeout=SECONDS), return_exceptions=True))[0]
    assert isinstance(code, grpc.aio.AioRpcError)
    assert code.code() == grpc.StatusCode.UNAVAILABLE
    assert await second.client().unary(PutRequest(), timeout=SECONDS) == PutRequest()
