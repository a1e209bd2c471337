"""What is made of facts, without a cluster; and top, member watch and log dump, with one."""

import json
import os
import pty
import subprocess
from contextlib import suppress
from math import inf
from pathlib import Path

import pytest

from raftkv._cluster.health_rules import check_disk, check_versions
from raftkv.pb import rpc
from raftkv_cli.commands.doctor import diagnose, wrapped
from raftkv_cli.commands.member_watch import differences
from raftkv_cli.commands.top import CounterRates
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.inspection.scrape import Scrape
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.conftest import StartCluster
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

PAGE = """
# HELP etcd_server_leader_changes_seen_total Leaders seen.
# TYPE etcd_server_leader_changes_seen_total counter
etcd_server_leader_changes_seen_total 3.0
took_bucket{To="a",le="0.1"} 90.0
took_bucket{To="a",le="1.0"} 99.0
took_bucket{To="a",le="+Inf"} 100.0
took_count{To="a"} 100.0
raftkv_version{version="1.2.3"} 1.0
grpc_server_handled_total{grpc_code="OK",grpc_method="Put"} 5.0
grpc_server_handled_total{grpc_code="OK",grpc_method="Range"} 6.0
"""


def member(number: int, *, leader: int = 1, applied: int = 10, learner: bool = False, **facts: object) -> MemberFacts:
    status = rpc.StatusResponse(leader=leader, raftTerm=2, raftIndex=10, raftAppliedIndex=applied, isLearner=learner)
    status.header.member_id = number
    listed = rpc.Member(ID=number, name=f"n{number}", clientURLs=[f"http://n{number}:2379"], isLearner=learner)
    known: dict[str, object] = {"name": f"n{number}", "endpoint": f"n{number}:2379", "member": listed, "status": status}
    return MemberFacts(**{**known, **facts})  # type: ignore[arg-type]  # fields by name


def found(*members: MemberFacts) -> dict[str, str]:
    return {finding.check: finding.subject for finding in diagnose(ClusterFacts(members=members, now_s=1e9))}


def test_metrics_are_parsed() -> None:
    page = Scrape.parse(PAGE)
    assert page.value("etcd_server_leader_changes_seen_total") == 3
    assert page.value("missing", default=7.0) == 7
    assert page.value("grpc_server_handled_total", grpc_code="OK") == 11
    assert page.label("raftkv_version", "version") == "1.2.3"
    assert [page.quantile("took", share) for share in (0.5, 0.95, 0.999)] == [0.1, 1.0, inf]
    assert page.quantile("missing", 0.99) == 0


def test_three_members_that_agree_have_no_findings() -> None:
    assert found(member(1), member(2), member(3)) == {}


def test_members_that_disagree_about_the_leader_are_reported() -> None:
    assert found(member(1), member(2, leader=2), member(3))["no-leader"] == "cluster"
    assert found(member(1, leader=0), member(2, leader=0), member(3, leader=0))["no-leader"] == "cluster"


@pytest.mark.parametrize(("leader", "far_s", "noted"), [(3, 0.0512, ["n3"]), (1, 0.0512, []), (3, 0.0064, [])])
def test_a_leader_that_is_far_from_a_quorum_gets_a_note(leader, far_s, noted):
    def metrics(number):
        lines = ['raftkv_version{version="1"} 1']
        for other in {1, 2, 3} - {number}:
            bounds = (far_s if 3 in {number, other} else 0.0004, "+Inf")
            lines += [f'etcd_network_peer_round_trip_time_seconds_bucket{{To="{other}",le="{bound}"}} 10' for bound in bounds]
        return Scrape.parse("\n".join(lines))

    findings = diagnose(ClusterFacts(members=[member(number, leader=leader, metrics=metrics(number)) for number in (1, 2, 3)]))
    assert [finding.subject for finding in findings] == noted
    for finding in findings:
        assert finding.severity.value == "note"
        assert "n1 and n2 with a higher --leader-priority" in finding.advice


def test_a_terminal_shows_p99_and_scripts_get_the_released_text():
    (finding,) = check_disk("n1", 0.5)
    assert "p99 fsync latency is up to 500 ms" in next(wrapped([finding], 200))
    assert finding.problem.startswith("1 in 100 synced writes takes up to 500 ms")


