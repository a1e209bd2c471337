"""Agents that find a job occupied or succeeded: one of another run stays out, and one without a rank needs scheduler_job for code 0."""

import os
import shlex
import signal
import subprocess
import sys

import pytest

from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import wait_until
from tests.torch.launches import EMBEDDED, STANDING, Launches

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

ELASTIC = {"options": "--nnodes=1:2", "conf": "last_call_timeout=0"}
NAMED = {"ours": "scheduler_job=7"}


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("first", "second", "code"),
    [
        (ELASTIC, {}, 1),
        ({}, {}, 1),
        ({"SLURM_JOB_ID": "7"}, {}, 1),
        ({"FLUX_JOB_ID": "f2Ab"}, {}, 1),
        (NAMED, {}, 0),
        (NAMED, {"options": "--nproc-per-node=1", "SLURM_JOB_ID": "8"}, 0),
    ],
)
def test_exit_code_of_another_machine_after_a_success(on, first, second, code):
    on.run("a", **first)
    on.run("b", **first | second)
    assert on.outcome() == f"0/1 exit 0; exit {code}"
    assert bool(on.launchers[1].said("the same --rdzv-conf scheduler_job=NAME")) == bool(code)
    assert on.job.status().reason == "all nodes succeeded"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("backend", [STANDING, EMBEDDED])
@pytest.mark.parametrize(("ours", "code"), [("", 1), ("scheduler_job=7", 0)])
def test_unused_spare_exits_with_0_only_with_scheduler_job(backend, ours, code, endpoints, tmp_path):
    with Launches(backend, tmp_path, endpoints) as on:
        on.start("a", work="await queued", ours=ours, SEED="1").until_ran()
        wait_until(lambda: on.job.status().spares, on.start("b", ours=ours, SEED="2"))
        on.touch("queued")
        assert on.outcome() == f"0/1 exit 0; exit {code}"


def test_nodes_of_a_named_run_may_differ_but_an_argument_that_none_had_gets_no_success(on):
    def start(node, shard):
        return on.start(node, "--nnodes=2", program=f"--no-python ./train --shard {shard}", **NAMED)

    for launcher in [start("a", 0), start("b", 1)]:
        launcher.wait()
    start("c", 1)
    unknown = start("d", 2)
    assert on.outcome() == "0/2 exit 0; 1/2 exit 0; exit 0; exit 1"
    assert unknown.said("no record that it has run this agent's command")


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("other", "difference"),
    [
        ({"SLURM_JOB_ID": "8"}, "the scheduler's id"),
        ({"program": "--no-python ./evaluate"}, "the script's path"),
        ({"program": "--no-python ./train --lr 2"}, "the arguments"),
        (NAMED, "scheduler_job"),
    ],
)
def test_agent_of_another_run_names_the_difference_and_trains_afterwards(on, other, difference):
    on.start("a", work="await queued", **ELASTIC).until_ran()
    second = on.start("b", **ELASTIC | other)
    wait_until(lambda: second.said(f"differs from this one in {difference}\\. .*its own --rdzv-id.*scheduler_job"), second)
    on.touch("queued")
    assert on.outcome() == "0/1 exit 0; 0/1 exit 0"


def test_agent_of_another_run_fails_after_join_timeout_without_a_trace_in_the_job(on):
    on.start("a", work="await queued", **ELASTIC).until_ran()
    second = on.start("b", ours="join_timeout=2,outcome_file=outcome", SLURM_JOB_ID="8", **ELASTIC)
    assert (second.wait(), on.job.status().round) == (1, 1)
    assert second.said("RendezvousTimeoutError: .* waiting for another run")
    assert not (on.folder / "outcome").exists()


def test_two_runs_that_start_at_once_each_get_their_own_world(on):
    for node, program in zip("abcd", ["train", "evaluate"] * 2, strict=True):
        on.start(
            node,
            "--nnodes=2",
            f"note $(basename $0); await {'cdab'['abcd'.index(node)]}.up & touch {node}.up; wait",
            program=f"--no-python ./{program}",
        )
    assert on.outcome() == "0/2 train exit 0; 0/2 evaluate exit 0; 1/2 train exit 0; 1/2 evaluate exit 0"


