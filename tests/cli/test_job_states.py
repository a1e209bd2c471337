"""The states of jobs, their filters, `job wait` and `job machines`."""

import json
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import click
import pytest

from raftkv._runtime.clock import unix_time
from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from raftkv_cli.commands.job import job
from raftkv_cli.commands.job_config import config
from raftkv_cli.commands.job_wait import TimeType
from raftkv_cli.commands.member import member
from raftkv_cli.formats.job import JobDetails, JobHistory, JobList
from raftkv_cli.formats.printable import OutputStyle
from tests.cli.jobs import raftkv
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.slow

ONE = pb.JobSettings(min_nodes=1, max_nodes=1)


@pytest.fixture
def cluster(start_cluster):
    """Has the jobs `good`, `saved`, `bad` and `left`."""
    cluster = start_cluster(RaftkvCluster)
    with BlockingClient(cluster.endpoints, timeout=30) as client:
        for name in ("good", "saved", "bad", "left"):
            with client.rendezvous(name).participant("a", ONE, machine="gpu-7") as node:
                node.next_round()
                if name == "saved":
                    node.announce(1, "/1")
                if name == "bad":
                    node.fail("no data", fatal=True)
                elif name != "left":
                    node.succeed()
        cluster.wait_until(lambda: all(each.state.since_ms for each in client.jobs()), "the leader has recorded the times")
    return cluster


def listed(cluster, *filters):
    return {each["job"]: each["status"] for each in json.loads(raftkv(cluster, "job", "list", "-w", "json", *filters)[1])}


def test_filters_select_jobs_and_remove_only_closed_ones_without_checkpoints(cluster):
    assert listed(cluster, "--state=failed", "--state=abandoned", "--newer-than=1d") == {"bad": "failed", "left": "abandoned"}
    assert listed(cluster, "--older-than=1d") == {}
    assert raftkv(cluster, "job", "remove")[0] == raftkv(cluster, "job", "remove", "bad", "--state=failed")[0] == 2
    assert raftkv(cluster, "job", "remove", "--older-than=30", "--yes")[0] == 2, "that may be meant as days"
    code, text = raftkv(cluster, "job", "remove", "--newer-than=1d")
    assert (code, "--yes" in text, "good" in text, len(listed(cluster))) == (1, True, True, 4)
    assert raftkv(cluster, "job", "remove", "--newer-than=1d", "--yes")[0] == 0
    assert set(listed(cluster)) == {"left", "saved"}
    raftkv(cluster, "job", "remove", "--state=abandoned", "--state=succeeded", "--with-checkpoints", "--yes")
    assert listed(cluster) == {}


def test_failure_shows_in_exit_codes_records_machines_metrics_and_on_the_front_page(cluster):
    assert [raftkv(cluster, "job", "wait", name)[0] for name in ("good", "bad", "none")] == [0, 3, 1]
    assert [raftkv(cluster, "job", "wait", name, "--for-start", "--timeout=100ms")[0] for name in ("left", "none")] == [75, 75]
    shown = json.loads(raftkv(cluster, "job", "show", "bad", "-w", "json")[1])
    assert (shown["end"]["kind"], shown["end"]["time_ms"]) == ("NODE_FAILED", shown["since_ms"])
    assert json.loads(raftkv(cluster, "job", "wait", "bad", "-w", "json")[1])["since_ms"] == shown["since_ms"]
    (machine,) = json.loads(raftkv(cluster, "job", "machines", "-w", "json")[1])
    assert machine.pop("last_ms") == shown["history"]["rounds"][0]["end"]["time_ms"]
    assert machine == {"machine": "gpu-7", "rounds": 1, "jobs": 1, "last_job": "bad", "last_cause": "a failed: no data"}
    with urlopen(f"{cluster.nodes[0].client_url}/metrics") as response:
        assert b'raftkv_job_state_since_timestamp_seconds{state="failed",training_job="bad"}' in response.read()
    with urlopen(f"{cluster.nodes[0].client_url}/ui/api/cluster") as response:
        assert [each["name"] for each in json.load(response)["urgent"]["jobs"]] == ["bad", "left"]


def test_wait_notes_or_ignores_the_end_of_an_earlier_run(cluster):
    wait = (f"--endpoints={cluster.endpoints[0]}", "job", "wait", "good", "--for-start")
    done = run_raftkv(*wait)
    assert (done.returncode, "had ended before this wait" in str(done.stderr)) == (0, True)
    assert run_raftkv(*wait, "--since=1h").returncode == 0
    assert run_raftkv(*wait, "--since=now", "--timeout=500ms").returncode == 75
    with BlockingClient(cluster.endpoints, timeout=30) as client, ThreadPoolExecutor() as threads:
        waiting = threads.submit(run_raftkv, *wait, f"--since={unix_time()}", "--timeout=1m")
        client.rendezvous("good").remove()
        with client.rendezvous("good").participant("a", ONE) as node:
            node.next_round()
            node.fail("no data", fatal=True)
        assert waiting.result().returncode == 3


