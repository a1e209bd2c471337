"""`raftkv-chaos run --endpoints` on clusters that the tests start, and that other clients use."""

import asyncio
import json
import shlex
import shutil
import signal
from contextlib import closing

import click
import pytest
from click.testing import CliRunner

from raftkv.client import BlockingClient
from raftkv.client.transport.method import LEASE_LEASES
from raftkv.pb import rpc
from raftkv.testing.link import Link
from raftkv_chaos.live import game_day
from raftkv_chaos.live import run as steps
from raftkv_chaos.live.access import MessageStream
from raftkv_chaos.live.command import run
from raftkv_chaos.live.committed_log import CommittedLog
from raftkv_cli.root import raftkv
from raftkv_jepsen.checkers import check_etcd
from raftkv_jepsen.linearizability.budget import Budget
from tests.chaos.histories import history, put
from tests.harness.raftkv import RaftkvCluster


@pytest.fixture
def member(tmp_path):
    with RaftkvCluster(tmp_path / "cluster") as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def play(member, tmp_path, monkeypatch):
    """Runs a game day, and calls `on[words]` at each line of output with these words. Returns the exit code and the verdicts."""

    def play(options, on):
        def echo(line, **_):
            print(line)  # noqa: T201
            for words, action in on.items():
                if words in line:
                    action()

        monkeypatch.setattr(click, "echo", echo)
        done = CliRunner().invoke(
            run,
            ["--endpoints", member.endpoint, "--folder", str(tmp_path / "run"), *shlex.split(options)],
            catch_exceptions=False,
        )
        print(done.output)  # noqa: T201
        return done.exit_code, json.loads((tmp_path / "run" / "verdicts.json").read_text())["verdicts"]

    return play


def test_sigterm_ends_a_game_day_with_all_checks_and_leaves_the_cluster_as_it_was(member, play):
    with BlockingClient(member.endpoint, timeout=60) as other:
        lease = other.lease_grant(600).ID
        first = other.put("raftkv-chaos/mine", "1", lease=lease).header.revision
        other.put("raftkv-chaos/mine", "2", lease=lease)
        on = {"fault:": lambda: other.put("other", "1"), "exited with": lambda: signal.raise_signal(signal.SIGTERM)}
        code, verdicts = play("--time 1 --rate 60 --fault true --fault 'exit 1'", on)
        assert [row.key for row in other.range(b"\0", from_key=True).kvs] == [b"other", b"raftkv-chaos/mine"]
        assert other.range("raftkv-chaos/mine", revision=first).kvs[0].value == b"1"
        assert lease in [each.ID for each in other.call(LEASE_LEASES, rpc.LeaseLeasesRequest()).leases]
    assert code == 2
    assert verdicts["faults"]["counts"] == {"commands": 1}
    assert verdicts["log"]["validity"] == "ok"
    assert all("void" in finding for verdict in verdicts.values() for finding in verdict["findings"])


def test_a_restore_from_an_old_backup_is_a_violation(member, play, tmp_path):
    def restart(change):
        member.kill()
        change()
        member.start()

    def restore():
        shutil.rmtree(member.data)
        shutil.copytree(tmp_path / "backup", member.data)

    restart(lambda: shutil.copytree(member.data, tmp_path / "backup"))
    with BlockingClient(member.endpoint, timeout=60) as other:
        for number in range(20):
            other.put("other", str(number))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(steps, "CONVERGENCE_TIMEOUT_S", 0.1)
        options = "--time 1 --rate 60 --workload register --command-timeout 60s --fault 'true restore'"
        code, verdicts = play(options, {"fault: true restore": lambda: restart(restore)})
    assert code == 1
    assert verdicts["store"]["validity"] == "violation"
    assert "member " + member.endpoint in (tmp_path / "run" / "store.html").read_text()


def test_a_member_that_stays_away_stops_the_commands_and_leaves_no_result(member, play, monkeypatch):
    def cut():
        link.cut(reset=True)
        monkeypatch.setattr(game_day, "MEMBER_TIMEOUT_S", 0.2)

    with closing(Link([member.endpoint])) as link:
        (other,) = link.endpoints
        options = f"--endpoints {member.endpoint},{other} --time 1 --workload none --fault 'true first' --fault true"
        code, verdicts = play(options, {"fault: true first": cut})
    assert code == 2
    assert verdicts["faults"]["counts"] == {"commands": 1}
    assert f"{other} served no read" in verdicts["healing"]["findings"][0]