def test_unreadable_facts_are_reported() -> None:
    unread = {"its metrics": "[Errno 111] Connection refused"}
    assert found(member(1), member(2, unread=unread), member(3)) == {"unread": "n2"}


def test_a_lagging_member_is_reported() -> None:
    far = member(3, applied=0)
    leader = member(1)
    assert leader.status is not None
    leader.status.raftIndex = 10_000
    assert found(leader, member(2, applied=9_999), far) == {"lagging": "n3"}


def test_a_forgotten_learner_is_reported_and_does_not_count_as_voter() -> None:
    assert found(member(1), member(2), member(3), member(4, learner=True)) == {"learner": "n4"}


@pytest.mark.parametrize(
    ("build", "cpu_s", "findings"),
    [("interpreted", 400, {"interpreted": "n1"}), ("interpreted", 100, {}), ("compiled", 400, {})],
)
def test_a_busy_member_is_advised_to_run_the_compiled_build(build: str, cpu_s: int, findings: dict[str, str]) -> None:
    page = f'raftkv_build_info{{build="{build}"}} 1.0\nprocess_start_time_seconds {1e9 - 1000}\nprocess_cpu_seconds_total {cpu_s}\n'
    assert found(member(1, metrics=Scrape.parse(page)), member(2), member(3)) == findings


def test_a_member_without_a_quota_has_no_findings() -> None:
    unlimited = Scrape.parse("etcd_server_quota_backend_bytes +Inf")
    assert found(member(1, metrics=unlimited), member(2), member(3)) == {}


def test_an_added_member_counts_in_the_quorum_once_it_has_caught_up() -> None:
    voter, catching_up = (Scrape.parse(f"raftkv_is_voter {value}") for value in (1.0, 0.0))
    added = {"member": rpc.Member(ID=2), "status": None}
    assert found(member(1, metrics=voter), member(2, **added)) == {"not-started": "n2", "single-voter": "cluster"}
    assert found(member(1, metrics=voter), member(2, metrics=catching_up)) == {"single-voter": "cluster"}
    etcd = Scrape.parse("etcd_server_has_leader 1.0")
    assert found(member(1, metrics=etcd), member(2, **added))["quorum-lost"] == "cluster"


def test_an_even_number_of_voters_is_noted() -> None:
    assert found(member(1), member(2)) == {"even-voters": "cluster"}


@pytest.mark.parametrize(("days", "severity"), [(-1, "critical"), (6, "critical"), (29, "warning"), (31, None)])
def test_severity_depends_on_the_days_until_a_certificate_expires(days: int, severity: str | None) -> None:
    facts = ClusterFacts(members=[member(1, certificate_ends=1e9 + days * 86400.0), member(2), member(3)], now_s=1e9)
    assert [finding.severity.value for finding in diagnose(facts)] == ([severity] if severity else [])


def test_rates_are_growth_in_a_second() -> None:
    page = Scrape.parse("count_total 10.0\n"), Scrape.parse("count_total 30.0\n"), Scrape.parse("count_total 1.0\n")
    first, second, third = (ClusterFacts(members=[member(1, metrics=one)], now_s=10.0 * at) for at, one in enumerate(page))
    rates = CounterRates(first)
    assert rates.rate(first.members[0], "count_total") == 0
    rates.update(second)
    assert rates.rate(second.members[0], "count_total") == 2
    rates.update(third)  # it was restarted
    assert rates.rate(third.members[0], "count_total") == 0


def test_membership_changes_are_printed() -> None:
    before = ClusterFacts(members=[member(1), member(2), member(3)])
    after = ClusterFacts(members=[member(1, status=None, error="gone"), member(2, leader=2), member(4, leader=2, learner=True)])
    assert sorted(differences(before, after)) == ["n1 does not respond", "n2 leads in term 2", "n3 removed", "n4 added, learns"]


