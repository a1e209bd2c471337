"""Which rank real agents name when an unchanged script hangs. Node a has the ranks 0 and 1, and node b has 2 and 3."""

import json
import os
import re
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import torch

from raftkv._runtime.clock import unix_time
from raftkv.client import BlockingClient
from raftkv.client.jobs.observers import Observation, Observers, Raised
from raftkv.client.jobs.options import Options
from raftkv.client.jobs.tracks import Track
from raftkv.pb import rendezvous as pb
from raftkv.torch._launch.failures import WorkerDiagnosis
from raftkv.torch._launch.readings import CollectiveReader, Stillness
from raftkv.training.observer.sitecustomize import RECORDER, STACK
from tests.campaigns import campaign
from tests.torch.agents import wait_until
from tests.torch.launches import AT_IMPORT

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

HERE = Path(__file__).parent
HAS_RECORDER = torch.__version__ >= "2.11"
WITHOUT_RECORDER = {"TORCH_FR_BUFFER_SIZE": "0"}
B = r"127\.0\.0\.2"
IN_LOAD = r"which is at hanging\.py:\d+ in load"
WAITED = "first cause: 3 ranks waited in a collective for"
NOBODY = "the collectives point at no rank: "
CAMPS = "first cause: 4 ranks waited for each other in different collectives: "


def start(on, program, options="--nnodes=2", ours="", **variables):
    script, _, case = program.rpartition(" ")
    command = f"-m raftkv.preloaded {HERE / (script or 'hanging.py')} {case}"
    conf = f"shutdown_timeout=1,standstill_after=1,{ours}".rstrip(",")
    return [on.start(node, f"{options} --nproc-per-node=2", program=command, ours=conf, **variables) for node in "ab"]


def last_lines(launcher):
    assert launcher.wait() == 1
    text = launcher.log.read_text()
    return "\n".join(re.search(r"(^raftkv: .*\n)+\Z", text, re.MULTILINE)[0].splitlines()[-3:])


def cli(on, *arguments):
    command = [sys.executable, "-m", "raftkv_cli", "--endpoints", on.endpoint, *arguments]
    return subprocess.run(command, text=True, capture_output=True, check=False)


