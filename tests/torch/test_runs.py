"""A table of launches that are made twice under one id: a launch that exits with 0 has run its program, or the table has the reason.

tests/frameworks/test_slurm.py has the same on a real Slurm.
"""

import os
import sys
from typing import NamedTuple

import pytest

from raftkv.torch._launch import identity
from tests.campaigns import campaign
from tests.project.docs.pages import page_named
from tests.torch.agents import wait_until

pytestmark = pytest.mark.usefixtures("preloaded_launchers")

TRAINS = "trains"
REJECTED = "exits with 1, because the job has succeeded with another text"
NO_REASON = "exits with 1, because nothing shows that it belongs to the finished run"
OLD_SUCCESS = "exits with 0, because it has the scheduler_job of the run"
OLD_FAILURE = "exits with the old error"


class Launch(NamedTuple):
    """`{}` stands for the number of the submission."""

    variables: dict[str, str]
    conf: str = ""


BY_HAND = {
    "by hand": Launch({}),
    "by hand, with each node's own master": Launch({"PET_MASTER_ADDR": "127.0.0.{}"}),
    "another node of AWS Batch": Launch({"AWS_BATCH_JOB_ID": "5f1c#{}"}),
    "another night of dstack": Launch({"DSTACK_RUN_ID": "5f1c"}),
    "an edited variable": Launch({"LEARNING_RATE": "{}"}),
    "a restarted pod": Launch({"PET_MASTER_ADDR": "a-node-0-0.a"}),
}
SUBMITTED_AGAIN = {
    "Kubeflow Trainer": Launch({"PET_MASTER_ADDR": "job{0}-node-0-0.job{0}"}),
    "PyTorchJob with a master": Launch({"PET_MASTER_ADDR": "job{}-master-0"}),
    "PyTorchJob with an elastic policy": Launch({"PET_RDZV_ENDPOINT": "job{}-worker-0:23456"}),
    "SkyPilot": Launch({"SKYPILOT_TASK_ID": "sky-2026-03-02-14-05-1{}-563597_gpus_1"}),
    "dstack": Launch({"DSTACK_RUN_ID": "5f1c{}"}),
    "AWS Batch": Launch({"AWS_BATCH_JOB_ID": "5f1c{}#0"}),
    "Flux": Launch({"FLUX_JOB_ID": "f2Ab{}"}),
    "Slurm": Launch({"SLURM_JOB_ID": "{}"}),
    "PBS": Launch({"PBS_JOBID": "{}.server"}),
    "LSF": Launch({"LSB_JOBID": "{}"}),
    "a requeue": Launch({"SLURM_JOB_ID": "7", "SLURM_RESTART_COUNT": "{}", "FLUX_JOB_ID": "{}"}),
    "SkyPilot on Slurm": Launch({"SLURM_JOB_ID": "7", "SKYPILOT_TASK_ID": "{}"}),
    "an element of an AWS Batch array": Launch({"AWS_BATCH_JOB_ID": "5f1c:{}"}),
    "a later step": Launch({"SLURM_JOB_ID": "7", "SLURM_STEP_ID": "{}"}),
    "a restart of a JobSet": Launch({}, "scheduler_job=5f1c,scheduler_attempt={}"),
}
NAMED = {"scheduler_job": Launch({"SKYPILOT_TASK_ID": "{}"}, "scheduler_job=run")}
LAUNCHES = BY_HAND | SUBMITTED_AGAIN | NAMED
# fmt: off
TABLE = [
    # launches        the first      the same text   an edited one
    (BY_HAND,         "succeeded",   NO_REASON,      REJECTED),
    (BY_HAND,         "failed",      OLD_FAILURE,    TRAINS),
    (SUBMITTED_AGAIN, "succeeded",   TRAINS,         TRAINS),
    (SUBMITTED_AGAIN, "failed",      TRAINS,         TRAINS),
    (NAMED,           "succeeded",   OLD_SUCCESS,    REJECTED),
    (NAMED,           "failed",      OLD_FAILURE,    TRAINS),
    (LAUNCHES,        "paused",      TRAINS,         TRAINS),
]
# fmt: on
ROWS = {
    (launch, first, text): result
    for launches, first, *results in TABLE
    for launch in launches
    for text, result in zip(("same", "edited"), results, strict=True)
}
SHORT = [
    ("by hand", "succeeded", "same"),
    ("by hand", "succeeded", "edited"),
    ("by hand", "failed", "edited"),
    ("Kubeflow Trainer", "succeeded", "same"),
    ("a later step", "succeeded", "edited"),
]
FIRST_WORK = {"succeeded": "", "failed": "exit 3", "paused": "await never"}


