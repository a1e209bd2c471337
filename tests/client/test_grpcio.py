"""What only `transport="grpcio"` offers, and its failures. `make test-grpcio` runs the other tests of the client on it."""

import asyncio
import pickle
import ssl
import subprocess
import sys
from contextlib import closing, nullcontext, suppress
from pathlib import Path

import grpc
import pytest
from h2.errors import ErrorCodes

from raftkv.client import BlockingClient, Client, GrpcioOptions, TLSConfig
from raftkv.errors import ConfigError, ConnectError, OutcomeUnknownError, RaftKVError, RequestError
from raftkv.pb import rpc
from tests.client.programs import run
from tests.client.scripted import ScriptedServer
from tests.client.targets import at_raftkv
from tests.harness.raftkv import RaftkvCluster

CERTIFICATES = Path(__file__).parent / "certificates"


class Tagging(grpc.aio.UnaryUnaryClientInterceptor):
    calls = 0

    async def intercept_unary_unary(self, continuation, details, request):
        self.calls += 1
        details.metadata.add("tenant", "blue")
        return await continuation(details, request)


class Streams(grpc.aio.StreamStreamClientInterceptor):
    def __init__(self):
        self.methods = set()

    async def intercept_stream_stream(self, continuation, details, requests):
        self.methods.add(details.method)
        return await continuation(details, requests)


def respond(request):
    request.respond(rpc.PutResponse(), headers=[(b"raftkv-version", b"1")])


async def test_options_and_interceptors_reach_the_wire():
    transport = GrpcioOptions(options=[("grpc.primary_user_agent", "trainer")], interceptors=[Tagging()])
    async with ScriptedServer(respond) as server, Client(server.endpoint, transport=transport, timeout=20) as client:
        await client.put("k", "v")
    assert server.requests[0].headers[b"tenant"] == b"blue"
    assert server.requests[0].headers[b"user-agent"].startswith(b"trainer grpc-")


@at_raftkv
def test_every_call_of_a_blocking_client_passes_the_interceptors(endpoint, prefix):
    unary, streams = Tagging(), Streams()
    with BlockingClient(endpoint, transport=GrpcioOptions(interceptors=[unary, streams]), timeout=20) as client:
        with client.watch(prefix) as watch:
            before = unary.calls
            for value in "abc":
                client.put(prefix, value)
            assert unary.calls == before + 3
            assert next(iter(watch)).events[0].kv.value == b"a"
        assert b"/etcdserverpb.Watch/Watch" in streams.methods


