"""Clients that reach the cluster by one name with several addresses, with certificates that are renewed meanwhile."""

import os
import socket
import subprocess
import sys
from contextlib import contextmanager
from textwrap import dedent

import pytest

from raftkv.client import BlockingClient, GrpcioOptions
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.http2 import resolve
from raftkv.client.transport.options import DialOptions
from raftkv.client.transport.ping import ConnectionOptions
from raftkv.client.transport.resolver import servers_of
from tests.harness.named_cluster import NAME, NamedCluster
from tests.harness.namespaces import needs_namespaces

pytestmark = [pytest.mark.slow, needs_namespaces]

CONSOLE = """
    import logging, sys
    from random import Random
    from raftkv.client import BlockingClient, TLSConfig

    logging.basicConfig(level=logging.INFO, format="%(message)s")

    def clients(count, **options):
        return [BlockingClient(**{"timeout": 30, "rng": Random(seed), **options}) for seed in range(count)]

    def member(client):
        return client.range("a", serializable=True).header.member_id

    for line in sys.stdin:
        try:
            print(eval(line), flush=True)
        except Exception as error:
            print(repr(error), flush=True)
"""
RAFTKV = (sys.executable, "-m", "raftkv_cli.main")


@pytest.fixture(scope="module")
def members():
    with NamedCluster() as cluster:
        yield cluster


@pytest.fixture
def named(members):
    members.name_has(*members.addresses)
    members.renew()
    return members


@contextmanager
def started(cluster, *command, **variables):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    environment = {**os.environ, **cluster.environment, **variables}
    with subprocess.Popen([*cluster.inside, *command], env=environment, text=True, bufsize=1, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def console(cluster, transport):
    """Yields a function that evaluates an expression in a program that knows the name, and the program's log."""
    with started(cluster, sys.executable, "-c", dedent(CONSOLE), RAFTKV_TRANSPORT=transport) as process:

        def evaluate(expression):
            process.stdin.write(expression + "\n")
            return process.stdout.readline().strip()

        yield evaluate, process.stderr


@contextmanager
def paused(node):
    node.pause()
    try:
        yield
    finally:
        node.resume()


def follower(cluster):
    """Its loss causes no election, which would only make the tests slower."""
    leader = cluster.leader()
    node = next(node for node in cluster.nodes if node is not leader)
    address = cluster.addresses[cluster.nodes.index(node)]
    return node, address, [other for other in cluster.addresses if other != address]


def line_with(lines, text):
    return next(line for line in lines if text in line)


@pytest.mark.parametrize("transport", ["builtin", pytest.param("grpcio", marks=pytest.mark.slow)])
def test_calls_and_a_leader_leave_a_stopped_member_for_addresses_that_the_name_has_by_then(named, transport):
    node, address, others = follower(named)
    named.name_has(address)
    with console(named, transport) as (evaluate, log):
        evaluate("(client := clients(1, keepalive_after=0.3, keepalive_timeout=0.5)[0])")
        evaluate(f"(leadership := client.election({transport!r}, ttl=30).campaign().acquire())")
        stopped = evaluate("member(client)")
        named.name_has(address, *others)
        with paused(node):
            assert int(evaluate("member(client)")) != int(stopped)
            assert int(evaluate("member(client)")) != int(stopped), "the calling thread's own connection follows"
            assert evaluate("leadership.verify() and not leadership.lost.is_set()") == "True"
        assert line_with(log, "changed").split()[-1].strip("()") in others
        assert evaluate("client.connection.endpoint") == f"{NAME}:{named.port}"


def test_clients_spread_over_the_addresses_and_verify_the_name(named):
    with console(named, "builtin") as (evaluate, _):
        assert evaluate("len({member(client) for client in clients(12) for _ in range(2)})") == "3"
        with named.hosts.open("a") as hosts:
            hosts.writelines(f"{address} other.test\n" for address in named.addresses)
        other = f"endpoints='other.test:{named.port}', tls=TLSConfig(ca_file={str(named.pki / 'ca.pem')!r})"
        assert "not valid for 'other.test'" in evaluate(f"member(clients(1, {other}, wait_for_ready=False)[0])")


@pytest.mark.parametrize("command", [pytest.param("put a 1", marks=pytest.mark.slow), "endpoint status"])
def test_a_command_passes_a_stopped_member_at_the_first_address(named, command):
    node, address, others = follower(named)
    named.name_has(address, *others)
    with paused(node), started(named, *RAFTKV, *command.split(), "--command-timeout=30s", "--dial-timeout=20s") as process:
        assert process.wait(60) == 0, process.stderr.read()


@pytest.mark.parametrize("transport", ["builtin", "grpcio"])
def test_a_client_logs_why_it_cannot_connect_and_uses_the_renewed_certificate(named, transport):
    named.expire_client()
    with console(named, transport) as (evaluate, log):
        evaluate("(client := clients(1)[0])")
        evaluate(f"(elector := client.elector('renewed {transport}')).start()")
        assert "certificate" in line_with(log, "TLS")
        named.renew()
        line_with(log, "elected")
        assert evaluate("member(client) > 0") == "True"


def test_watch_prints_why_it_cannot_connect_and_continues_after_the_renewal(named):
    node, address, _ = follower(named)
    named.name_has(address)
    with BlockingClient(named.leader().endpoint, timeout=30) as client:
        revision = client.put("watched", "before").header.revision
        with started(named, *RAFTKV, "watch", "watched", f"--rev={revision}") as watch:
            line_with(watch.stdout, "before")
            named.expire_client()
            node.kill()
            node.start()
            assert line_with(watch.stderr, "certificate").startswith(f"cannot connect to {NAME}:{named.port}: ")
            client.put("watched", "after")
            named.renew()
            line_with(watch.stdout, "after")
            line_with(watch.stderr, "connected to")


def test_a_name_with_one_address_of_each_family_is_one_server():
    name = ServerAddress("localhost", 1)
    both = [(socket.AF_INET6, ("::1", 1, 0, 0)), (socket.AF_INET, ("127.0.0.1", 1)), (socket.AF_INET, ("127.0.0.1", 1))]
    assert servers_of(name, both) == [name]
    more = servers_of(name, [*both, (socket.AF_INET6, ("fe80::1", 1, 0, 2))])
    assert [server.target for server in more] == ["[::1]:1", "127.0.0.1:1", "[fe80::1%2]:1"]


@pytest.mark.parametrize(("host", "address"), [("::1", ""), ("fe80::1%lo", ""), (NAME, "fd00::2")])
async def test_an_ipv6_address_is_one_server(host, address):
    endpoint = ServerAddress(host, 1, address=address)
    assert await resolve(DialOptions(1.0, None, None, ConnectionOptions(1, 1.0, 1.0)), endpoint) == [endpoint]


def test_grpcio_leaves_a_name_to_the_proxy_unless_it_is_exempt(monkeypatch):
    monkeypatch.setattr(os, "environ", {"https_proxy": "http://proxy:3128", "no_proxy": "localhost, .svc"})
    assert GrpcioOptions().uses_proxy("raftkv.example")
    assert not GrpcioOptions().uses_proxy("raftkv.default.svc")
    assert not GrpcioOptions(options={"grpc.enable_http_proxy": 0}).uses_proxy("raftkv.example")
