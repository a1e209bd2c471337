"""A training that is launched again with other settings."""

import json
import shutil
import sys
from functools import partial
from unittest.mock import patch

import pytest
import torch
import transformers

from raftkv.client.jobs.attempts import AgentStart
from raftkv.torch import checkpoint
from tests.frameworks import programs
from tests.frameworks.worlds import REQUEUED, Job
from tests.torch.agents import Agent, agents

pytestmark = pytest.mark.filterwarnings("ignore")

WARNING = "WARNING: nothing was trained"
ERROR = "ConfigError: nothing was trained"


def loop(lr=0.1, flags=None, total=2, folders=("saved",), crash=None):
    sys.argv = ["train.py", flags or f"--lr={lr}"]
    torch.distributed.init_process_group("gloo")
    for folder in folders:
        torch.manual_seed(0)
        model = torch.nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr)
        warm_up = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: step / 10)
        for step in checkpoint.steps(checkpoint.state_of(model, optimizer, warm_up=warm_up), folder, total=total, every=2):
            assert step != crash
            programs.note("step", step)
            optimizer.step()
            warm_up.step()
        programs.note("exported", folder)


def framework(name, lr=0.1, **options):
    sys.argv = ["train.py", f"--lr={lr}"]
    arguments = transformers.TrainingArguments
    script = programs.Script(samples=16, save_every=2, **options)
    script.optimizer = lambda parameters, _: torch.optim.SGD(parameters, lr)
    with patch.object(
        programs.transformers, "TrainingArguments", lambda *args, **given: arguments(*args, **given | {"learning_rate": lr})
    ):
        script.run(name)


@pytest.fixture
def finished(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, loop)
    job.run()
    job.forget()
    return job


def test_another_learning_rate_fails_with_the_remedy_also_after_a_restart(finished):
    for _ in range(2):
        world = finished.run(lr=0.2, fails=True)
        assert ERROR in world.output
        assert "lr 0.2 instead of 0.1. To train anew, use another --rdzv-id" in world.output
        assert not world.of("exported")
    assert "nothing was trained" not in finished.run(lr=0.2, variables={"RAFTKV_RESUME_FROM": finished.name}).output


@pytest.mark.parametrize(
    ("name", "options"),
    [("transformers", {}), ("lightning", {}), pytest.param("lightning", {"max_steps": 2}, marks=pytest.mark.exhaustive)],
)
def test_the_trainers_fail_too(endpoints, tmp_path, name, options):
    job = Job(endpoints, tmp_path, framework, name=name, **options)
    job.run()
    job.reopen()
    assert ERROR in job.run(lr=0.2, fails=True).output
    assert "nothing was trained" not in job.run().output


def test_a_lesser_difference_only_warns(finished):
    assert WARNING in finished.run(flags="--evaluate").output
    assert WARNING in finished.run(flags="--lr=0.1", lr=0.2).output
    assert WARNING in finished.run(2, lr=0.2).output


def test_the_same_launch_and_one_with_further_steps_go_on(finished):
    assert "nothing was trained" not in finished.run().output
    assert finished.run(lr=0.2, total=3).of("step") == [2]


def test_a_restart_and_another_job_are_no_relaunch(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, loop)
    job.run()
    assert "nothing was trained" not in job.run(lr=0.2).output
    assert (
        "nothing was trained"
        not in Job(endpoints, tmp_path, loop).run(lr=0.2, variables={"RAFTKV_RESUME_FROM": job.name}).output
    )


def test_a_training_that_a_later_one_has_followed_only_warns(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, loop)
    job.run(folders=("first", "second"))
    job.forget()
    world = job.run(lr=0.2, folders=("first", "third"))
    assert WARNING in world.output
    assert world.of("exported") == ["first", "third"]


def test_an_older_manifest_is_loaded_as_before(finished, tmp_path):
    (path,) = tmp_path.glob("saved/*/raftkv.json")
    content = json.loads(path.read_text())
    del content["launch"], content["followed"]
    path.write_text(json.dumps(content))
    assert "nothing was trained" not in finished.run(lr=0.2).output


def agent(round_number=2, step=2, attempt=0, is_rerun=0, first_world=2):
    """By default it has started after the first world."""
    return AgentStart(round_number, step, attempt, is_rerun, first_world).environment()


def test_a_rerun_that_finds_its_training_finished_warns_and_a_restart_does_not(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, loop)
    job.run()
    assert "no step runs" not in job.run(variables=agent(1, 0, is_rerun=1, first_world=1)).output
    assert "WARNING: no step runs" in job.run(variables=agent(is_rerun=1)).output


@pytest.fixture
def diverged(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, loop, total=4)
    job.run(crash=3)
    job.options |= {"lr": 0.2, "folders": ("other",)}
    return job