@at_raftkv
async def test_a_cluster_that_only_a_proxy_reaches(endpoint, prefix):
    requests, tunnels = [], []

    async def copy(reader, writer):
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)

    async def tunnel(reader, writer):
        requests.append((await reader.readuntil(b"\r\n\r\n")).split()[:2])
        from_node, to_node = await asyncio.open_connection(*endpoint.split(":"))
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    async with (
        asyncio.TaskGroup() as tasks,
        await asyncio.start_server(lambda *pair: tunnels.append(tasks.create_task(tunnel(*pair))), "127.0.0.1", 0) as proxy,
    ):
        transport = GrpcioOptions(options={"grpc.http_proxy": f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"})
        async with Client("cluster.invalid:2379", transport=transport, timeout=20) as client, client.lock(prefix):
            await client.put(prefix, "v")
        for task in tunnels:  # the socket of a closed grpcio channel may stay open
            task.cancel()
    assert requests[0] == [b"CONNECT", b"cluster.invalid:2379"]


async def test_own_credentials_encrypt_and_authorize_calls():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(CERTIFICATES / "server.pem")
    context.set_alpn_protocols(["h2"])
    tls = grpc.ssl_channel_credentials((CERTIFICATES / "ca.pem").read_bytes())
    transport = GrpcioOptions(credentials=grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials("abc")))
    async with ScriptedServer(respond, tls=context) as server:
        async with Client(server.endpoint, transport=transport, timeout=20) as client:
            await client.put("k", "v")
        assert server.requests[0].headers[b"authorization"] == b"Bearer abc"
        async with Client(f"https://{server.endpoint}", transport="grpcio", wait_for_ready=False) as client:
            with pytest.raises(ConnectError, match="TLS: "):
                await client.put("k", "v")


@pytest.mark.parametrize("reset", [None, ErrorCodes.INTERNAL_ERROR, ErrorCodes.CANCEL, ErrorCodes.ENHANCE_YOUR_CALM])
@pytest.mark.parametrize("is_raftkv", [True, False])
async def test_a_write_without_a_response_is_repeated_only_at_raftkv(reset, is_raftkv):
    def script(request):
        if len(server.requests) > 1:
            request.respond(b"", headers=[(b"raftkv-version", b"1")] * is_raftkv)
        elif reset is None:
            request.connection.drop()
        else:
            request.reset(reset)

    async with ScriptedServer(script) as server, Client(server.endpoint, transport="grpcio", timeout=20) as client:
        with nullcontext() if is_raftkv else pytest.raises(OutcomeUnknownError):
            await client.put("k", "v")
    ids = [request.headers[b"raftkv-request-id"] for request in server.requests if request.path.endswith("/Put")]
    assert ids == [ids[0]] * (1 + is_raftkv)


async def test_replaced_channels_are_closed():
    def script(request):
        return request.connection.drop() if len(server.requests) < 4 else respond(request)

    async with ScriptedServer(script) as server, Client(server.endpoint, transport="grpcio", timeout=20) as client:
        await client.status()
        (channel,) = client._dispatcher._channels.values()
        assert (len(server.connections), len(channel._alive)) == (4, 1)


async def test_closing_fails_a_pending_call_and_does_not_cancel_its_task():
    async def read():
        with pytest.raises(RaftKVError, match="closed"):
            await client.get("k")

    async with ScriptedServer(lambda _: None) as server, asyncio.TaskGroup() as tasks:
        client = Client(server.endpoint, transport="grpcio", timeout=20)
        task = tasks.create_task(read())
        await server.arrived(1)
        await client.close()
    assert not task.cancelled()


@at_raftkv
async def test_the_limit_of_responses_is_the_clients_and_not_grpcios(endpoint, prefix):
    async with Client(endpoint, transport="grpcio", timeout=20, max_message_bytes=1000) as client:
        await client.put(prefix, bytes(2000))
        with pytest.raises(RequestError, match="larger than max") as raised:
            await client.get(prefix)
        assert raised.value.code.name == "RESOURCE_EXHAUSTED"


async def test_streams_renew_their_token_after_a_restart(start_cluster):
    cluster = start_cluster(RaftkvCluster, options={"bcrypt-cost": "4"})
    async with Client(cluster.endpoints, timeout=20) as admin:
        await admin.user_add("root", "secret")
        await admin.user_grant_role("root", "root")
        await admin.auth_enable()
    access = {"user": "root", "password": "secret", "timeout": 60}
    async with Client(cluster.endpoints, transport="grpcio", **access) as client, client.watch("k") as watch:
        cluster.nodes[0].kill()
        cluster.nodes[0].start()
        async with Client(cluster.endpoints, **access) as writer:
            await writer.put("k", "v")
        assert (await anext(aiter(watch))).events[0].kv.value == b"v"


@at_raftkv
def test_a_child_process_gets_advice_and_its_parent_continues(endpoint, prefix, monkeypatch):
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)  # with it, grpcio writes to stderr and may crash the child
    run(f"""
        import multiprocessing, sys
        from raftkv.client import BlockingClient
        from raftkv.errors import ConfigError

        def child():
            BlockingClient({endpoint!r}, transport="builtin", timeout=20).put({prefix!r}, "child")
            try:
                client.get("k")
            except ConfigError as error:
                sys.exit(7 if "spawn" in str(error) else 1)

        client = BlockingClient({endpoint!r}, transport="grpcio", timeout=20)
        assert "grpc" not in sys.modules
        with client.watch({prefix!r}) as watch:
            process = multiprocessing.get_context("fork").Process(target=child, daemon=True)
            process.start()
            process.join(30)
            assert process.exitcode == 7, process.exitcode
            assert next(iter(watch)).events[0].kv.value == b"child"
    """)


@pytest.mark.builtin_transport
def test_a_fork_is_warned_of_once_if_grpc_was_imported_before_the_client(monkeypatch):
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)
    run("""
        import grpc, io, logging, os
        from raftkv.client import Client

        logging.basicConfig(stream=(log := io.StringIO()))
        Client("a:1", transport="grpcio")
        for _ in range(2):
            os.waitpid(os.fork() or os._exit(0), 0)
        assert log.getvalue().count("GRPC_ENABLE_FORK_SUPPORT=0") == 1
    """)


def test_the_variable_chooses_the_transport_and_a_copy_keeps_it(monkeypatch):
    monkeypatch.setenv("RAFTKV_TRANSPORT", " GRPCIO\r")
    pickled = pickle.dumps(Client("a:1"))
    monkeypatch.delenv("RAFTKV_TRANSPORT")
    assert pickle.loads(pickled)._dial_options.grpcio == GrpcioOptions()


def test_wrong_arguments_are_explained():
    with pytest.raises(ConfigError, match="write builtin or grpcio"):
        Client("a:1", transport="grpc")
    with pytest.raises(ConfigError, match="always verifies"):
        Client("a:1", transport="grpcio", tls=TLSConfig(verify=False))
    with pytest.raises(ConfigError, match=r"not an interceptor of grpc\.aio"):
        GrpcioOptions(interceptors=[object()])


def test_the_clients_thread_is_silent_about_completions_for_a_closed_loop(endpoint, prefix):
    program = f"""
import asyncio, grpc
from raftkv.client import BlockingClient

async def leave_a_call():
    channel = grpc.aio.insecure_channel({endpoint!r})
    await channel.channel_ready()
    channel.stream_stream("/etcdserverpb.Watch/Watch")()
    await asyncio.sleep(0)
    return channel

with BlockingClient({endpoint!r}, transport="grpcio") as client:
    client.get({prefix!r})
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)  # grpcio also wakes the program's own loop in vain
    channel = loop.run_until_complete(leave_a_call())
    waiting = loop.create_task(channel.wait_for_state_change(grpc.ChannelConnectivity.READY))
    loop.run_until_complete(asyncio.sleep(0))
    loop.close()
    channel._channel.close()
    for _ in range(20):
        client.get({prefix!r})
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=90, check=True)
    assert "PollerCompletionQueue" not in done.stderr