@pytest.mark.sampled(40)
@pytest.mark.parametrize(
    ("program", "variables", "expected"),
    [
        ("chained_as_nccl", WITHOUT_RECORDER, rf"{WAITED} rank 3 on {B}, {IN_LOAD}$"),
        ("loader", {}, rf"{WAITED} rank 2 on {B}, {IN_LOAD}$"),
        ("misses_a_new_group", {}, rf"{WAITED} rank 2 on {B}, {IN_LOAD}$"),
        ("saves", {}, rf"{WAITED} rank 0 on 127.0.0.1, which is at hanging.py:\d+ in save$"),
        ("arrives_late", {"TIMEOUT_S": "8"}, rf"{WAITED} rank 0 on 127.0.0.1, which .* hanging.py:\d+ in save$"),
        ("stopped", {}, rf"{WAITED} rank 2 on {B}, which does not answer and is stopped by a signal"),
        ("holds_the_lock", {}, rf"{WAITED} rank 2 on {B}, which does not answer and may hold the interpreter's lock"),
        ("skips", {}, rf"{WAITED} rank 2 on {B}, which is at hanging.py:\d+ in save$"),
        ("skips_into_another_group", {}, rf"{CAMPS}rank 2 on {B} is in "),
        ("other_operation", {}, rf"{CAMPS}rank 2 on {B} is in broadcast" if HAS_RECORDER else NOBODY),
        ("has_one_batch_fewer", {}, rf"{CAMPS}.*rank 2 on {B} is in barrier" if HAS_RECORDER else ""),
        ("other_size", {}, rf"{NOBODY}|waited for each other .* of \[4096\]"),
        ("chained", {}, rf"{WAITED} rank 3 on {B}, {IN_LOAD}$"),
        ("chained_as_nccl", {}, rf"{WAITED} rank 3 on {B}, {IN_LOAD}$"),
        ("aborts", WITHOUT_RECORDER, rf"{WAITED} rank 2 on {B}, {IN_LOAD}$"),
        ("has_two_open_collectives", {}, rf"{WAITED} rank 2 on {B}, {IN_LOAD}$"),
        ("wakes_before_its_abort", WITHOUT_RECORDER | {"TIMEOUT_S": "60"}, rf"{WAITED} rank 2 on {B}, {IN_LOAD}$"),
        ("crashes_after_a_long_save", {"TIMEOUT_S": "60"}, r"failed: rank 0 on 127.0.0.1, SIGABRT$"),
        ("waits_for_its_device", {}, rf"collective; at most a suspect, .* waiting for its device: rank 2 on {B}, {IN_LOAD}$"),
        ("waits_for_its_loader", {}, rf"{WAITED} rank 2 on {B}, {IN_LOAD} and waits for its DataLoader$"),
        ("waits_for_a_file", {}, rf"{WAITED} rank 2 on {B}, .* and reads or writes a file$"),
        ("ends_early", {}, rf"first cause: 2 ranks waited .* ranks 2, 3 on {B}, which had already finished"),
        ("ends_early_and_destroys", {}, rf"first cause: 2 ranks waited .* ranks 2, 3 on {B}, which had already finished"),
        ("hanging_pipeline.py deadlock", {}, NOBODY if HAS_RECORDER else f"{NOBODY}|collective; at most a suspect"),
        ("saves_after_fewer_batches", {}, rf"first cause: 2 ranks waited .* ranks 2, 3 on {B}, which .* process groups"),
        ("loses_its_link", {"TIMEOUT_S": "60"}, rf"{NOBODY}.*\n.*No node has reported another error"),
        (
            "hanging_pipeline.py recv",
            {},
            r"first cause: [^;]*; at most a suspect, [^;]*: rank 1 on 127.0.0.1, which [^,]* in load$",
        ),
        ("hanging_pipeline.py irecv", {}, r"first cause: [^;]*collective; at most a suspect, .*rank 1 on 127.0.0.1"),
        ("crashes_beside_a_slow_rank", {}, r"first cause: \S+ failed: rank 0 on 127.0.0.1, SIGABRT$"),
        ("raises_after_a_wait", {}, r"first cause: \S+ failed: rank 1 on .*ValueError: no data"),
        ("is_slow_after_an_error", {}, rf"{WAITED} rank 2 on {B}, {IN_LOAD}; .*while handling: ValueError: no data"),
        ("catches", {}, rf"first cause: \S+ failed: rank 2 on {B}, (exit code 1, )?while handling: ValueError: no data"),
    ],
)
def test_last_lines_of_every_node_name_the_awaited_rank_or_none(on, program, variables, expected):
    works_for_minutes = "TIMEOUT_S" in variables or program in {"saves_after_fewer_batches", "hanging_pipeline.py deadlock"}
    ours = "write_timeout=5" if works_for_minutes else ""
    for launcher in start(on, program, ours=ours, **variables):
        assert re.search(expected, last_lines(launcher))


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("program", "variables", "excluded"), [("chained", {}, ["b"]), ("aborts", WITHOUT_RECORDER, []), ("ends_early", {}, [])]
)
def test_round_counts_only_for_a_node_whose_ranks_were_seen_to_be_awaited(on, program, variables, excluded):
    first, _ = start(on, program, "--nnodes=1:2 --max-restarts=1", "max_node_failures=1,exit_when_excluded=true", **variables)
    wait_until(lambda: first.said("ranks waited"), first)
    assert first.wait() == 0
    assert on.job.history().rounds[0].reason.startswith("worker failed: ")
    assert ["b"] * bool(on.launchers[1].said("is excluded")) == excluded
    assert not first.said("is excluded")
    assert not excluded or re.search(rf"last round: 3 ranks waited .* rank 3 on {B}, {IN_LOAD}$", last_lines(on.launchers[1]))