def test_top_prints_an_overview_without_a_terminal(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3)
    cluster.nodes[0].caller.ask(rpc.PutRequest(key=b"k"))
    cluster.nodes[2].kill()
    cluster.leader()
    shown = run_raftkv("--endpoints", cluster.endpoints[0], "top", "--once", "--interval", "200ms").stdout
    assert b"2/3 members" in shown
    assert shown.count(b"follower") == 1
    assert b"unreachable" in shown
    assert b"\x1b" not in shown


def test_member_watch_reports_a_member_that_stops_responding(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3)
    follower = next(node for node in cluster.nodes if node is not cluster.leader())
    arguments = ("member", "watch", "--interval", "100ms", "--changes", "1")
    with CommandLine(RAFTKV, cluster.endpoints, *arguments) as watching:
        watching.read_until(b"node1", b"node2", b"node3")
        follower.kill()
        code, output, error_texts = watching.end()
    assert (code, error_texts) == (0, b"")
    assert f"{follower.name} does not respond".encode() in output


def test_the_log_of_a_stopped_node_can_be_read(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster)
    (node,) = cluster.nodes
    node.caller.ask(rpc.PutRequest(key=b"key", value=b"value"), metadata={"raftkv-request-id": "0aff-7"})
    node.caller.ask(rpc.AuthUserAddRequest(name="alice", password="opensesame"))
    node.process.terminate()
    done = run_raftkv("log", "dump", str(node.data), "-w", "json")
    head, *entries = [json.loads(line) for line in done.stdout.splitlines()]
    assert head["name"] == "node1"
    assert head["last_index"] == entries[-1]["index"] >= head["applied"] > 0
    put = next(entry for entry in entries if entry.get("command") == "put")
    assert put["body"] == {"key": "a2V5", "value": "dmFsdWU="}
    assert put["request_id"] == "0aff-7"
    assert any(entry.get("command") == "user_add" for entry in entries)
    assert b"opensesame" not in done.stdout
    lines = run_raftkv("log", "dump", str(node.data), "--first", str(put["index"]), "--limit", "1").stdout.decode()
    assert f"{put['index']} term {put['term']} normal put by" in lines
    assert len(lines.splitlines()) == 2


@pytest.mark.parametrize("terminal", [True, False])
def test_progress_bars_are_shown_only_at_a_terminal(*, terminal: bool, start_cluster: StartCluster, tmp_path: Path) -> None:
    cluster = start_cluster(RaftkvCluster)
    ours, theirs = pty.openpty() if terminal else os.pipe()
    command = [*RAFTKV, "--endpoints", cluster.endpoints[0], "snapshot", "save", str(tmp_path / "file")]
    environment = {**os.environ, "TERM": "xterm", "COLUMNS": "100"}
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=theirs, env=environment, check=True)
    os.close(theirs)
    with suppress(OSError):  # Linux: a terminal whose other side is closed cannot be read to its end
        assert (b"received" in os.read(ours, 4096)) is terminal
    os.close(ours)
    assert b"Snapshot saved" in done.stdout


def test_log_dump_rejects_other_directories(tmp_path: object) -> None:
    done = run_raftkv("log", "dump", str(tmp_path))
    assert done.returncode == 2
    assert b"not a data directory" in done.stderr


@pytest.mark.parametrize(
    ("timeout_s", "bucket_s", "is_slow"),
    [(2, 0.2048, False), (2, 0.4096, False), (2, 0.8192, True), (1, 0.2048, True), (0.1, 0.1024, False), (None, 0.2048, True)],
)
def test_only_a_longer_election_timeout_changes_the_bound_of_round_trips(timeout_s, bucket_s, is_slow):
    series = (f'bucket{{le="{bucket_s}"}}', 'bucket{le="+Inf"}', "count")
    lines = [f"etcd_network_peer_round_trip_time_seconds_{each} 100" for each in series]
    if timeout_s:
        lines.append(f"raftkv_election_timeout_seconds {timeout_s}")
    assert ("slow-network" in found(member(1, metrics=Scrape.parse("\n".join(lines))))) == is_slow


def test_versions_are_listed_by_their_numbers():
    (finding,) = check_versions({"a": "0.10.0", "b": "0.9.0", "c": "0.10.0"})
    assert finding.problem == "0.9.0 on b; 0.10.0 on a, c"
