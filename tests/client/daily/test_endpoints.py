"""Endpoints and networks as users have them: a node that hangs, a port of the members, addresses copied from anywhere."""

import socket
from collections.abc import Iterator
from random import Random

import pytest

from raftkv.client import BlockingClient
from raftkv.errors import ConnectError
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

BEGINS_WITH_FIRST = 1
"""A seed with which a client dials its first endpoint first."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RaftkvCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def endpoint(cluster: RaftkvCluster) -> str:
    return cluster.endpoints[0]


@pytest.fixture
def hung() -> Iterator[str]:
    """An endpoint that accepts connections and never responds, as a stopped process does."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize("wait_for_ready", [True, False])
def test_a_call_continues_at_an_endpoint_that_responds(endpoint: str, hung: str, *, wait_for_ready: bool) -> None:
    endpoints = [hung, endpoint]
    with BlockingClient(
        endpoints, timeout=10.0, dial_timeout=60.0, wait_for_ready=wait_for_ready, rng=Random(BEGINS_WITH_FIRST)
    ) as client:
        client.put("a", "b")


def test_watches_and_locks_use_an_endpoint_that_responds(endpoint: str, hung: str) -> None:
    with BlockingClient([hung, endpoint], timeout=10.0, dial_timeout=60.0, rng=Random(BEGINS_WITH_FIRST)) as client:
        with client.watch("watched") as watch:
            client.put("watched", "1")
            batch = watch.next(timeout=10.0)
            assert batch is not None
        with client.lock("lock"):
            pass


def test_two_hung_endpoints_of_three_leave_the_third(endpoint: str, hung: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        endpoints = [hung, f"127.0.0.1:{listener.getsockname()[1]}", endpoint]
        for seed in range(4):
            with BlockingClient(endpoints, timeout=10.0, dial_timeout=60.0, wait_for_ready=False, rng=Random(seed)) as client:
                client.put("a", "b")


def test_only_endpoint_has_all_of_the_dial_timeout(hung: str) -> None:
    with (
        BlockingClient(hung, timeout=10.0, dial_timeout=0.6, wait_for_ready=False) as client,
        pytest.raises(ConnectError) as caught,
    ):
        client.get("a")
    assert caught.value.reasons == {hung: "no connection within 0.6 s"}


@pytest.mark.parametrize("template", ["HTTP://{}/", " '{}' ,", "http://{}\r\n"])
def test_command_takes_endpoints_as_they_are_typed(endpoint: str, template: str) -> None:
    done = run_raftkv("--endpoints", template.format(endpoint), "put", "a", "b")
    assert (done.returncode, done.stdout, done.stderr) == (0, b"OK\n", b"")


def test_port_of_the_members_is_named_in_one_line(cluster: RaftkvCluster) -> None:
    peer = cluster.nodes[0].peer_url
    for url in (peer, peer.replace("http:", "https:")):
        done = run_raftkv("--endpoints", url, "get", "a")
        assert done.returncode != 0
        assert b"is the port of the members, write the port for clients" in done.stderr
        assert done.stderr.count(b"\n") == 1


def test_https_to_a_plain_port_says_to_write_http(endpoint: str) -> None:
    done = run_raftkv("--endpoints", f"https://{endpoint}", "get", "a")
    assert done.returncode != 0
    assert f"the server speaks plain text: write http://{endpoint} ".encode() in done.stderr
    assert done.stderr.count(b"\n") == 1