@pytest.mark.exhaustive
def test_excluded_node_prints_who_was_where(on):
    launchers = start(on, "loses_its_link", "--nnodes=1:2 --max-restarts=1", "max_node_failures=1,exit_when_excluded=true")
    (excluded,) = [each for each in launchers if each.wait()]
    assert NOBODY in last_lines(excluded)


@pytest.mark.exhaustive
def test_stage_that_times_out_is_neither_the_cause_nor_excluded(on):
    launchers = start(on, "hanging_pipeline.py gpipe", "--nnodes=1:2 --max-restarts=1", "max_node_failures=1")
    assert launchers[0].wait() == 0
    assert launchers[0].said(rf"rank 3 on {B},? (which )?is at hanging_pipeline.py:\d+ in load")
    assert not launchers[0].said("first cause: worker failed")


@pytest.mark.sampled(2)
@pytest.mark.parametrize("restarts", [1, 0])
def test_standstill_timeout_fails_the_round_as_the_timeout_of_torch_does(on, restarts):
    launchers = start(on, "chained", f"--nnodes=2 --max-restarts={restarts}", "standstill_timeout=2", TIMEOUT_S="600")
    assert [each.wait() for each in launchers] == [1 - restarts] * 2
    assert launchers[0].said(r"note: .* rank 3 is process \d+; the collectives have stood still for at least")
    end = on.job.history().rounds[0].end
    assert re.fullmatch(rf"3 ranks waited in a collective for rank 3 on {B}, {IN_LOAD}", end.wait)
    assert (end.counted_machine, end.wait_facts.ranks) == ("b", [3])


@pytest.mark.exhaustive
@pytest.mark.parametrize("program", ["evaluates_and_uploads", "hanging_pipeline.py healthy"])
def test_standstill_timeout_spares_a_job_whose_waits_are_shorter(on, program):
    assert [each.wait() for each in start(on, program, ours="standstill_timeout=4", TIMEOUT_S="600")] == [0, 0]


@pytest.mark.exhaustive
@pytest.mark.parametrize("diagnosis", ["off", "cluster"])
def test_agent_warns_if_standstill_timeout_cannot_work(on, diagnosis):
    launcher = on.start(work="await never", ours=f"standstill_timeout=1h,diagnosis={diagnosis}")
    wait_until(lambda: launcher.said("standstill_timeout has no effect"), launcher)


@pytest.mark.parametrize(
    ("reading", "stacks", "is_steady"),
    [
        ({"on_device": True}, "1111", True),
        ({"on_device": True}, "1121", False),
        ({"on_device": True, "may_send": True}, "1111", False),
        ({"on_device": True, "may_send": True, "blocked": True, "activity": "MESSAGE"}, "1111", False),
        ({"on_device": True, "may_send": True, "blocked": True}, "1111", True),
    ],
)
def test_pipeline_that_may_move_under_nccl_is_not_steady(reading, stacks, is_steady):
    stillness = Stillness(1)
    for stack in stacks:
        stillness.add({0: Track().after(str(reading | {"stack": int(stack)}), 1.0)})
    assert bool(stillness.steady(3)) == is_steady


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("program", "note"),
    [
        ("is_late_for_its_group", rf"2 ranks wait in init_process_group for ranks? 2.* on {B}, which .* at hanging.py"),
        ("exports", rf"not all workers have exited: .*ranks? 2.* on {B} ha\w+ destroyed"),
    ],
)
def test_stall_outside_of_process_groups_gets_a_note_and_is_not_ended(on, program, note):
    launchers = start(on, program, ours="standstill_timeout=1", TIMEOUT_S="600")
    wait_until(lambda: launchers[1].said(f"raftkv: note: .*{note}"), launchers[1])
    wait_until(lambda: on.job.status().state.kind == pb.JobState.STANDSTILL, launchers[1])
    on.touch("end")
    assert [each.wait() for each in launchers] == [0, 0]


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("program", "code"), [("uploads_after_a_monitored_barrier", 0), ("loader", 1), ("waits_after_long_work", 1)]
)
def test_standstill_timeout_without_the_recorder_spares_an_upload_and_ends_a_hang_in_backward(on, program, code):
    launchers = start(on, program, ours="standstill_timeout=4", TIMEOUT_S="600", **WITHOUT_RECORDER)
    assert [each.wait() for each in launchers] == [code, code]


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("arguments", "blamed"), [("device item", ""), ("device loader", "a"), ("gloo item", "a")])
def test_hang_timeout_blames_no_node_whose_worker_may_wait_for_its_device(on, arguments, blamed):
    program = f"-m raftkv.preloaded {HERE / 'hanging_steps.py'} {arguments}"
    launcher = on.start("a", "--nproc-per-node=2", program=program, ours="hang_timeout=4")
    wait_until(lambda: on.job.status().HasField("hang"), launcher)
    (ended,) = on.job.history().rounds
    assert (ended.end.machine, "at most a suspect" in ended.reason) == (blamed, not blamed)


