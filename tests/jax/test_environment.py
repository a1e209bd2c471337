"""The values for JAX: settings from the environment, and the round from a real cluster."""

import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import raftkv.jax
from raftkv.client import BlockingClient
from raftkv.client.loop_thread import loop_thread
from raftkv.errors import ConfigError, RendezvousTimeoutError
from raftkv.jax import RaftkvCluster, process
from raftkv.jax.process import Process, ReservedPort
from raftkv.jax.settings import from_environment, is_set
from raftkv.pb.rendezvous import SUCCEEDED
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.harness.raftkv import RaftkvCluster as Nodes

MINIMAL = {
    "RAFTKV_ENDPOINTS": "127.0.0.1:2379",
    "RAFTKV_JOB": "mnist",
    "RAFTKV_MIN_NODES": "2",
    "RAFTKV_LOCAL_ADDRESS": "127.0.0.1",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerCluster]:
    with Nodes(tmp_path_factory.mktemp("jax")) as cluster:
        yield cluster


@pytest.fixture
def settings(cluster: ServerCluster, request: pytest.FixtureRequest) -> Callable[..., dict[str, str]]:
    """The environment of a process."""

    def make(node: str, **more: str) -> dict[str, str]:
        return {
            **MINIMAL,
            "RAFTKV_ENDPOINTS": cluster.endpoints[0],
            "RAFTKV_JOB": request.node.name,
            "RAFTKV_NODE": node,
            **{f"RAFTKV_{name.upper()}": value for name, value in more.items()},
        }

    return make


def be(monkeypatch: pytest.MonkeyPatch, environment: dict[str, str]) -> None:
    for name, value in environment.items():
        monkeypatch.setenv(name, value)


def test_the_environment_names_the_job() -> None:
    found = from_environment(MINIMAL)
    assert (found.job, found.settings.min_nodes, found.settings.max_nodes, found.settings.last_call_ms) == (
        "mnist",
        2,
        2,
        30_000,
    )
    assert found.node.startswith(socket.gethostname())
    assert (found.local_process_id, found.tls, found.user) == (None, None, None)
    more = {
        "RAFTKV_MAX_NODES": "4",
        "RAFTKV_LOCAL_PROCESS_ID": "0",
        "RAFTKV_LOCAL_ADDRESS": "10.0.0.7",
        "RAFTKV_SEGMENTS": "rack1/switch2",
        "RAFTKV_USER": "trainer:secret",
        "RAFTKV_CACERT": "ca.pem",
    }
    found = from_environment(MINIMAL | more)
    assert (found.settings.max_nodes, found.local_process_id, found.local_address) == (4, 0, "10.0.0.7")
    assert (found.segments, found.user, found.password) == (("rack1", "switch2"), "trainer", "secret")
    assert found.tls is not None


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ({"RAFTKV_JOB": ""}, "RAFTKV_JOB is not set"),
        ({"RAFTKV_JOB": "a\u200cb"}, "RAFTKV_JOB='a.u200cb' has zero-width characters: write ab"),
        ({"RAFTKV_MIN_NODES": ""}, "RAFTKV_MIN_NODES is not set"),
        ({"RAFTKV_MIN_NODES": "two"}, "RAFTKV_MIN_NODES=two: write a whole number, at least 1"),
        ({"RAFTKV_MAX_NODES": "1"}, "RAFTKV_MAX_NODES=1 is less than RAFTKV_MIN_NODES=2"),
        (
            {"RAFTKV_LOCAL_ADDRESS": "http://h1"},
            "RAFTKV_LOCAL_ADDRESS=http://h1: write the name or address of this host, without a port",
        ),
        (
            {"RAFTKV_LOCAL_ADDRESS": "h1:80"},
            "RAFTKV_LOCAL_ADDRESS=h1:80: write the name or address of this host, without a port",
        ),
        ({"RAFTKV_LOCAL_ADDRESS": "0.0.0.0"}, "RAFTKV_LOCAL_ADDRESS=0.0.0.0: other hosts cannot connect to it"),
        ({"RAFTKV_HANG_TIMEOUT": "soon"}, "RAFTKV_HANG_TIMEOUT=soon: write seconds.*"),
        ({"RAFTKV_TTL": "1"}, "RAFTKV_TTL=1: write a whole number, at least 2"),
        (
            {"RAFTKV_ENDPOINTS": "nowhere", "RAFTKV_LOCAL_ADDRESS": ""},
            "RAFTKV_LOCAL_ADDRESS is not set, and no host of RAFTKV_ENDPOINTS=nowhere:2379 can be resolved",
        ),
        (
            {"RAFTKV_ENDPOINTS": "localhost", "RAFTKV_LOCAL_ADDRESS": ""},
            "this process reaches localhost:2379 from .*, where other hosts cannot reach it: set RAFTKV_LOCAL_ADDRESS to .*",
        ),
    ],
)
def test_an_invalid_environment_is_rejected_in_one_line(wrong: dict[str, str], said: str) -> None:
    with pytest.raises(ConfigError, match=f"^{said}$"):
        from_environment(MINIMAL | wrong)