def edit(on):
    with (on.folder / "train").open("a") as script:
        script.write("note edited\n")


@pytest.mark.parametrize(("launch", "first", "text"), campaign(SHORT, list(ROWS)))
def test_second_launch(on, launch, first, text):
    def start(number, work=""):
        variables, conf = LAUNCHES[launch]
        variables = {name: value.format(number) for name, value in variables.items()}
        return on.start(work=work, ours=conf.format(number), **variables)

    earlier = start(1, FIRST_WORK[first]).until_ran()
    if first == "paused":
        earlier.process.terminate()
    assert earlier.wait() == {"succeeded": 0, "failed": 1, "paused": 75}[first]
    if text == "edited":
        edit(on)
    second = start(2)
    result, seen = ROWS[launch, first, text], (second.wait(), second.ran())
    if result == TRAINS:
        assert seen == (0, ["0/1", "edited"] if text == "edited" else ["0/1"])
    elif result == REJECTED:
        assert (seen, on.job.status().reason) == ((1, []), "all nodes succeeded")
        assert second.said(r"\Araftkv: .* another text of the script.*`raftkv job remove \S+`.*\n\Z")
    else:
        assert seen == (1 if result in {OLD_FAILURE, NO_REASON} else 0, [])
        assert second.said(r"(?s)has run nothing, because job \S+ ended at 2.* ago\).* another --rdzv-id")
        assert result != NO_REASON or second.said(r"\Araftkv: .*scheduler_job.*\n\Z")


def test_the_table_and_the_manual_have_every_scheduler():
    manual = page_named("runs").read_text()
    for scheduler in identity.SCHEDULERS:
        assert scheduler.variable in SUBMITTED_AGAIN[scheduler.name].variables
        assert f"\n| {scheduler.name} | `{scheduler.variable}` |" in manual


def test_text_counts_as_the_workers_start(on):
    original, named = (on.folder / "train").read_text(), {"options": "--nnodes=2", "ours": "scheduler_job=7"}
    first = on.start("a", work="await queued", **named)
    wait_until(lambda: on.job.status().ready, first)
    edit(on)
    on.start("b", **named).until_ran()
    first.until_ran()
    (on.folder / "original").write_text(original)
    (on.folder / "original").chmod(0o755)
    (on.folder / "original").replace(on.folder / "train")  # the shells go on reading the edited file
    spare = on.start("c", **named)
    wait_until(lambda: on.job.status().spares, spare)
    on.touch("queued")
    assert on.outcome() == "0/2 edited exit 0; 1/2 edited exit 0; exit 1"
    assert spare.said("has run nothing")
    for code, expected in ((1, "another text of the script"), (0, "has run nothing")):
        late = on.start("d", **named)
        assert (late.wait(), late.said(expected)) == (code, [expected])
        edit(on)


@pytest.mark.parametrize("program", campaign(["-m raftkv.preloaded -m tool"], ["-m tool", "tool/__main__.py"]))
def test_edited_python_program_does_not_get_the_success(on, program):
    (on.folder / "tool").mkdir()
    for text in ("", "print()"):
        (on.folder / "tool" / "__main__.py").write_text(text)
        on.run(program=program)
    assert on.outcome() == "exit 0; exit 1"