@pytest.mark.exhaustive
def test_out_of_memory_on_all_ranks_is_one_error_and_counts_for_no_node(on):
    launchers = start(on, "runs_out_of_memory", "--nnodes=2 --max-restarts=1", TIMEOUT_S="600")
    assert [each.wait() for each in launchers] == [0, 0]
    end = on.job.history().rounds[0].end
    assert (end.kind, end.counted_node) == (pb.End.SAME_ERROR, "")


def test_single_worker_that_trains_is_no_stall(on):
    launcher = on.start(program=f"-m raftkv.preloaded {HERE / 'hanging.py'} trains", ours="standstill_after=1")
    assert launcher.wait() == 0
    assert not launcher.said("note: the collectives stand still")


@pytest.mark.exhaustive
def test_data_preparation_that_standstill_timeout_ends_counts_for_no_node(on):
    launchers = start(on, "prepares_data", "--nnodes=2 --max-restarts=1", "standstill_timeout=4", TIMEOUT_S="600")
    assert [each.wait() for each in launchers] == [0, 0]
    end = on.job.history().rounds[0].end
    assert (end.counted_node, end.wait_facts.ranks) == ("", [0])


@pytest.mark.exhaustive
def test_agent_names_the_node_that_keeps_standstill_timeout_from_working(on):
    program = f"-m raftkv.preloaded {HERE / 'hanging.py'} chained"
    first, _ = (
        on.start(node, "--nnodes=2 --nproc-per-node=2", program=program, ours=f"standstill_after=1,{ours}", TIMEOUT_S="600")
        for node, ours in (("a", "standstill_timeout=2"), ("b", "node=old"))
    )
    wait_until(lambda: first.said("standstill_timeout has no effect until node old reports it"), first)


@pytest.mark.parametrize(("stacks", "is_moving"), [("1111111", False), ("1233333", False), ("1111211", True)])
def test_rank_is_at_work_if_its_stack_has_changed_late_in_the_stall(stacks, is_moving):
    track = Track()
    for second, stack in enumerate(stacks, start=1):
        track = track.after(str({"stack": int(stack)}), second)
    assert track.is_moving == is_moving


def test_another_rank_or_activity_at_the_same_line_gets_its_own_note(capfd):
    reader = CollectiveReader(WorkerDiagnosis("h"), dict, Options({}))
    for rank, activity in ((0, "SAVING"), (0, "SAVING"), (0, "FILE"), (2, "FILE")):
        facts = pb.Wait(ranks=[rank], place="train.py:40 in main", activity=activity)
        reader._log(pb.Standing(rules=9, standstill=f"{rank} {activity}", standstill_facts=facts))
    assert re.findall("note: (.*)", capfd.readouterr().err) == ["0 SAVING", "0 FILE", "2 FILE"]


