"""The client with members that have no leader, slow DNS, and endpoints at different distances."""

import asyncio
import socket
import threading
from collections import Counter
from contextlib import AsyncExitStack
from random import Random

import pytest

from raftkv._net import dns
from raftkv.client import BlockingClient, Client, blocking
from raftkv.client.transport import dispatcher, endpoint_policy, http2, nearest
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.errors import Code, ConnectError, NoLeaderError, OutcomeUnknownError
from raftkv_chaos.sim.machine.loop import run
from tests.client.scripted import ScriptedServer

pytestmark = pytest.mark.builtin_transport


class First(Random):
    def randrange(self, *_):
        return 0


def healthy(request):
    request.respond(b"")


def leaderless(request):
    """A real member would hold the other requests until it has a leader."""
    if request.headers.get(b"hasleader") == b"true":
        request.refuse(Code.UNAVAILABLE, NoLeaderError.text, headers=[(b"raftkv-leaderless-timeouts", b"3")])
    else:
        request.respond(b"")


@pytest.fixture
async def servers():
    async with AsyncExitStack() as stack:
        yield [await stack.enter_async_context(ScriptedServer(healthy)) for _ in range(3)]


def client_of(servers, kind=Client, **options):
    return kind([server.endpoint for server in servers], rng=First(), timeout=30, **options)


def requests(servers):
    return [len(server.requests) for server in servers]


@pytest.mark.parametrize(
    "call", [lambda client: client.put("a", "b"), lambda client: client.get("a"), Client.members], ids=["put", "get", "members"]
)
async def test_a_call_that_needs_a_quorum_leaves_partitioned_members_at_once(servers, call, monkeypatch):
    monkeypatch.setattr(dispatcher, "backoff", pytest.fail)
    servers[0].script = servers[1].script = leaderless
    async with client_of(servers) as client:
        await call(client)
    assert requests(servers) == [1, 1, 1]


async def test_during_an_outage_a_call_tries_each_endpoint_once_and_then_waits(servers, monkeypatch):
    monkeypatch.setattr(endpoint_policy, "OUTAGE_S", 0)
    changes = []
    async with client_of(servers) as client:
        await client.get("a")
        client.on_connection_change(changes.append)
        for server in servers:
            server.script = leaderless
        await client.put("a", "b")
        assert not changes
    assert requests(servers) == [3, 1, 1]


each_client = pytest.mark.parametrize(
    ("kind", "transport"), [(Client, "builtin"), (BlockingClient, "builtin"), (Client, "grpcio")]
)


def invoke(method, *arguments):
    if isinstance(method.__self__, BlockingClient):
        return asyncio.to_thread(method, *arguments)
    return method(*arguments)


def elect_during_two_requests(server, report):
    last = len(server.requests) + 2

    def script(request):
        request.refuse(
            Code.UNAVAILABLE, NoLeaderError.text, headers=[(b"raftkv-leaderless-timeouts", report)] if report else []
        )
        if len(server.requests) == last:
            server.script = healthy

    server.script = script


@each_client
@pytest.mark.parametrize(("report", "expected"), [(b"0", [4, 0, 0]), (None, [4, 0, 0]), (b"x", [4, 0, 0]), (b"3", [2, 1, 0])])
async def test_a_client_stays_through_an_election_but_leaves_a_partition(servers, kind, transport, report, expected):
    client = client_of(servers, kind, transport=transport)
    await invoke(client.get, "a")
    elect_during_two_requests(servers[0], report)
    await invoke(client.put, "a", "b")
    await invoke(client.close)
    assert requests(servers) == expected


async def test_a_streamed_range_stays_through_an_election(servers):
    elect_during_two_requests(servers[0], b"0")
    async with client_of(servers) as client:
        assert len([part async for part in client.range_stream("a")]) == 1
    assert requests(servers) == [3, 0, 0]


@each_client
async def test_calls_bring_a_client_back_to_a_near_member(servers, kind, transport, monkeypatch):
    connect, dial_grpcio, is_far = http2._connect_address, http2._dial_grpcio, asyncio.Event()

    async def connect_address(family, address, on_far):
        if f"127.0.0.1:{address[1]}" != servers[0].endpoint:
            if on_far is None:
                await asyncio.Event().wait()  # it loses each race
            on_far()
            is_far.set()
        return await connect(family, address, None)

    async def dial_slowly(dial, endpoint, options):
        if str(endpoint) != servers[0].endpoint:
            await is_far.wait()
        return await dial_grpcio(dial, endpoint, options)

    monkeypatch.setattr(http2, "_connect_address", connect_address)
    monkeypatch.setattr(http2, "_dial_grpcio", dial_slowly)
    monkeypatch.setattr(endpoint_policy, "PROBE_INTERVAL_S", 0.1)
    monkeypatch.setattr(blocking, "REPORT_INTERVAL_S", 0.01)
    client = client_of(servers, kind, transport=transport)
    servers[0].script = leaderless
    await invoke(client.put, "a", "b")
    servers[0].script = healthy
    async with asyncio.timeout(10):
        while not servers[0].requests[-1].path.endswith("/Range"):
            await invoke(client.get, "a")
    await invoke(client.close)


async def test_local_calls_stay_at_a_member_without_a_leader(servers):
    servers[0].script = leaderless
    async with client_of(servers) as client:
        await client.range("a", serializable=True)
        await client.range("a", max_staleness_ms=5)
        await client.members(linearizable=False)
        await client.status()
    assert requests(servers) == [4, 0, 0]


