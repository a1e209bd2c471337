"""Stuck leaders and outages of the cluster, with real processes."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient
from raftkv.testing import Cluster
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.etcd import ETCD
from tests.suites import WITHOUT_ETCD

STUCK_LEADER = """
@client.leader_only("stuck", ttl=3, healthy=Watchdog(0.5))
def lead(leadership):
    print("leads", flush=True)
    threading.Event().wait()
lead()
"""
SERVER = """
with client.party("servers", ttl=3).register(str(os.getpid()), healthy=lambda: True):
    threading.Event().wait()
"""


@contextmanager
def running(*command, **options):
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def program(cluster, body):
    imports = "import os, threading\nfrom raftkv.client import BlockingClient, Watchdog\n"
    return running(sys.executable, "-c", f"{imports}client = BlockingClient({cluster.endpoints!r}, timeout=30){body}")


def prints(process, text):
    return any(text in line for line in process.stdout)


def test_a_leader_whose_thread_is_stuck_is_replaced(cluster, client):
    with program(cluster, STUCK_LEADER) as leader:
        assert prints(leader, "leads")
        with client.election("stuck").campaign(timeout=60):
            assert prints(leader, "the watchdog was not fed")
            assert prints(leader, "its work has not stopped")


def test_three_servers_return_to_their_party_after_an_outage(record_property):
    with Cluster() as cluster, cluster.client(timeout=30) as client, ExitStack() as stack:
        servers = [stack.enter_context(program(cluster, SERVER)) for _ in range(3)]
        observer = stack.enter_context(client.party("servers", ttl=3).observer())
        cluster.wait_until(lambda: len(observer.members) == 3, "three members")
        before = set(observer.members)
        cluster.pause_leader()
        assert all(prints(server, "servers: lost") for server in servers)
        cluster.wait_until(lambda: observer.stale, "a stale list")
        assert set(observer.members) == before
        healed_at = SystemClock().now()
        cluster.heal()
        cluster.wait_until(lambda: len(set(observer.members) - before) == 3 and not observer.stale, "three new seats")
        record_property("seconds_until_back", SystemClock().now() - healed_at)


@pytest.mark.parametrize("size", [1_600_000, 5_000_000])
def test_a_member_keeps_its_seat_and_data_if_an_update_is_too_large(cluster, client, name, caplog, size):
    with client.party(name).register("v1") as member:
        cluster.wait_until(lambda: member.seat, "a seat")
        before = client.party(name).members()
        member.update(bytes(size))
        cluster.wait_until(lambda: "rejected, keeping the former data" in caplog.text, "the error")
        assert client.party(name).members() == before


@pytest.fixture
def ports():
    with Ports() as ports:
        yield ports


@pytest.mark.skipif(not ETCD.exists(), reason=WITHOUT_ETCD)
def test_the_naming_package_of_etcd_finds_the_members(cluster, client, ports, tmp_path):
    """etcd's proxy lists the endpoints that `naming/endpoints` finds, the package on which the gRPC resolver is built."""
    own, address = (f"127.0.0.1:{ports.take()}" for _ in range(2))
    data = json.dumps({"Addr": address, "Metadata": json.dumps({"model": "v7"})})
    options = [f"--endpoints={cluster.endpoints[0]}", f"--listen-addr={own}", f"--advertise-client-url={own}"]
    with (
        running(ETCD, "grpc-proxy", "start", *options, "--resolver-prefix=models", "--resolver-ttl=60", cwd=tmp_path),
        BlockingClient(own, timeout=30) as proxy,
    ):

        def found():
            return any(address in member.clientURLs for member in proxy.members().members)

        with client.party("models").register(data):
            cluster.wait_until(found, "the member")


def test_client_that_fails_fast_deletes_its_keys_after_an_outage(name):
    with Cluster() as cluster, cluster.client(wait_for_ready=False, timeout=2) as client, ThreadPoolExecutor() as pool:
        election = client.election(name, ttl=600)
        leadership, candidate = election.campaign().acquire(), election.campaign()
        waiting = pool.submit(candidate.acquire, timeout=60)
        cluster.wait_until(lambda: len(election.contenders()) == 2)
        cluster.nodes[0].kill()
        candidate.cancel()
        leadership.resign()
        assert waiting.exception(60)
        cluster.heal()
        with cluster.client(timeout=30) as other:
            cluster.wait_until(lambda: not other.election(name).contenders(), timeout_s=20)