@pytest.mark.parametrize(("restarts", "outcome"), [(0, "0/2 exit 75; 1/2 exit 75"), (1, "0/2 0/2 exit 0; 1/2 1/2 exit 0")])
def test_workers_start_again_after_a_suspension_only_with_restarts(on, restarts, outcome):
    options = {
        "options": f"--nnodes=2 --max-restarts={restarts}",
        "work": "if once; then await never; fi",
        "ours": "ttl=3,write_timeout=0",
    }
    _, suspended = (on.start(node, **options) for node in "ab")
    wait_until(lambda: len(list(on.folder.glob("*.once"))) == 2, suspended)
    os.kill(suspended.pid, signal.SIGSTOP)
    wait_until(lambda: not on.job.status().token, suspended)
    os.kill(suspended.pid, signal.SIGCONT)
    assert on.outcome() == outcome
    if not restarts:
        assert all(each.said("--max-restarts: set it, or run the same command") for each in on.launchers)
        on.run("ab", "--nnodes=2", ours="ttl=3")
        assert on.outcome().endswith("0/2 exit 0; 1/2 exit 0")


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("ours", "code"), [("rerun=true,scheduler_job=7", 0), ("rerun=true", 0), ("rerun=true", 1)])
def test_rerun_runs_a_job_that_has_ended_on_new_nodes(on, ours, code):
    on.run("ab", "--nnodes=2", f"await 0a.ran; await 1b.ran; exit {code}", ours=ours)
    on.run("cd", "--nnodes=2", ours=ours)
    assert on.outcome() == f"0/2 exit {code}; 1/2 exit {code}; 0/2 exit 0; 1/2 exit 0"


@pytest.mark.exhaustive
@pytest.mark.parametrize(("ours", "code"), [("rerun=true", 1), ("rerun=true,scheduler_job=7", 0)])
def test_spare_that_is_still_importing_at_the_end_does_not_train_again(on, ours, code):
    (on.folder / "slow.py").write_text(
        "import os, time, torch\nos.mkdir('importing')\nwhile not os.path.exists('ended'): time.sleep(0.02)\n"
        "from torch.distributed.run import main\nmain()"
    )
    spare = on.start("b", python=["slow.py"], ours=ours)
    wait_until((on.folder / "importing").exists, spare)
    on.run("a", ours=ours)
    on.touch("ended")
    assert on.outcome() == f"exit {code}; 0/1 exit 0"
    assert spare.said("has run nothing.* rerun=true")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "twice", ["{0} -m torch.distributed.run {1}; exec {0} -m torch.distributed.run {1}", "{0} twice.py {1}"]
)
def test_second_launch_of_one_process_was_not_started_before_the_end(on, twice):
    (on.folder / "twice.py").write_text("from torch.distributed.run import main\nmain()\nmain()")
    arguments = shlex.join(
        [*(f"--{name}={value}" for name, value in on.flags("a", ours="rerun=true").items()), "--no-python", "echo", "ran"]
    )
    command = ["sh", "-c", twice.format(sys.executable, arguments)]
    done = subprocess.run(command, cwd=on.folder, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "ran\nran\n")


@pytest.mark.exhaustive
def test_user_that_may_not_write_the_job_gets_one_line(tmp_path):
    with RaftkvCluster(tmp_path / "cluster", size=1) as cluster, Launches(STANDING, tmp_path, cluster.endpoints[0]) as on:
        for command in (
            "user add root:secret",
            "role add root",
            "user grant-role root root",
            "user add team:secret",
            "auth enable",
        ):
            subprocess.run([sys.executable, "-m", "raftkv_cli", "--endpoints", on.endpoint, *command.split()], check=True)
        launcher = on.start(ours="user=team:secret")
        assert launcher.wait() == 1
        assert launcher.said(r"\Araftkv: permission denied: .*grant-permission.*\n\Z")
