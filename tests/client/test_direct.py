"""Calls on a blocking client's own connections, with failures."""

import asyncio
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import BlockingClient
from raftkv.errors import DeadlineExceededError, EmptyKeyError, RequestError
from tests.client.relay import Relay
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.builtin_transport


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("direct")) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
def relay(node):
    relay = Relay(node)
    yield relay
    relay.close()


@pytest.fixture
def client(relay):
    with BlockingClient(relay.endpoint, timeout=10) as client:
        client.delete("", prefix=True)
        yield client


def test_calls_after_the_first_have_a_connection_of_their_own(client, relay):
    for number in range(20):
        client.put("k", str(number))
        assert client.get("k").value == str(number).encode()
    assert relay.connections == 2


def test_a_write_whose_response_is_lost_is_applied_once(client, relay):
    client.put("k", "1")
    for version in range(2, 6):
        relay.lose = True
        client.put("k", "again")
        assert client.get("k").version == version


def test_errors_are_those_of_the_asyncio_client(client):
    client.get("k")
    with pytest.raises(EmptyKeyError):
        client.put("", "v")
    with pytest.raises(RequestError, match="revision is a future revision"):
        client.get("k", revision=10_000_000)


def test_a_call_ends_at_its_deadline_and_the_next_one_works(client, relay):
    client.get("k")
    client.get("k")
    relay.hold = True
    with pytest.raises(DeadlineExceededError, match=f"no response from {relay.endpoint} within 0.2 s"):
        client.get("k", timeout=0.2)
    relay.hold = False
    assert client.get("k") is None


@pytest.mark.slow
def test_the_error_of_a_repeated_call_names_the_timeout_that_was_asked_for(client, relay):
    client.get("k")
    client.get("k")
    relay.lose = relay.hold = True
    with pytest.raises(DeadlineExceededError, match=f"no response from {relay.endpoint} within 2 s"):
        client.get("k", timeout=2)


def test_ctrl_c_ends_a_call_and_no_later_one_gets_its_response(client, relay):
    client.put("k", "v")
    client.get("k")
    relay.hold = True

    def interrupt():
        relay.held.wait()
        os.kill(os.getpid(), signal.SIGINT)

    with pytest.raises(KeyboardInterrupt):  # noqa: PT012 (from now on it may come)
        threading.Thread(target=interrupt, daemon=True).start()
        client.get("other")
    relay.hold = False
    assert client.get("k").value == b"v"


@pytest.mark.slow
def test_a_response_is_returned_although_the_loop_has_closed_at_the_exit(client, monkeypatch):
    client.put("k", "v")
    closed = asyncio.new_event_loop()
    closed.close()
    client._direct_client._report_at = 0
    with monkeypatch.context() as patch:
        patch.setattr(client._inner._shared_dispatcher().loop, "call_soon_threadsafe", closed.call_soon_threadsafe)
        assert client.get("k").value == b"v"


def test_large_requests_and_responses_are_complete(client):
    large = os.urandom(1_000_000)
    client.put("large", large)
    for size in (15_000, 15_980, 16_100):
        client.put(f"large/{size}", large[:size])
        assert client.get(f"large/{size}").value == large[:size]
    for _ in range(80):  # more than the server may send before it gets its window back
        assert client.get("large").value == large


@pytest.mark.slow
def test_threads_call_at_the_same_time(client):
    def work(thread):
        for number in range(30):
            client.put(f"{thread}", str(number))
            assert client.get(f"{thread}").value == str(number).encode()

    with ThreadPoolExecutor(24) as threads:
        list(threads.map(work, range(24)))


def test_a_forked_child_has_connections_of_its_own(client):
    client.put("k", "parent")
    client.get("k")
    child = os.fork()
    if not child:
        signal.alarm(20)
        os._exit(0 if client.get("k").value == b"parent" and client.put("child", "v") and client.get("child") else 1)
    assert client.get("k").value == b"parent"
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert client.get("child").value == b"v"
