"""job, barrier, checkpoint: what operators and scripts ask of a training job."""

import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from urllib.request import urlopen

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import JobSettings
from raftkv_chaos.rigs.server_cluster import ServerCluster
from raftkv_cli.formats.job import JobDetails
from raftkv_cli.formats.printable import OutputStyle
from tests.cli.interactive_process import RAFTKV, CommandLine
from tests.cli.jobs import Pair, cluster, pair, raftkv  # noqa: F401 (fixtures)
from tests.embed.leftovers import until
from tests.harness.preloaded import run_raftkv

# ruff: noqa: F811 (fixtures)

pytestmark = pytest.mark.slow

STYLES = OutputStyle(width=200), OutputStyle()


def ranks_of(shown: str) -> list[list[str]]:
    """The rows of the table of ranks."""
    return [line.split() for line in shown.partition("RANK")[2].splitlines()[1:]]


def test_jobs_are_listed_and_shown(cluster: ServerCluster, pair: Pair) -> None:
    code, listed = raftkv(cluster, "job", "list")
    assert (code, [line.split()[:4] for line in listed.splitlines()[1:]]) == (0, [["mnist", "formed", "1", "2/2-2"]])
    code, shown = raftkv(cluster, "job", "show", "mnist")
    assert sorted(row[1:] for row in ranks_of(shown)) == [["a", "a:1"], ["b", "b:1"]]
    code, shown = raftkv(cluster, "job", "show", "mnist", "-w", "json")
    assert {node["node"] for node in json.loads(shown)["nodes"]} == {"a", "b"}
    assert raftkv(cluster, "job", "show", "nobody") == (1, "Error: raftkv: job not found\n")


@pytest.mark.parametrize("form", ["simple", "table", "fields", "json", "value"])
def test_each_output_format_has_the_facts_of_a_job_or_is_refused_in_one_line(cluster, pair, form) -> None:
    def check(fact, *command):
        code, output = raftkv(cluster, *command, "-w", form)
        refused = form == "value" and code and output.startswith("Error: ") and output.count("\n") == 1
        assert refused or (code, fact in output) == (0, True), (command, output)

    a = pair[0]
    for node in pair:
        node.announce(777, "/ckpt")
    with CommandLine(RAFTKV, cluster.endpoints, "barrier", "wait", "mnist", "loaded", "--node", "b") as waiting:
        a.barrier("loaded", timeout=20)
        waiting.end()
    with a.worker().steps() as steps:
        steps.done(4242)
        while raftkv(cluster, "job", "steps", "mnist")[0]:  # the first heartbeat is on its way
            pass
        for fact, *command in (
            ("mnist", "job", "list"),
            ("mnist", "job", "show", "mnist"),
            ("4242", "job", "steps", "mnist"),
            ("loaded", "barrier", "list", "mnist"),
            ("777", "checkpoint", "list", "mnist"),
        ):
            check(fact, *command)
    a.fail("a worn cable")
    check("a worn cable", "job", "history", "mnist")


def test_configuration_is_listed_and_watched_and_removed_with_its_job(cluster: ServerCluster) -> None:
    with BlockingClient(cluster.endpoints, timeout=30.0) as client:
        with client.rendezvous("tuned").participant("a", JobSettings(min_nodes=1, max_nodes=1)) as node:
            node.next_round(timeout=20)
            raftkv(cluster, "job", "config", "set", "tuned", "rate", "0.1")
            with CommandLine(RAFTKV, cluster.endpoints, "job", "config", "watch", "tuned") as watching:
                watching.read_until(b"rate=0.1\n\n")
                raftkv(cluster, "job", "config", "set", "tuned", "batch", "64")
                watching.read_until(b"batch=64\nrate=0.1\n\n")
            assert raftkv(cluster, "job", "config", "list", "tuned") == (0, "batch=64\nrate=0.1\n")
            assert raftkv(cluster, "job", "remove", "tuned")[0] == 1
        assert raftkv(cluster, "job", "remove", "tuned")[0] == 0
        assert raftkv(cluster, "job", "config", "list", "tuned") == (0, "")


def test_get_with_stream_prints_what_get_prints(cluster: ServerCluster) -> None:
    for key in ("streamed/1", "streamed/2"):
        raftkv(cluster, "put", key, "v")
    assert raftkv(cluster, "get", "streamed/", "--prefix", "--stream") == (0, "streamed/1\nv\nstreamed/2\nv\n")
    assert raftkv(cluster, "get", "streamed/", "--prefix") == (0, "streamed/1\nv\nstreamed/2\nv\n")
    with urlopen(f"http://{cluster.endpoints[0]}/metrics", timeout=30) as page:
        assert re.search(r'grpc_server_started_total{.*"RangeStream".* 1', page.read().decode())
    assert "cannot be combined" in raftkv(cluster, "get", "streamed/", "--stream", "--count-only")[1]