@pytest.mark.parametrize(
    ("kind", "target", "file"),
    [
        ("module", "single", "single.py"),
        ("module", "package", "package/__main__.py"),
        ("module", "package.plain.deep", "package/plain/deep.py"),
        ("module", "json.tool", f"{os.path.dirname(os.__file__)}/json/tool.py"),  # noqa: PTH120
        ("module", "package.missing", None),
        ("module", "", None),
        ("script", "missing.py", None),
        ("script", "pipe", None),
        ("executable", sys.executable, None),
        ("function", "single.py", None),
    ],
)
def test_the_text_is_found_without_running_it(kind, target, file, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("single.py", "package/__init__.py", "package/__main__.py", "package/plain/deep.py", "json/data"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"raise SystemExit({name!r})")
    os.mkfifo("pipe")
    digest = identity.Program(kind, target, []).script()
    assert (digest, bool(digest)) == (identity.Program("script", file or "", []).script(), bool(file))


@pytest.mark.parametrize(
    ("command", "is_read"),
    [
        ("python train.py --lr 1", True),
        ("/venv/bin/python3.12 -u -m train", True),
        ("bash train.py", True),
        ("sh -c train.py", False),
        ("python -u", False),
        ("cat train.py", False),
    ],
)
def test_with_no_python_the_text_is_that_of_the_interpreters_script(command, is_read, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train.py").write_text("print()")
    executable, *arguments = command.split()
    expected = identity.Program("script", "train.py", []).script() if is_read else ""
    assert identity.Program("executable", executable, arguments).script().rpartition(" ")[2] == expected


# --- errors that a restart cannot cure

FATAL = {"options": "--nnodes=2 --max-restarts=100", "ours": "fatal_exit_codes=2;78,requeue_exit_code=75,outcome_file=outcome"}


def test_fatal_exit_code_ends_every_agent_with_that_code(on):
    on.start("a", work="await never", **FATAL)
    on.start("b", work="await queued; exit 78", **FATAL).until_ran()
    wait_until(lambda: on.job.status().spares, on.start("c", **FATAL))
    on.touch("queued")
    on.outcome()
    on.run("d", **FATAL)
    assert on.outcome() == "0/2 exit 78; 1/2 exit 78; exit 78; exit 78"
    assert all(each.said("first cause: .* rank 1 .* exit code 78") for each in on.launchers)
    assert (on.folder / "outcome").read_text() == "failed 78\n"


@pytest.mark.parametrize(("ours", "code"), campaign([("fatal_exit_codes=78", 3)], [("fatal_exit_codes=78", 3), ("", 78)]))
def test_other_exit_codes_use_up_the_restarts(on, ours, code):
    on.run("a", "--max-restarts=1", f"exit {code}", ours=ours)
    assert on.outcome() == "0/1 0/1 exit 1"


def test_exit_code_after_the_signal_of_the_agent_is_not_fatal(on):
    work = 'if [ $RAFTKV_RESTARTS = 0 ]; then trap "exit 78" TERM; [ $RANK = 0 ] || { touch up; await never; }; await up; exit 3; fi'
    on.run("a", "--nproc-per-node=2 --max-restarts=1", work, ours="fatal_exit_codes=78")
    assert on.outcome() == "0/2 0/2 1/2 1/2 exit 0"


@pytest.mark.parametrize(("nodes", "workers"), campaign([("ab", 1)], [("ab", 1), ("a", 2)]))
def test_fatal_exit_counts_although_a_peer_has_failed_first_by_its_lost_connection(on, nodes, workers):
    (on.folder / "slow.py").write_text(
        "import sys, time, torch.distributed as d\nd.init_process_group('gloo')\nd.barrier()\n"
        "try: sys.exit(78) if d.get_rank() else d.barrier()\n"
        "except SystemExit: d.destroy_process_group(); time.sleep(3); raise"
    )
    options = f"--nnodes={len(nodes)} --nproc-per-node={workers} --max-restarts=1"
    on.run(nodes, options, program="-m raftkv.preloaded slow.py", ours="fatal_exit_codes=78")
    assert ({each.wait() for each in on.launchers}, on.job.world().round) == ({78}, 1)


@pytest.mark.parametrize(
    ("ours", "text"), [("fatal_exit_codes=75", "choose different codes"), ("requeue_exit_code=0", "from 1 to 255")]
)
def test_requeue_code_can_be_neither_fatal_nor_0(on, ours, text):
    on.run(ours=ours)
    assert on.launchers[0].said(text)