@pytest.mark.parametrize(
    ("without_leader", "serializable", "expected"), [(2, False, [1, 1, 1]), (3, False, [2, 1, 1]), (1, True, [1, 0, 0])]
)
async def test_a_streamed_range_seeks_a_leader_as_other_reads_do(servers, without_leader, serializable, expected, monkeypatch):
    monkeypatch.setattr(endpoint_policy, "OUTAGE_S", 0)
    for server in servers[:without_leader]:
        server.script = leaderless
    async with client_of(servers) as client:
        assert len([part async for part in client.range_stream("a", serializable=serializable)]) == 1
    assert requests(servers) == expected


async def test_a_write_in_doubt_is_not_resent_to_etcd(servers):
    async with client_of(servers) as client:
        await client.get("a")
        servers[0].script = leaderless
        servers[1].script = lambda request: request.connection.drop()
        with pytest.raises(OutcomeUnknownError):
            await client.put("a", "b")
    assert requests(servers) == [2, 1, 0]


async def test_a_blocking_call_leaves_a_member_that_has_lost_its_leader(servers):
    def program():
        with client_of(servers, BlockingClient) as client:
            client.get("a")
            servers[0].script = leaderless
            client.put("a", "b")

    await asyncio.to_thread(program)
    assert requests(servers) == [2, 1, 0]


@pytest.fixture
def name_server(monkeypatch):
    """Answers one lookup of member.test for each release."""
    answers, resolve = threading.Semaphore(0), socket.getaddrinfo
    answers.lookups = 0

    def getaddrinfo(host, *arguments):
        if host == "member.test":
            answers.lookups += 1
            answers.acquire(timeout=20)
        return resolve("127.0.0.1", *arguments)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield answers
    answers.release(100)


def named(server):
    return server.endpoint.replace("127.0.0.1", "member.test")


async def test_a_lookup_outlives_its_dial_and_the_error_names_dns(servers, name_server):
    async with Client(named(servers[0]), dial_timeout=1, wait_for_ready=False) as client:
        with pytest.raises(ConnectError, match="DNS lookup has not finished"):
            await client.get("a")
        assert name_server.lookups <= 2
        name_server.release()
        await client.get("a")


async def test_a_connected_blocking_client_needs_no_dns(servers, name_server):
    def program():
        name_server.release(100)
        with BlockingClient(named(servers[0]), timeout=30) as client:
            client.get("a")
            lookups = name_server.lookups
            client.get("a")
            assert name_server.lookups == lookups

    await asyncio.to_thread(program)
    assert len(servers[0].connections) == 2


@pytest.mark.parametrize(
    ("lookup_s", "pause_s", "expected"),
    [(0.01, 0, ["old", "new", "new"]), (5, 6, ["old", "old", "new"]), (5, 60, ["old", "new", "new"])],
)
def test_a_member_that_moves_is_found(lookup_s, pause_s, expected):
    results = []

    async def getaddrinfo(host, port, **_):
        await asyncio.sleep(lookup_s)
        return [(socket.AF_INET, 0, 0, "", "new" if results else "old")]

    async def scenario():
        asyncio.get_running_loop().getaddrinfo = getaddrinfo
        for _ in expected:
            results.extend(await dns.look_up("member.test", 1))
            await asyncio.sleep(pause_s)

    run(scenario())
    assert results == [(socket.AF_INET, address) for address in expected]


@pytest.mark.parametrize(("lookups_s", "expected_s"), [([0.1], 0.1), ([5, 0], dns.SLOW_S), ([5, 5], 5)])
def test_one_lost_dns_query_does_not_delay_a_connection_by_seconds(lookups_s, expected_s):
    durations_s = iter(lookups_s)

    async def getaddrinfo(host, port, **_):
        await asyncio.sleep(next(durations_s))
        return [(socket.AF_INET, 0, 0, "", "address")]

    async def scenario():
        loop = asyncio.get_running_loop()
        loop.getaddrinfo = getaddrinfo
        began = loop.time()
        await dns.look_up("member.test", 1)
        return loop.time() - began

    assert run(scenario()) == pytest.approx(expected_s, abs=0.01)


@pytest.mark.parametrize(
    ("connect_ms", "chosen"), [((80, 1, 2), {2, 3}), ((80, 70, 1), {3}), ((80, 50, 60), {None}), ((3, 1, 1), {None})]
)
def test_clients_spread_over_the_much_nearer_endpoints(connect_ms, chosen):
    current, *others = parse_endpoints("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3")

    async def scenario():
        asyncio.get_running_loop().sock_connect = lambda _, address: asyncio.sleep(connect_ms[address[1] - 1] / 1000)
        connect_s = await nearest.measure_connects(current, others)
        policies = [endpoint_policy.EndpointPolicy(Random(seed)) for seed in range(30)]
        return [next(iter(policy.choose_nearer(current, others, connect_s, 0)), None) for policy in policies]

    ports = Counter(endpoint and endpoint.port for endpoint in run(scenario()))
    assert set(ports) == chosen
    assert min(ports.values()) >= 10


async def test_a_client_leaves_a_far_endpoint_and_still_fails_over_to_all(servers, monkeypatch):
    loop, compared = asyncio.get_running_loop(), asyncio.Event()
    connect = loop.sock_connect

    async def sock_connect(connection, address):
        if f"127.0.0.1:{address[1]}" != servers[2].endpoint:
            await compared.wait()
        await connect(connection, address)

    monkeypatch.setattr(loop, "sock_connect", sock_connect)
    monkeypatch.setattr(endpoint_policy.EndpointPolicy, "returned", lambda *_: compared.set())
    async with client_of(servers) as client:
        await client.get("a")
        await client.get("a")
        assert servers[2].requests[-1].path.endswith("/Range")
        servers[0].script = servers[2].script = leaderless
        await client.get("a")
        assert len(servers[1].requests) == 1


async def test_a_near_client_opens_one_connection(servers):
    async with client_of(servers) as client:
        await client.get("a")
    assert [len(server.connections) for server in servers] == [1, 0, 0]