def test_wait_returns_for_a_job_that_stays_abandoned_or_paused(cluster):
    raftkv(cluster, "job", "reopen", "bad")
    assert [raftkv(cluster, "job", "wait", name, "--idle-timeout=100ms")[0] for name in ("left", "bad", "good")] == [5, 6, 0]
    for options in (["--idle-timeout=1h"], ["--idle-timeout=10ms", "--since=now"]):
        assert raftkv(cluster, "job", "wait", "left", "--timeout=300ms", *options)[0] == 75


def test_times_are_read_as_people_write_them():
    for text in ("1800000000", "@1800000000", "2027-01-15T08:00:00Z", "2027-01-15 09:00+01:00"):
        assert TimeType().convert(text, None, None) == 1_800_000_000
    for text in ("30", "nan", "soon", ""):
        with pytest.raises(click.BadParameter, match="is no time"):
            TimeType().convert(text, None, None)


@pytest.mark.parametrize("group", [job, config, member])
def test_help_truncates_no_summary(group):
    commands = group.get_help(click.Context(group, terminal_width=78)).partition("Commands:")[2].partition("Options:")[0]
    assert "watch" in commands
    assert "..." not in commands


def test_wait_outlasts_a_change_of_leader(start_cluster):
    cluster = start_cluster(RaftkvCluster, size=3)
    leader = cluster.leader()

    def is_watched():
        with urlopen(f"{leader.client_url}/metrics") as response:
            return any(b"Rendezvous" in line and b'"Watch"' in line and line.endswith(b" 1.0\n") for line in response)

    with BlockingClient(cluster.endpoints, timeout=30) as client, ThreadPoolExecutor() as threads:
        options = ("--for-start", "--timeout=1m", "--idle-timeout=500ms")
        waiting = threads.submit(run_raftkv, f"--endpoints={leader.endpoint}", "job", "wait", "x", *options)
        cluster.wait_until(is_watched, "the command waits")
        leader.kill()
        with client.rendezvous("x").participant("a", ONE) as node:
            node.next_round()
            client.rendezvous("x").close()
        leader.start()
        assert waiting.result().returncode == 4


def test_people_read_that_a_job_stands_still_and_scripts_get_a_further_field():
    status = pb.Standing(job="x", phase=pb.FORMED, standstill="1 rank waits")
    for shown in (JobDetails(status), JobList(pb.ListResponse(jobs=[status]), {})):
        people, script = (b" ".join(shown.lines(style)).split() for style in (OutputStyle(width=200), OutputStyle()))
        assert (b"standstill" in people, b"formed" in people, b"formed" in script) == (True, False, True)
        assert ("Status", "standstill") in shown.fields()


def test_table_of_a_history_has_times_only_for_people():
    history = pb.HistoryResponse(rounds=[pb.RoundEnd(round=1, reason="a died", end=pb.End(time_ms=1_750_000_000_000))])
    assert JobHistory(history).table() == (["ROUND", "REASON"], [["1", "a died"]])
    assert JobHistory(history, for_people=True).table()[1][0][-1].startswith("2025-06-1")


def test_cause_that_is_too_wide_for_the_terminal_follows_the_list():
    cause = "3 ranks wait in a collective for rank 2 on 127.0.0.2, which is at data.py:11 in load"
    jobs = [pb.Standing(job="x", phase=pb.FORMED, standstill=cause), pb.Standing(job="y", phase=pb.FORMED, reason="b joined")]
    narrow, wide = (b"\n".join(JobList(pb.ListResponse(jobs=jobs), {}).lines(OutputStyle(width=width))) for width in (80, 300))
    assert narrow.decode().endswith(f"\nx: {cause}")
    assert wide.decode().count(cause) == 1


@pytest.mark.exhaustive
def test_removal_by_filter_goes_on_after_a_job_of_another_team(cluster):
    for command in (
        "user add root:secret",
        "role add team",
        "role grant-permission team read /raftkv/ --prefix",
        "role grant-permission team readwrite /raftkv/rendezvous/good --prefix",
        "user add team:secret",
        "user grant-role team team",
        "auth enable",
    ):
        assert raftkv(cluster, *command.split())[0] == 0
    code, text = raftkv(cluster, "job", "remove", "--newer-than=1d", "--yes", "--user=team:secret")
    assert (code, "bad: etcdserver: permission denied" in text, "Job good removed" in text) == (1, True, True)