def test_job_watch_prints_an_exclusion_and_the_end(cluster: ServerCluster, pair: Pair) -> None:
    with CommandLine(RAFTKV, cluster.endpoints, "job", "watch", "mnist") as watching:
        watching.read_until(b"formed")
        code, output = raftkv(cluster, "job", "exclude", "mnist", "b", "--reason", "ECC errors", "--cool-down", "1h")
        assert (code, "b is excluded: ECC errors" in output) == (0, True)
        watching.read_until(b"b is excluded")
        assert raftkv(cluster, "job", "readmit", "mnist", "b")[0] == 0
        code, output = raftkv(cluster, "job", "close", "mnist", "--reason", "new code", "--failed")
        assert (code, "failed" in output, "new code" in output) == (0, True, True)
        code, _, error_text = watching.end()
        assert (code, error_text) == (0, b"")


def test_scripts_wait_at_a_barrier(cluster: ServerCluster, pair: Pair) -> None:
    arguments = ("barrier", "wait", "mnist", "data-is-there", "--node", "b")
    with CommandLine(RAFTKV, cluster.endpoints, *arguments) as waiting:
        pair[0].barrier("data-is-there", timeout=20)
        assert waiting.end() == (0, b"", b"")
    code, output = raftkv(cluster, "barrier", "wait", "mnist", "late", "--node", "a", "--with", "b", "--timeout", "100ms")
    assert (code, "missing: b" in output) == (1, True)


def test_only_complete_checkpoints_are_listed(cluster: ServerCluster, pair: Pair) -> None:
    a, b = pair
    a.announce(10, "/ckpt/10/a")
    assert raftkv(cluster, "checkpoint", "latest", "mnist") == (1, "Error: job mnist has no checkpoint\n")
    b.announce(10, "/ckpt/10/b")
    assert raftkv(cluster, "checkpoint", "list", "mnist") == (0, "STEP  ROUND  SHARDS\n10    1      2\n")
    _, latest = raftkv(cluster, "checkpoint", "latest", "mnist", "-w", "json")
    assert {shard["location"] for shard in json.loads(latest)[0]["shards"]} == {"/ckpt/10/a", "/ckpt/10/b"}


def test_preemption_stops_all_nodes_at_one_step(cluster: ServerCluster, pair: Pair) -> None:
    code, output = raftkv(cluster, "job", "preempt", "mnist", "--reason", "maintenance")
    assert (code, "0 nodes have responded" in output) == (0, True)
    with ThreadPoolExecutor() as threads:
        steps = list(threads.map(lambda node, step: node.acknowledge_preemption(step), pair, (41, 42)))
    assert steps == [42, 42]
    assert "stop after step 42" in raftkv(cluster, "job", "show", "mnist")[1]


def test_steps_of_workers_are_shown_with_scores(cluster: ServerCluster, pair: Pair) -> None:
    a, b = (node.worker() for node in pair)
    with a.steps() as one, b.steps() as other:
        with CommandLine(RAFTKV, cluster.endpoints, "job", "steps", "mnist", "--watch", "--interval", "100ms") as watching:
            one.done(41)
            other.done(40)
            watching.read_until(b"41")
        listed = raftkv(cluster, "job", "list")[1]
        while listed.splitlines()[1].split()[5] != "40":  # all jobs are looked at once a second
            listed = raftkv(cluster, "job", "list")[1]
        assert listed.splitlines()[1].split() == ["mnist", "formed", "1", "2/2-2", "0", "40", "-", "0", "0"]
        code, shown = raftkv(cluster, "job", "show", "mnist")
        assert (code, ["SlowestStep:", "40"] in [line.split() for line in shown.splitlines()]) == (0, True), shown
        assert "RANK  NODE  ADDRESS  STEP  STEP TIME  SCORE  NOTE" in shown
        found = raftkv(cluster, "job", "steps", "mnist", "-w", "json")[1]
        assert {(each["node"], each["step"]) for each in json.loads(found)["each"]} == {("a", 41), ("b", 40)}


def test_unknown_jobs_and_jobs_without_steps_are_errors(cluster: ServerCluster, pair: Pair) -> None:
    for arguments in (("steps", "nosuch"), ("steps", "nosuch", "--watch"), ("watch", "nosuch")):
        assert raftkv(cluster, "job", *arguments) == (1, "Error: raftkv: job not found\n")
    code, output = raftkv(cluster, "job", "steps", "mnist")
    assert (code, "no worker of mnist has reported a step" in output, "steps.done(step)" in output) == (1, True, True)


