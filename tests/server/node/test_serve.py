"""`raftkv serve` on the command line: settings from three sources, errors in one line, and a clean stop."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv import __version__, build
from raftkv.embed.process import Process
from raftkv.pb import health, rpc
from raftkv.testing.ports import Ports
from raftkv_chaos.rigs.calls import Caller, Failure
from raftkv_chaos.rigs.server_cluster import ServerCluster
from tests.conftest import StartCluster
from tests.harness.preloaded import PreloadedProcess, run_raftkv
from tests.harness.raftkv import RaftkvCluster


def rejected(*arguments: str, cwd: Path, code: int, **environment: str) -> str:
    """The error line of a `raftkv serve` that exits with `code`."""
    result = run_raftkv("serve", *arguments, cwd=cwd, env={**os.environ, **environment})
    output = result.stderr.decode()
    assert result.returncode == code, output
    assert "Traceback" not in output
    (line,) = [line for line in output.splitlines() if line.startswith("Error: ")]
    return line


@pytest.fixture
def ports() -> Iterator[tuple[int, int]]:
    with Ports() as taken:
        yield taken.take(), taken.take()


def serves(process: Process, port: int) -> None:
    """Returns when a node at that port has applied a write."""
    with Caller(f"127.0.0.1:{port}") as caller:
        for _ in range(200):
            response = caller.call(rpc.PutRequest(key=b"k", value=b"v"), timeout_s=5.0)
            if not isinstance(response, Failure):
                return
            assert not process.ended_within(0.05), process.log_tail()
    raise AssertionError(process.log_tail())


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--no-such-flag"], "No such option"),
        (["--snapshot-count", "many"], "'many' is not a valid integer"),
        (["--election-timeout", "100"], "--election-timeout: 100 ms should be at least 5 times"),
        (["--initial-cluster", "b=http://127.0.0.1:1"], "--initial-cluster: does not name this member, 'default'"),
        (["--listen-client-urls", "http://127.0.0.1"], "--listen-client-urls: 'http://127.0.0.1' must look like"),
        (["--config-file", "missing.toml"], "cannot read missing.toml"),
    ],
    ids=["unknown", "no number", "too short", "not a member", "no port", "no file"],
)
def test_an_invalid_flag_prints_one_line_and_exits_with_2(tmp_path: Path, arguments: list[str], complaint: str) -> None:
    assert complaint in rejected(*arguments, cwd=tmp_path, code=2)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("name = ", "cannot read bad.toml"),
        ("colour = 'red'", "bad.toml: unknown setting colour"),
        ("name = {first = 'a'}", "bad.toml: name must be one value or a list"),
        ("heartbeat-interval = 'fast'", "bad.toml: --heartbeat-interval: 'fast' is not a duration"),
        ("log-level = 'loud'", "bad.toml: --log-level: 'loud' is not one of"),
    ],
    ids=["no toml", "unknown", "a table", "no number", "not a choice"],
)
def test_an_invalid_file_prints_one_line_and_exits_with_2(tmp_path: Path, text: str, complaint: str) -> None:
    (tmp_path / "bad.toml").write_text(text)
    assert complaint in rejected("--config-file", "bad.toml", cwd=tmp_path, code=2)


def test_an_invalid_variable_prints_one_line_and_exits_with_2(tmp_path: Path) -> None:
    assert "--name: 'a,b' must be a word" in rejected(cwd=tmp_path, code=2, RAFTKV_NAME="a,b")


def test_flags_override_variables_and_variables_override_the_file(tmp_path: Path, ports: tuple[int, int]) -> None:
    client, peer = ports
    (tmp_path / "node.toml").write_text(
        f"name = 'from-file'\nlisten-peer-urls = 'http://127.0.0.1:{peer}'\nlisten_client_urls = 'http://127.0.0.1:1'\n"
    )
    variables = {"RAFTKV_NAME": "from-variable", "RAFTKV_LISTEN_CLIENT_URLS": "http://127.0.0.1:2"}
    flags = ["--config-file", str(tmp_path / "node.toml"), "--listen-client-urls", f"http://127.0.0.1:{client}"]
    flags += ["--data-dir", str(tmp_path / "data")]
    process = PreloadedProcess("node", [*RaftkvCluster.program, *flags], log=tmp_path / "log", environment=variables)
    process.start()
    try:
        serves(process, client)
        with Caller(f"127.0.0.1:{client}") as caller:
            (member,) = caller.ask(rpc.MemberListRequest()).members
        assert (member.name, list(member.peerURLs)) == ("from-variable", [f"http://127.0.0.1:{peer}"])
        assert list(member.clientURLs) == [f"http://127.0.0.1:{client}"]
        assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700
    finally:
        process.end()


def test_a_second_process_on_the_same_data_directory_is_rejected(start_cluster: StartCluster, ports: tuple[int, int]) -> None:
    cluster = start_cluster(RaftkvCluster)
    client, peer = ports
    flags = ["--data-dir", str(cluster.nodes[0].data)]
    flags += ["--listen-client-urls", f"http://127.0.0.1:{client}", "--listen-peer-urls", f"http://127.0.0.1:{peer}"]
    assert "is in use by another process" in rejected(*flags, cwd=cluster.directory, code=1)


def test_an_address_in_use_is_reported_with_its_flag(start_cluster: StartCluster, ports: tuple[int, int]) -> None:
    cluster = start_cluster(RaftkvCluster)
    flags = ["--listen-client-urls", cluster.nodes[0].client_url, "--listen-peer-urls", f"http://127.0.0.1:{ports[1]}"]
    line = rejected(*flags, cwd=cluster.directory, code=2)
    assert f"--listen-client-urls: cannot listen on {cluster.nodes[0].endpoint}" in line


def test_peer_urls_are_recorded_by_the_first_start_that_succeeds(
    start_cluster: StartCluster, tmp_path: Path, ports: tuple[int, int]
) -> None:
    other_peer_url = start_cluster(RaftkvCluster).nodes[0].peer_url
    client, peer = (f"http://127.0.0.1:{port}" for port in ports)
    flags = ["--data-dir", str(tmp_path / "data"), "--listen-client-urls", client]
    assert "--listen-peer-urls: cannot listen" in rejected(*flags, "--listen-peer-urls", other_peer_url, cwd=tmp_path, code=2)

    def log_of_a_start(*more: str) -> str:
        process = PreloadedProcess("node", [*RaftkvCluster.program, *flags, *more], log=tmp_path / "log")
        process.start()
        try:
            serves(process, ports[0])
            with Caller(f"127.0.0.1:{ports[0]}") as caller:
                (member,) = caller.ask(rpc.MemberListRequest()).members
            assert list(member.peerURLs) == [peer]
        finally:
            process.kill()
        return (tmp_path / "log").read_text()

    assert "other peer URLs" not in log_of_a_start("--listen-peer-urls", peer)
    moved = log_of_a_start("--listen-peer-urls", peer, "--initial-advertise-peer-urls", "http://10.0.0.9:2380")
    assert re.search(r"raftkv member update [0-9a-f]+ --peer-urls=http://10\.0\.0\.9:2380", moved)


def test_a_node_cannot_join_a_cluster_that_does_not_respond(tmp_path: Path) -> None:
    assert "no member responds" in rejected("--initial-cluster-state", "existing", cwd=tmp_path, code=2)


def test_a_node_keeps_its_data_across_restarts(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster)
    (node,) = cluster.nodes
    for i in range(10):
        node.caller.ask(rpc.PutRequest(key=b"k%d" % i, value=b"v"))
    for end in (node.process.terminate, node.kill):
        end()
        node.start()
        cluster.wait_ready()
    assert node.caller.ask(rpc.RangeRequest(key=b"k", range_end=b"l", count_only=True)).count == 10


def test_a_node_with_data_needs_no_valid_initial_cluster(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster)
    (node,) = cluster.nodes
    node.process.terminate()
    node.process.command = [*node.process.command, "--initial-cluster=gone=http://127.0.0.1:1", "--name=renamed"]
    node.start()
    cluster.wait_ready()


def test_sigterm_transfers_leadership_and_stops_cleanly(start_cluster: StartCluster) -> None:
    # a node that stands still for a second or two on a busy machine keeps its leader
    cluster = start_cluster(RaftkvCluster, size=3, options={"election-timeout": "3000"})
    leader = cluster.leader()
    other = next(node for node in cluster.nodes if node is not leader)
    before = other.caller.ask(rpc.PutRequest(key=b"before", value=b"v")).header.raft_term
    assert leader.process.terminate() == 0
    assert cluster.leader() is not leader
    after = other.caller.ask(rpc.PutRequest(key=b"after", value=b"v")).header.raft_term
    assert after == before + 1, "one transfer, no further election"


def test_sigterm_stops_a_node_without_a_quorum_in_time(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3)
    survivor, *others = cluster.nodes
    for node in others:
        node.kill()
    waiting = survivor.caller.future(rpc.PutRequest(key=b"k", value=b"v"))
    assert survivor.process.terminate() == 0
    assert isinstance(waiting.exception(timeout=30), Exception)


def test_every_node_serves_every_request(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3)
    for number, node in enumerate(cluster.nodes):
        key = b"k%d" % number
        revision = node.caller.ask(rpc.PutRequest(key=key, value=b"v")).header.revision
        for reader in cluster.nodes:
            assert reader.caller.ask(rpc.RangeRequest(key=key)).kvs[0].mod_revision == revision
            stale = {"raftkv-max-staleness-ms": "60000"}
            assert reader.caller.ask(rpc.RangeRequest(key=key), metadata=stale).kvs[0].mod_revision == revision


def test_the_first_line_of_the_log_names_the_version_and_the_build(raftkv_node: ServerCluster) -> None:
    first = raftkv_node.nodes[0].log.read_text().splitlines()[0]
    assert {"starting", f"version={__version__}", f"build={build()}"} <= set(first.split())


def test_malformed_metadata_is_rejected(raftkv_node: ServerCluster) -> None:
    caller = raftkv_node.nodes[0].caller
    bad_id = caller.call(rpc.PutRequest(key=b"k"), metadata={"raftkv-request-id": "x"})
    assert bad_id == Failure(3, "raftkv: invalid request id")  # type: ignore[arg-type] # Code is an int
    bad_age = caller.call(rpc.RangeRequest(key=b"k"), metadata={"raftkv-max-staleness-ms": "soon"})
    assert bad_age == Failure(3, "raftkv: invalid max staleness")  # type: ignore[arg-type] # as above


def test_requests_that_require_a_leader_fail_at_once_without_one(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3)
    survivor, *others = cluster.nodes
    for node in others:
        node.kill()
    cluster.wait_until(lambda: (survivor.status() or rpc.StatusResponse(leader=1)).leader == 0, "the leader is missed")
    response = survivor.caller.call(rpc.PutRequest(key=b"k"), metadata={"hasleader": "true"})
    assert response == Failure(14, "etcdserver: no leader")  # type: ignore[arg-type] # Code is an int
    assert "etcdserver: no leader" in survivor.caller.ask(rpc.StatusRequest()).errors


def test_health_service_follows_the_protocol_of_grpc(raftkv_node: ServerCluster) -> None:
    caller = raftkv_node.nodes[0].caller
    assert caller.ask(health.HealthCheckRequest()).status == health.HealthCheckResponse.SERVING
    unknown = caller.call(health.HealthCheckRequest(service="x"))
    assert unknown == Failure(5, "unknown service")  # type: ignore[arg-type] # Code is an int


def test_the_space_quota_rejects_puts_until_the_alarm_is_disarmed(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3, options={"quota-backend-bytes": "200000"})
    caller = cluster.nodes[0].caller
    full = Failure(8, "etcdserver: mvcc: database space exceeded")  # type: ignore[arg-type] # Code is an int
    value = b"x" * 10_000
    responses = [caller.call(rpc.PutRequest(key=b"k%d" % i, value=value)) for i in range(30)]
    assert full in responses
    others = [node.caller for node in cluster.nodes]
    cluster.wait_until(lambda: all(len(c.ask(rpc.StatusRequest()).errors) == 1 for c in others), "the alarm is everywhere")
    assert all(c.call(rpc.PutRequest(key=b"small")) == full for c in others)
    caller.ask(rpc.RangeRequest(key=b"k0"))
    revision = caller.ask(rpc.DeleteRangeRequest(key=b"k", range_end=b"l")).header.revision
    caller.ask(rpc.CompactionRequest(revision=revision, physical=True))
    for alarm in caller.ask(rpc.AlarmRequest()).alarms:
        disarm = rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm)
        caller.ask(disarm)
    caller.ask(rpc.PutRequest(key=b"small"))


def test_a_large_range_is_complete_and_delays_no_other_request(raftkv_node: ServerCluster) -> None:
    caller = raftkv_node.nodes[0].caller
    for first in range(0, 20_000, 100):
        puts = [
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"k%08d" % i, value=bytes(100))) for i in range(first, first + 100)
        ]
        caller.ask(rpc.TxnRequest(success=puts))
    everything = rpc.RangeRequest(key=b"k", range_end=b"l")
    under_way = [caller.future(everything, timeout_s=60.0) for _ in range(4)]
    caller.ask(rpc.PutRequest(key=b"other", value=b"v"))
    for future in under_way:
        response = rpc.RangeResponse.FromString(future.result(timeout=60))
        assert response.count == 20_000
        assert [kv.key for kv in response.kvs] == [b"k%08d" % i for i in range(20_000)]
        assert response.header.member_id != 0
        assert response.header.revision in {201, 202}  # the put is concurrent