def test_the_printed_command_cleans_up_after_a_cluster_that_was_away(member, play, monkeypatch):
    monkeypatch.setattr(game_day, "CLEANUP_TIMEOUT_S", 0.1)
    monkeypatch.setattr(steps, "CONVERGENCE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(steps, "LAST_WRITE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(game_day.GameDay, "_cause_faults", lambda _: steps.asyncio.to_thread(member.kill))
    code, verdicts = play("--workload none --prefix 'my keys' --command-timeout 2s", {})
    assert code == 2
    member.start()
    command = shlex.split(verdicts["cleanup"]["findings"][0].partition("credentials: ")[2])
    with BlockingClient(member.endpoint, timeout=60) as other:
        assert other.range("my keys/", prefix=True).count == 1
        assert CliRunner().invoke(raftkv, command[1:]).exit_code == 0
        assert other.range("my keys/", prefix=True).count == 0


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--endpoints= --nemesis kill", "--nemesis is for a cluster that the run starts"),
        ("--endpoints= --workload register,compaction", "never compacts"),
        ("--fault true", "--fault needs --endpoints"),
        ("--endpoints= --rate nan", "must be numbers"),
        ("--user me:secret", "--user needs --endpoints"),
    ],
)
def test_options_that_make_no_sense_are_rejected_in_one_line(options, message):
    done = CliRunner().invoke(run, options.split())
    assert (done.exit_code, done.stderr.count("\n")) == (2, 1)
    assert message in done.stderr


def test_a_schedule_for_more_members_is_rejected(tmp_path):
    path = tmp_path / "schedule.json"
    path.write_text(json.dumps({"duration_s": 1, "faults": [{"kind": "pause", "at_s": 0, "for_s": 1, "node": 5}]}))
    done = CliRunner().invoke(run, ["--schedule", str(path), "--folder", str(tmp_path / "run")])
    assert (done.exit_code, "--nodes 3 does not have" in done.stderr) == (2, True)


BASE = 5_000_000_000


@pytest.mark.parametrize(
    ("value", "revision", "validity"), [("1", 5, "ok"), ("2", 9, "ok"), ("1", 9, "violation"), ("2", 8, "violation")]
)
def test_reads_between_the_writes_of_other_clients_are_checked(value, revision, validity):
    changes = {BASE: [put("a", "1", BASE)], BASE + 9: [put("a", "2", BASE + 9, create=BASE, version=2)]}
    row = ["a", value, BASE, BASE + 9 * (value == "2"), int(value), 0]
    found = history(
        ("invoke", "p", "put", {"key": "a", "value": "1"}),
        ("ok", "p", "put", {"revision": BASE}),
        ("invoke", "p", "put", {"key": "a", "value": "2"}),
        ("invoke", "q", "range", {"key": "a"}),
        ("ok", "q", "range", {"kvs": [row], "count": 1, "revision": BASE + revision}),
    )
    replay = CommittedLog(changes, BASE + 9, shared=True).replay
    assert check_etcd(found.operations, Budget(), replay).validity == validity


def test_several_commands_need_an_endpoint_for_each_member(member, play, tmp_path):
    with BlockingClient(member.endpoint, timeout=60) as other, closing(Link([member.endpoint])) as link:
        absent = other.member_add([f"http://{link.endpoints[0]}"]).member.ID
        options = f"--endpoints {member.endpoint} --folder {tmp_path / 'run'} --time 1 --workload none --fault true"
        done = CliRunner().invoke(run, [*options.split(), "--fault", "true"])
        assert (done.exit_code, "fault: " in done.stdout) == (2, False)
        assert f"{absent:x}" in done.stderr
        play(options, {"game day with": lambda: signal.raise_signal(signal.SIGTERM)})
    assert f"{absent:x}" in (tmp_path / "run" / "report.html").read_text()


def test_a_member_that_reports_other_changes_than_the_rest_is_a_violation(member, play, monkeypatch):
    responses = MessageStream.responses

    async def without_first_change(stream, silence_s):
        """The first stream gets the real changes, and the others get theirs later, without the first."""
        if not (faulty := bool(streams)):
            streams.append(stream)
        async for response in responses(stream, silence_s):
            if faulty and response is not None and response.events:
                await reported.wait()
                del response.events[0]
                faulty = False
            yield response
            if response is not None and response.events:
                reported.set()

    streams, reported = [], asyncio.Event()
    monkeypatch.setattr(MessageStream, "responses", without_first_change)
    with closing(Link([member.endpoint])) as link:
        code, verdicts = play(f"--endpoints {member.endpoint},{link.endpoints[0]} --time 1 --workload register", {})
    assert code == 1
    assert "another history" in verdicts["changes"]["findings"][0]
