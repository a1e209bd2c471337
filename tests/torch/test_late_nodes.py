"""At a job that has succeeded, an agent that has run nothing exits with 0 only with a reason to believe that it belongs to the run."""

import os
import shlex
import subprocess
import sys

import pytest

from tests.harness.raftkv import RaftkvCluster
from tests.torch.agents import wait_until
from tests.torch.launches import STANDING, Launches

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

FLUX = {"FLUX_JOB_ID": "f2Ab"}
ELASTIC = {"options": "--nnodes=1:2", "conf": "last_call_timeout=0"}


@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("first", "second", "on_same_node", "on_other_node"),
    [
        (ELASTIC, None, 1, 0),
        ({}, None, 1, 1),
        ({"ours": "scheduler_job=7"}, None, 0, 0),
        ({"SLURM_JOB_ID": "7"}, None, 1, 0),
        (FLUX, None, 1, 0),
        ({}, FLUX, 1, 1),
        (FLUX, {}, 1, 1),
        ({"DSTACK_RUN_ID": "5f1c"}, None, 1, 1),
        (ELASTIC | {"DSTACK_RUN_ID": "5f1c"}, None, 1, 0),
        (ELASTIC | {"AWS_BATCH_JOB_ID": "5f1c:0"}, ELASTIC | {"AWS_BATCH_JOB_ID": "5f1c:1"}, 1, 0),
        (ELASTIC | {"ours": "node=x"}, None, 1, 1),
        (ELASTIC | {"ours": "node=x"}, ELASTIC | {"ours": "node=y"}, 0, 0),
    ],
)
def test_exit_code_after_a_success_on_node_a(on, first, second, on_same_node, on_other_node):
    on.run("a", **first)
    on.run("ab", **(first if second is None else second))
    assert on.outcome() == f"0/1 exit 0; exit {on_same_node}; exit {on_other_node}"
    assert on.job.status().reason == "all nodes succeeded"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("replacement", "code"), [("b", 0), ("a", 1)])
def test_run_has_a_place_for_a_node_that_it_has_lost(on, replacement, code):
    on.start("a", work="await never").until_ran().kill()
    on.run(replacement)
    assert on.start("c").wait() == code


def test_world_before_a_reopening_leaves_no_place(on):
    on.run("a")
    on.job.reopen(succeeded=True)
    on.run("b")
    assert on.start("c").wait() == 1


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("ours", "code"), [("rerun=true,scheduler_job=7", 0), ("rerun=true", 0), ("rerun=true", 1)])
def test_rerun_runs_a_job_that_has_ended_on_new_nodes(on, ours, code):
    on.run("ab", "--nnodes=2", f"await 0a.ran; await 1b.ran; exit {code}", ours=ours)
    on.run("cd", "--nnodes=2", ours=ours)
    assert on.outcome() == f"0/2 exit {code}; 1/2 exit {code}; 0/2 exit 0; 1/2 exit 0"


@pytest.mark.exhaustive
@pytest.mark.parametrize("ours", ["", "rerun=true"])
def test_spare_that_is_still_importing_at_the_end_exits_with_0(on, ours):
    (on.folder / "slow.py").write_text(
        "import os, time, torch\nos.mkdir('importing')\nwhile not os.path.exists('ended'): time.sleep(0.02)\n"
        "from torch.distributed.run import main\nmain()"
    )
    spare = on.start("b", python=["slow.py"], ours=ours)
    wait_until((on.folder / "importing").exists, spare)
    on.run("a")
    on.touch("ended")
    assert on.outcome() == "exit 0; 0/1 exit 0"
    assert spare.said("has run nothing.* rerun=true")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "twice", ["{0} -m torch.distributed.run {1}; exec {0} -m torch.distributed.run {1}", "{0} twice.py {1}"]
)
def test_second_launch_of_one_process_was_not_started_before_the_end(on, twice):
    (on.folder / "twice.py").write_text("from torch.distributed.run import main\nmain()\nmain()")
    arguments = shlex.join([*(f"--{name}={value}" for name, value in on.flags("a").items()), "--no-python", "echo", "ran"])
    command = ["sh", "-c", twice.format(sys.executable, arguments)]
    done = subprocess.run(command, cwd=on.folder, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, "has run nothing" in done.stderr) == (1, "ran\n", True)


@pytest.mark.exhaustive
def test_later_element_of_an_array_is_late_on_a_freed_machine_but_a_second_launch_in_an_element_is_not(on):
    flags = [f"--{name}={value}" for name, value in on.flags("a", "last_call_timeout=0").items()]
    launch = shlex.join([sys.executable, "-m", "torch.distributed.run", *flags, "--nnodes=1:2", "--no-python", "echo", "ran"])

    def element(number, launches):
        variables = os.environ | {"SLURM_ARRAY_JOB_ID": on.id, "SLURM_JOB_ID": number}
        return subprocess.check_output(["sh", "-c", f"{launch}; echo $?;" * launches], env=variables, text=True).split()

    assert element("1", launches=2) == ["ran", "0", "1"]
    assert element("2", launches=1) == ["0"]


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