def test_another_experiment_fails_until_the_resume_is_confirmed(diverged):
    rerun = {"flags": "--lr=0.1", "variables": agent(is_rerun=1)}
    before_old_leases_end = {"variables": agent(1)}
    for launch in (rerun, before_old_leases_end):
        world = diverged.run(fails=True, **launch)
        assert "ConfigError: this launch has" in world.output
        assert not world.of("step")
    assert diverged.run(variables=agent() | {"RAFTKV_RESUME_FROM": diverged.name}).of("step") == [2, 3]


@pytest.mark.parametrize(
    ("launch", "named"),
    [
        pytest.param({"flags": "--lr=0.1"}, "lr 0.2 instead of 0.1", id="same command"),
        pytest.param({"lr": 0.1, "flags": "--out=other"}, "other instead of", id="same rate"),
        pytest.param({"folders": ("saved",)}, "another command, lr 0.2", id="same folder"),
        pytest.param({"workers": 2}, "lr 0.2", id="other size"),
        pytest.param({"variables": agent(is_rerun=1) | REQUEUED}, "lr 0.2", id="requeue"),
        pytest.param({"variables": agent(attempt=1)}, "lr 0.2", id="retry"),
        pytest.param({"variables": agent(1, 0, first_world=1)}, "", id="restart"),
        pytest.param({"variables": agent(1, 0)}, "", id="spare"),
    ],
)
def test_other_launches_resume_and_name_what_differs(diverged, launch, named):
    world = diverged.run(**{"variables": agent()} | launch)
    assert world.of("step") == [2, 3]
    assert ("WARNING: this launch has" in world.output) == bool(named)
    assert named in world.output


def test_a_restart_passes_after_all_agents_of_the_save_were_replaced_in_turn(diverged):
    diverged.run(crash=2, variables=agent(1, 0, first_world=1))
    assert diverged.run(variables=agent()).of("step") == [2, 3]


@pytest.mark.parametrize("name", ["transformers", "lightning"])
def test_the_trainers_detect_another_experiment_too(endpoints, tmp_path, name):
    job = Job(endpoints, tmp_path, framework, name=name)
    job.run(crash=3)
    assert "ConfigError: this launch has" in job.run(lr=0.2, folders=("other",), variables=agent(), fails=True).output


def naming(path, **options):
    attach = programs.raftkv.torch.lightning.attach

    def attach_and_name(trainer, **given):
        trainer.fit = partial(attach(trainer, **given).fit, ckpt_path=path)

    programs.raftkv.torch.lightning.attach = attach_and_name
    framework(**options)


def test_a_program_that_names_a_checkpoint_in_the_old_folder_confirms_the_resume(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, framework, name="lightning")
    job.run(crash=3)
    (saved,) = tmp_path.glob("saved/**/*.ckpt")
    job.program = naming
    changed = {"lr": 0.2, "folders": ("other",), "variables": agent()}
    assert "ConfigError: this launch has" in job.run(path=shutil.copy(saved, tmp_path), fails=True, **changed).output
    assert "WARNING: this launch has" in job.run(path=saved, **changed).output


def with_decay_by_callback(**options):
    def set_decay(_self, *_args, optimizer, **_):
        optimizer.param_groups[0]["weight_decay"] = 0.1

    programs.Hooks.on_train_begin = set_decay
    framework("transformers", **options)


def test_a_hyperparameter_that_a_callback_sets_at_each_start_is_no_change(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, with_decay_by_callback)
    job.run(crash=3)
    output = job.run(folders=("other",), variables=agent(is_rerun=1)).output
    assert "resuming after step 2 " in output
    assert "weight_decay" not in output


def test_another_experiment_only_warns_after_a_checkpoint_of_release_0_8(diverged, tmp_path):
    (path,) = tmp_path.glob("saved/*/raftkv.json")
    content = json.loads(path.read_text())
    del content["launch"]["attempt"]
    path.write_text(json.dumps(content))
    assert "WARNING: this launch has" in diverged.run(variables=agent()).output


CONFIGURED = """
import pathlib, torch
from raftkv.torch import checkpoint
lr = pathlib.Path("config").read_text()
model = torch.nn.Linear(1, 1)
for step in checkpoint.steps(checkpoint.state_of(model, torch.optim.SGD(model.parameters(), float(lr))), lr, total=2, every=1):
    assert lr == "0.1" or step == 0, "diverged"
"""


@pytest.mark.timeout(300)
def test_torchrun_with_rerun_does_not_continue_the_old_configuration(endpoints, tmp_path):
    (tmp_path / "train.py").write_text(CONFIGURED)
    arguments = [
        "--rdzv-backend=raftkv",
        f"--rdzv-endpoint={endpoints}",
        f"--rdzv-id={tmp_path.name}",
        "--rdzv-conf=rerun=true",
    ]
    for lr, error in [("9", "AssertionError: diverged"), ("0.1", "lr 0.1 instead of 9")]:
        (tmp_path / "config").write_text(lr)
        launch = Agent(lr, [*arguments, "train.py"], folder=tmp_path, environment={})
        with agents(launch):
            assert launch.process.wait(140) == 1
            assert error in launch.log.read_text()
