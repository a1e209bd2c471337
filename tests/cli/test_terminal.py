"""Output at a terminal of 80 by 24: users' text stays text, and the output fits."""

import os
import signal
import subprocess
import termios
from contextlib import suppress

import pytest
from rich.console import Console

from raftkv._cluster import health_rules
from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv_cli.commands import doctor, top
from raftkv_cli.formats import OutputStyle, render
from raftkv_cli.formats.job import JobDetails, JobHistory, JobList
from raftkv_cli.formats.terminal import visible
from raftkv_cli.inspection.facts import ClusterFacts, MemberFacts
from raftkv_cli.main import run
from tests.cli.interactive_process import RAFTKV
from tests.cli.terminal import at_terminal, read, terminal
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

HOSTILE, SHOWN = "\x1b[2Jgone\nforged\x9b\u202e", r"\x1b[2Jgone\nforged\u009b\u202e"


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster")) as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        yield client


def test_text_of_any_language_is_unchanged():
    text = "größe 学習 שלום 👩\u200d🔬 a\u00a0b back\\slash"
    assert visible(text) == text


@pytest.mark.parametrize("write_out", ["simple", "table", "fields"])
@pytest.mark.parametrize(
    "result",
    [
        JobList(pb.ListResponse(jobs=[pb.Standing(job="job", reason=HOSTILE)]), {}),
        JobDetails(pb.Standing(job="job", reason=HOSTILE)),
        JobHistory(pb.HistoryResponse(rounds=[{"reason": HOSTILE}])),
        rpc.MemberListResponse(members=[rpc.Member(name=HOSTILE)]),
    ],
    ids=lambda result: type(result).__name__,
)
def test_reasons_and_names_are_escaped_for_a_terminal_only(write_out, result):
    shown = render(write_out, result, OutputStyle(width=200)).decode()
    assert SHOWN in shown
    assert all(line.isprintable() for line in shown.split("\n"))
    if write_out != "fields":
        assert HOSTILE in render(write_out, result, OutputStyle()).decode()


def test_commands_escape_at_a_terminal_but_not_into_a_pipe(client):
    client.put("key\n1", b"two\nlines\x1b[2J\xff")
    assert at_terminal(client, "get", "key", "--prefix") == "key\\n1\ntwo\nlines\\x1b[2J\\xff\n"
    assert run_raftkv("--endpoints", client.endpoints[0], "get", "key", "--prefix").stdout == b"key\n1\ntwo\nlines\x1b[2J\xff\n"
    at_terminal(client, "quota", "set", HOSTILE, "--keys=0")
    assert SHOWN in at_terminal(client, "quota", "list")
    error = at_terminal(client, "put", HOSTILE, "value")
    assert error.endswith("0 of 0 keys are used, and the request needs 1 more\n")
    assert error[:-1].isprintable()


@pytest.mark.parametrize("name", ["n[/x]", "gpu[a]", "[fd00::1]:2379", "a:smile:b", HOSTILE])
def test_top_shows_names_as_they_are(name):
    leads = rpc.StatusResponse(header={"member_id": 1}, leader=1)
    members = [MemberFacts(name=name, status=leads), MemberFacts(name=name)]
    console = Console(width=top.PLAIN_WIDTH, color_system=None)
    with console.capture() as shown:
        console.print(top.overview(top.CounterRates(ClusterFacts(members=members, alarms=[rpc.AlarmMember(memberID=1)]))))
    assert shown.get().count(visible(name)) == 4  # as the leader, in two rows, and with the alarm


@pytest.mark.parametrize(("stop", "code"), [("q", 0), ("SIGTERM", 143)])
def test_top_ends_and_restores_the_terminal(client, stop, code):
    with terminal() as (screen, device):
        before = termios.tcgetattr(device)
        command = ["setsid", "--ctty", *RAFTKV, "--endpoints", client.endpoints[0], "top"]
        with subprocess.Popen(
            command, stdin=device, stdout=device, stderr=device, env={**os.environ, "TERM": "xterm"}
        ) as process:
            try:
                read(screen, b"members")
                os.write(screen, b"q") if stop == "q" else process.send_signal(signal.SIGTERM)
                assert "\x1b[?1049l" in read(screen, b"\x1b[?1049l")  # leaves the alternate screen
                assert process.wait(50) == code
            finally:
                with suppress(ProcessLookupError):
                    process.kill()
        assert termios.tcgetattr(screen) == before


def test_doctor_keeps_words_whole_and_gives_advice_once():
    findings = [
        found for name, p99_s in (("a", 0.032), ("b", 0.032), ("c", 0.064)) for found in health_rules.check_disk(name, p99_s)
    ]
    lines = [doctor.click.unstyle(line) for line in doctor.wrapped(findings, 40)]
    assert max(map(len, lines)) <= 40
    assert " ".join(lines).split() == (
        f"WARNING slow-disk: a, b: {findings[0].text} WARNING slow-disk: c: {findings[2].text} {findings[0].advice}".split()
    )


def test_help_groups_the_commands_and_has_the_global_options_once(capsys):
    run(["--help"])
    overview = capsys.readouterr().out
    assert overview.index("Locks and elections:") < overview.index("  elect ") < overview.index("Training jobs:")
    assert "--dial-timeout" in overview
    run(["put", "--help"])
    own = capsys.readouterr().out
    assert "--dial-timeout" not in own
    assert "--lease" in "".join(own.splitlines()[-23:])