@pytest.mark.parametrize(("groups", "reports"), [([], 1), ([{"name": "0", "sequence": 3}], 0)])
async def test_slow_start_that_has_ended_since_the_last_poll_is_not_reported(monkeypatch, groups, reports):
    reader, channel, still = CollectiveReader(WorkerDiagnosis("h"), dict, Options({})), AsyncMock(), Stillness(1)
    for _ in range(60):
        still.add({0: Track()})
    monkeypatch.setattr(reader, "_read", lambda *_, **__: pb.Readings(workers=[{"groups": groups}]))
    await reader._report_change(SimpleNamespace(_channel=channel), still, pb.Standing(rules=9))
    assert channel.report.await_count == reports


def test_profile_names_the_slow_rank_and_its_place(on):
    first, _ = start(on, "has_a_slow_rank", TIMEOUT_S="600")
    wait_until((on.folder / "training").exists, first)
    line = r"rank 2 on \S+ spends \d+ % more of its time at hanging.py:\d+ in save than the others, which wait for it\nRanks"
    assert re.match(line, cli(on, "job", "profile", on.id, "--duration=3s").stdout)


def test_long_evaluation_gets_one_neutral_note_that_ends_with_it(on):
    launchers = start(on, "evaluates", ours="max_node_failures=1", TIMEOUT_S="600")
    note = r"3 ranks wait in a collective for rank 0 on 127.0.0.1, which is at hanging.py:\d+ in (save|evaluates)"
    wait_until(lambda: all(each.said(f"raftkv: note: {note}") for each in launchers), launchers[0])
    assert re.search(f"Diagnosis: +{note}", cli(on, "job", "show", on.id).stdout)
    assert re.search(f"Note: {note}", cli(on, "job", "stacks", on.id, "--wait=60s").stderr)
    findings = [each for each in json.loads(cli(on, "doctor", "-w", "json").stdout) if each["subject"] == f"job {on.id}"]
    assert [(each["severity"], each["check"]) for each in findings] == [("note", "job-standstill")]
    on.touch("evaluated")
    wait_until(lambda: not on.job.status().standstill, launchers[0])
    on.touch("end")
    assert [each.wait() for each in launchers] == [0, 0]
    assert [len(each.said("raftkv: .* in (save|evaluates)")) for each in launchers] == [1, 1]


@pytest.mark.exhaustive
def test_healthy_pipeline_names_no_rank(on):
    for launcher in start(on, "hanging_pipeline.py healthy"):
        assert launcher.wait() == 0
        assert not launcher.said("raftkv: (?!note: )|collective for")


@pytest.mark.exhaustive
def test_local_diagnosis_keeps_the_place_on_its_node(on):
    _, second = launchers = start(on, "misses_a_new_group", ours="diagnosis=local")
    for launcher in launchers:
        assert re.search(rf"{WAITED} rank 2 on {B}, which is elsewhere in the program$", last_lines(launcher))
    assert second.said(r"on this node: rank 2 at hanging.py:\d+ in load")
    with BlockingClient(on.endpoint) as client:
        assert "hanging.py:" not in str(client.range(f"/raftkv/rendezvous/{on.id}/", prefix=True))


@pytest.mark.exhaustive
def test_local_diagnosis_prints_the_error_of_an_awaited_rank_on_its_node(on):
    first, second = start(on, "is_slow_after_an_error", ours="diagnosis=local")
    assert "ValueError" not in last_lines(first)
    assert "while handling: ValueError: no data" in last_lines(second)


@pytest.mark.exhaustive
def test_diagnosis_that_is_off_reads_nothing(on):
    assert [each.wait() for each in start(on, "saves", ours="diagnosis=off")] == [1, 1]
    assert "waited" not in on.job.status().reason