def test_a_job_without_nodes_is_shown_as_abandoned(cluster: ServerCluster) -> None:
    with BlockingClient(cluster.endpoints, timeout=30.0) as client:
        job = client.rendezvous("left")
        with job.participant("a", JobSettings(min_nodes=1, max_nodes=1)) as node:
            node.next_round(timeout=20)
        assert raftkv(cluster, "job", "list")[1].splitlines()[1].split()[:2] == ["left", "abandoned"]
        job.remove()


def test_a_finished_node_is_shown_as_done(cluster: ServerCluster, pair: Pair) -> None:
    a, b = pair
    assert a.round is not None
    rank = a.round.rank
    a.succeed()
    shown = raftkv(cluster, "job", "show", "mnist")[1]
    assert sorted(row[1:] for row in ranks_of(shown)) == [["a", "a:1", "done"], ["b", "b:1"]]
    with b.worker().steps() as steps:
        steps.done(41)
        shown = raftkv(cluster, "job", "show", "mnist")[1]
        while "STEP TIME" not in shown:  # the first heartbeat is on its way
            shown = raftkv(cluster, "job", "show", "mnist")[1]
    rows = {row[1]: row for row in ranks_of(shown)}
    assert rows["a"] == [str(rank), "a", "a:1", "-", "-", "-", "done"]
    assert rows["b"][0] == str(1 - rank)
    assert "no heartbeats" not in shown
    shown = raftkv(cluster, "job", "show", "mnist", "-w", "json")[1]
    assert [node["node"] for node in json.loads(shown)["nodes"] if node.get("done")] == ["a"]


def test_values_of_a_job_are_set_compared_and_watched(cluster: ServerCluster, pair: Pair) -> None:
    with CommandLine(RAFTKV, cluster.endpoints, "job", "config", "watch", "mnist") as watching:
        code, revision = raftkv(cluster, "job", "config", "set", "mnist", "lr", "0.1", "--revision", "0")
        assert code == 0
        watching.read_until(b"lr=0.1")
    code, output = raftkv(cluster, "job", "config", "set", "mnist", "lr", "0.2", "--revision", "0")
    assert (code, output) == (1, f"Error: lr is at revision {revision.strip()}, not 0\n")
    assert raftkv(cluster, "job", "config", "delete", "mnist", "lr") == (0, "")
    assert raftkv(cluster, "job", "config", "get", "mnist", "lr") == (1, "Error: lr is not set\n")


def test_a_machine_that_fails_a_check_is_excluded(cluster: ServerCluster, pair: Pair) -> None:
    code, output = raftkv(cluster, "job", "check", "--check", "network", "--check", "command:true")
    assert (code, output.count("pass")) == (0, 2), output
    code, output = raftkv(cluster, "job", "check", "mnist", "--check", "command:sh -c 'echo broken; exit 3'", "--node", "b")
    assert (code, "FAIL" in output, "broken" in output, "b is not fit for job mnist" in output) == (1, True, True, True), output
    assert "b is excluded: command:sh" in raftkv(cluster, "job", "show", "mnist")[1]
    assert raftkv(cluster, "job", "check", "--check", "cpu")[0] == 2


def test_apostrophes_do_not_merge_two_checks(cluster: ServerCluster, tmp_path: Path) -> None:
    code, output = raftkv(cluster, "job", "check", "--check", f"disk:{tmp_path}/ann's", "--check", f"disk:{tmp_path}/bob's")
    assert (code, output.count("FAIL"), "this machine is not fit for training: " in output) == (1, 2, True), output
    assert raftkv(cluster, "job", "check", "--check", "command:true it's", "--check", "command:false it's")[0] == 2


def test_a_failed_check_is_the_error_before_the_job_exists(cluster: ServerCluster) -> None:
    code, output = raftkv(cluster, "job", "check", "later", "--node", "b", "--check", "command:false")
    assert (code, "b is not fit for job later" in output) == (1, True), output


def test_checks_without_a_job_need_no_cluster() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        command = (f"--endpoints=127.0.0.1:{closed.getsockname()[1]}", "job", "check", "--check")
        assert run_raftkv(*command, "command:true").returncode == 0
        assert run_raftkv(*command, "network").returncode == 1


def test_barrier_wait_prints_the_missing_nodes(cluster: ServerCluster, pair: Pair) -> None:
    with CommandLine(RAFTKV, cluster.endpoints, "barrier", "wait", "mnist", "data", "--node", "a", one_output=True) as waiting:
        waiting.read_until(b"data: waiting for b\n")
        pair[1].barrier("data", timeout=20)
        assert waiting.end()[0] == 0


