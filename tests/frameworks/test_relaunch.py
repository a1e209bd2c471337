"""A finished training that is launched again with other settings."""

import json
import sys
from unittest.mock import patch

import pytest
import torch
import transformers

from raftkv.torch import checkpoint
from tests.frameworks import programs
from tests.frameworks.worlds import Job

pytestmark = pytest.mark.filterwarnings("ignore")

WARNING = "WARNING: nothing was trained"
ERROR = "ConfigError: nothing was trained"


def loop(lr=0.1, flags=None, total=2, folders=("saved",)):
    sys.argv = ["train.py", flags or f"--lr={lr}"]
    torch.distributed.init_process_group("gloo")
    for folder in folders:
        torch.manual_seed(0)
        model = torch.nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr)
        warm_up = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: step / 10)
        for step in checkpoint.steps(checkpoint.state_of(model, optimizer, warm_up=warm_up), folder, total=total, every=9):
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