@pytest.mark.parametrize(
    ("ending", "kinds"),
    [
        ("sys.exit(1)", ["SystemExit", "ZeroDivisionError"]),
        ("exit('failed')", ["SystemExit", "ZeroDivisionError"]),
        ("sys.exit()", []),
    ],
)
def test_exception_that_is_handled_at_a_failing_exit_is_reported(ending, kinds):
    command = [sys.executable, "-c", f"import sys\ntry: 1 / 0\nexcept Exception: {ending}"]
    with closing(Observers()) as observers:
        observed = subprocess.run(command, env=observers.expect(0, sys.executable, {}), capture_output=True, check=False)
        assert [each.kind for each in observers.observe((), 0)[0].chain] == kinds
    alone = subprocess.run(command, env={}, capture_output=True, check=False)
    assert (observed.returncode, observed.stderr) == (alone.returncode, alone.stderr)


@pytest.mark.parametrize(
    "program",
    [
        "class App: leave = sys.exit\nApp().leave(0)",
        "import signal; signal.signal(15, sys.exit); signal.raise_signal(15)",
        "import traceback\ntry: sys.exit(3)\nexcept BaseException: traceback.print_exc()",
        "try: exit(3)\nfinally: 1 / 0",
        "import atexit; atexit.register(sys.exit, 2); sys.exit(code=1)",
        "import pickle; print(pickle.loads(pickle.dumps(sys.exit)) is sys.exit, sys.exit, sys.exit.__name__, sys.exit.__doc__)",
    ],
)
def test_program_does_not_notice_that_its_exits_are_watched(program):
    command = [sys.executable, "-c", f"import sys\n{program}"]
    with closing(Observers()) as observers:
        environments = (observers.expect(0, sys.executable, {}), {})
        observed, alone = (subprocess.run(command, env=each, capture_output=True, check=False) for each in environments)
    assert (observed.returncode, observed.stdout, observed.stderr) == (alone.returncode, alone.stdout, alone.stderr)


def test_kill_outranks_a_later_exit_with_a_caught_error(monkeypatch):
    workers = WorkerDiagnosis("h")
    workers.begin_round([0, 1])
    chain = [Raised("SystemExit", "1", ""), Raised("EOFError", "", "")]
    seen = Observation(unix_time(), exiting=True, stack="", uncaught=False, chain=chain)
    monkeypatch.setattr(workers, "observe", lambda *_: {0: seen})
    assert workers.first_failure({1: SimpleNamespace(exitcode=-9, error_file="<N/A>")}, [0]).text == "rank 1 on h, SIGKILL"


@pytest.mark.parametrize("batch", range(campaign(1, 50)))
def test_short_programs_exit_as_usual_while_they_are_polled_all_the_time(tmp_path, batch):
    (tmp_path / "short.py").write_text(
        "import os, sys, torch, torch.distributed as dist\n"
        "os.environ['TORCH_FR_BUFFER_SIZE'] = '3'\n"
        "dist.init_process_group('gloo', f'file://{os.getcwd()}/{sys.argv[1]}', rank=0, world_size=1)\n"
        "dist.barrier(); os.mkdir(f'recorded-{sys.argv[1]}')\n"
        "for _ in range(20): dist.barrier()\n"
        "if dump := getattr(torch._C._distributed_c10d, '_dump_fr_trace_json', None): assert dump().count(b'retired') == 3\n"
        "int(sys.argv[1]) % 2 and dist.destroy_process_group()\n"
        "sys.exit(int(sys.argv[1]))"
    )
    with closing(Observers()) as observers:
        for number in range(4 * batch, 4 * batch + 4):
            variables = os.environ | AT_IMPORT | observers.expect(0, sys.executable, dict(os.environ))
            command = [sys.executable, "-m", "raftkv.preloaded", "short.py", str(number)]
            with subprocess.Popen(command, env=variables, cwd=tmp_path, stderr=subprocess.PIPE) as worker:
                while worker.poll() is None:
                    observers.poll()
                    with suppress(subprocess.TimeoutExpired):
                        worker.wait(0.001)
                    # torch's dump can crash during a group's first record (getPgStatus has no lock).
                    observers.observe([0], 0.01, RECORDER if (tmp_path / f"recorded-{number}").exists() else STACK)
                assert (worker.returncode, worker.stderr.read()) == (number, b"")
            assert observers.tracks()