def test_barriers_are_listed_with_missing_nodes(cluster: ServerCluster, pair: Pair) -> None:
    with CommandLine(RAFTKV, cluster.endpoints, "barrier", "wait", "mnist", "save", "--node", "a") as waiting:
        found = raftkv(cluster, "barrier", "list", "mnist")
        while "open" not in found[1]:
            found = raftkv(cluster, "barrier", "list", "mnist")
        assert found[1].splitlines()[1].split()[:3] == ["save", "open", "1/2"]
        assert "b (rank " in found[1]
        assert raftkv(cluster, "barrier", "cancel", "mnist", "save", "--reason", "no space") == (0, "")
        code, _, error_text = waiting.end()
        assert (code, b"no space; missing: b (rank" in error_text) == (1, True)


def test_job_without_steps_shows_its_goodput_only_to_scripts(cluster, pair):
    until(lambda: "Goodput" in raftkv(cluster, "job", "show", "mnist")[1])
    assert "Goodput" not in raftkv(cluster, "job", "show", "mnist", "-w", "table")[1]
    pair[0].progress(1)
    assert "Goodput" in raftkv(cluster, "job", "show", "mnist", "-w", "table")[1]


def test_show_doctor_and_dashboard_give_the_same_account(cluster, pair):
    pair[1].leave()
    with urlopen(f"http://{cluster.endpoints[0]}/ui/api/job?name=mnist") as page:
        (line,) = json.load(page)["job"]["account"]
    assert "0 of 2 needed are there; missing since the last world" in line
    assert line in raftkv(cluster, "job", "show", "mnist")[1]
    assert f"NOTE job-waits: job mnist: {line.partition('. ')[0]}" in raftkv(cluster, "doctor")[1]


def test_stacks_names_the_nodes_that_do_not_answer(cluster, pair):
    code, output = raftkv(cluster, "job", "stacks", "mnist", "--wait=10ms")
    assert code == 1
    assert "no stacks from a, b" in output or "no stacks from b, a" in output


def test_remove_goes_on_after_a_job_that_is_in_use(cluster, pair):
    with BlockingClient(cluster.endpoints, timeout=30.0) as client:
        for name in ("one", "two"):
            with client.rendezvous(name).participant("a", JobSettings(min_nodes=1, max_nodes=1)) as node:
                node.next_round()
    code, output = raftkv(cluster, "job", "remove", "one", "mnist", "two")
    assert code == 1
    assert output.startswith("Job one removed\nJob two removed\nError: mnist: ")


def test_exclusion_has_its_reason_and_its_end_and_scripts_keep_their_line(cluster: ServerCluster, pair: Pair) -> None:
    raftkv(cluster, "job", "exclude", "mnist", "x", "--reason", "ECC errors", "--cool-down", "1h")
    raftkv(cluster, "job", "exclude", "mnist", "y")
    shown = raftkv(cluster, "job", "show", "mnist")[1]
    assert re.search(r"^Excluded: +x, y$", shown, re.MULTILINE)
    assert "excluded: y: no reason was given (until it is readmitted)" in shown
    (end,) = re.findall(r"excluded: x: ECC errors \(until about (.*)\)", shown)
    assert 3400 < (datetime.fromisoformat(end).astimezone() - datetime.now().astimezone()).total_seconds() <= 3600


@pytest.mark.parametrize(
    ("status", "at_terminal"),
    [
        ({"phase": "FORMED"}, ["Step: -", "Excluded: x: bad (until it is readmitted)", "Last round: why"]),
        ({"phase": "CLOSED", "outcome": "FAILED"}, ["Diagnosis: first cause: why"]),
    ],
)
def test_terminal_gets_other_words_than_a_script(status, at_terminal) -> None:
    history = pb.HistoryResponse(without_steps=True, excluded=["x"], exclusions=[{"node": "x", "reason": "bad"}])
    details = JobDetails(pb.Standing(job="mnist", reason="why", **status), history=history)
    people, scripts = ({" ".join(line.decode().split()) for line in details.lines(style)} for style in STYLES)
    assert set(at_terminal) <= people
    assert "Reason: why" in scripts - people
    assert {"Step: 0", "Excluded: x"} <= scripts


@pytest.mark.parametrize(
    ("status", "reason"), [({"phase": "FORMED"}, "Last round: why"), ({"phase": "CLOSED", "outcome": "FAILED"}, "Reason: why")]
)
def test_command_that_changes_a_job_uses_the_words_of_show(status, reason) -> None:
    details = JobDetails(pb.Standing(job="mnist", reason="why", **status))
    people, scripts = ({" ".join(line.decode().split()) for line in details.lines(style)} for style in STYLES)
    assert {"Step: -", reason} <= people
    assert {"Step: 0", "Reason: why"} <= scripts