def test_variables_are_parsed_as_by_the_command_line() -> None:
    alone = {"RAFTKV_MIN_NODES": "1", "RAFTKV_LOCAL_ADDRESS": ""}
    found = from_environment(MINIMAL | alone | {"RAFTKV_ENDPOINTS": "localhost\r", "RAFTKV_JOB": '"mnist"'})
    assert (found.job, found.local_address in {"127.0.0.1", "::1"}) == ("mnist", True)
    found = from_environment(MINIMAL | {"RAFTKV_USER": "system:trainer", "RAFTKV_PASSWORD": "a,b:c"})
    assert (found.user, found.password) == ("system:trainer", "a,b:c")


def test_jax_detects_the_cluster_if_the_environment_names_a_job() -> None:
    known: Any = RaftkvCluster.__mro__[1]
    assert RaftkvCluster in known._cluster_types
    assert RaftkvCluster.name == "raftkv"
    assert is_set(MINIMAL)
    assert not is_set({"RAFTKV_JOB": "mnist"})


def test_all_values_for_jax_are_of_one_round(settings: Callable[..., dict[str, str]], monkeypatch: pytest.MonkeyPatch) -> None:
    other = Process(from_environment(settings("b")))
    be(monkeypatch, settings("a", local_process_id="3"))
    with ThreadPoolExecutor() as threads:
        others = threads.submit(other.next_round, 20.0)
        address = RaftkvCluster.get_coordinator_address(timeout_secs=20, override_coordinator_port=None)
    assert others.result().master_address == address
    assert {RaftkvCluster.get_process_id(), others.result().rank} == {0, 1}
    assert RaftkvCluster.get_process_count() == 2
    assert RaftkvCluster.get_local_process_id() == 3
    host, _, port = address.rpartition(":")
    assert host == "127.0.0.1"
    with socket.create_server((host, int(port))):
        pass  # nobody holds it any more
    job = raftkv.jax.node()
    assert job.round is not None
    raftkv.jax.succeed()
    other.close("")
    with BlockingClient(settings("a")["RAFTKV_ENDPOINTS"], timeout=20) as client:
        (standing,) = [found for found in client.jobs() if found.job == settings("a")["RAFTKV_JOB"]]
        assert standing.outcome == SUCCEEDED


@pytest.mark.slow
def test_the_failure_of_a_process_ends_the_round_and_the_next_has_the_same_ids(settings: Callable[..., dict[str, str]]) -> None:
    processes = [Process(from_environment(settings(node))) for node in "ab"]
    with ThreadPoolExecutor() as threads:
        first = list(threads.map(lambda process: process.next_round(20.0), processes))
        reason = threads.submit(processes[0].node.round_over)
        processes[1].close("ValueError: a loss that is no number")
        assert reason.result(20) == "b failed: ValueError: a loss that is no number"
        processes[1] = Process(from_environment(settings("b")))
        second = list(threads.map(lambda process: process.next_round(20.0), processes))
    assert [world.rank for world in second] == [world.rank for world in first]
    assert second[0].token > first[0].token
    for process_ in processes:
        process_.close("")


@pytest.mark.slow
def test_a_process_without_others_fails_after_its_timeout(
    settings: Callable[..., dict[str, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    be(monkeypatch, settings("a"))
    with pytest.raises(RendezvousTimeoutError):
        RaftkvCluster.get_coordinator_address(timeout_secs=3, override_coordinator_port=None)
    raftkv.jax.succeed()


def test_the_coordinator_has_the_requested_port(monkeypatch: pytest.MonkeyPatch) -> None:
    class Found:
        master_address = "[::1]:4711"

    monkeypatch.setattr(process, "next_round", lambda timeout: Found)
    assert RaftkvCluster.get_coordinator_address(1, None) == "[::1]:4711"
    assert RaftkvCluster.get_coordinator_address(1, "1234") == "[::1]:1234"


def test_a_reserved_port_cannot_be_used_by_others() -> None:
    ports = [ReservedPort("127.0.0.1") for _ in range(3)]
    assert len({port.address for port in ports}) == 3
    with pytest.raises(OSError, match="in use"):
        socket.create_server(("127.0.0.1", int(ports[0].address.rpartition(":")[2])))
    for port in ports:
        port.release()


@pytest.mark.slow
def test_a_spare_waits_beyond_its_timeout(settings):
    member, spare = (Process(from_environment(settings(node, min_nodes="1", last_call_timeout="0"))) for node in "ab")
    member.next_round(60.0)
    loop_thread().run(
        spare._participant.open()
    )  # starts the process that renews its lease, which may take longer than the timeout
    spare._opened = True
    with ThreadPoolExecutor() as threads:
        world = threads.submit(spare.next_round, 3.0)
        with pytest.raises(TimeoutError):
            world.exception(3.5)
        member.close("ValueError")
        assert world.result(20).number == 2
    spare.close("")
