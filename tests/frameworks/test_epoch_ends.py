"""A checkpoint between an epoch's last batch and its end is a last resort. An epoch has three steps."""

import os
import time
from functools import partial
from pathlib import Path

import lightning.pytorch as pl
import pytest
import torch
import transformers
from torch.utils.data import DataLoader

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.client import BlockingClient
from raftkv.torch._loop import stops
from raftkv_chaos.rigs.torchrun import PRELOADED, TORCHRUN, rendezvous_flags
from tests.frameworks import programs
from tests.frameworks.conftest import CALLER, ROOT
from tests.frameworks.faults import die
from tests.frameworks.observing import QUIET, calm_and_job, note_weights, rows
from tests.frameworks.worlds import LATEST, NO_TIME, PATIENCE_S, Job, Nodes, learning_rates
from tests.torch.agents import CLOCK, AgentsOfJob

pytestmark = pytest.mark.filterwarnings("ignore")
RATES = [0.1] * 3 + [0.05] * 3 + [0.025] * 3


class Module(pl.LightningModule):
    def __init__(self, habit, script):
        super().__init__()
        self.network = programs.Network(script)
        self.habit = habit
        self.script = script
        self.losses = []

    def training_step(self, batch):
        loss = self.network(**batch)["loss"]
        self.losses.append(loss.detach())
        return loss

    def validation_step(self, batch):
        if "loses a peer" in self.habit and self.global_rank == 1:
            die()
        self.network(**batch)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)

    def on_before_optimizer_step(self, optimizer):
        self.script.steps(self.global_step + 1, optimizer)

    def on_train_epoch_end(self):
        if "callback" not in self.habit:
            self.end_epoch()

    def end_epoch(self):
        if "cannot write" in self.habit:
            torch.save([], "missing/losses") if "torch" in self.habit else Path("missing/losses").touch()
        if "has a bug" in self.habit and self.current_epoch == 1:
            raise KeyError("a bug")
        if "needs no batch" not in self.habit and self.global_rank == self.trainer.world_size - 1:
            torch.stack(self.losses)
        self.losses.clear()
        self.trainer.optimizers[0].param_groups[0]["lr"] /= 2
        self.trainer.should_stop = "stops early" in self.habit

    def on_train_end(self):
        self.network.layers[0].bias.data /= 2


def fit(habit="", every=None, epochs=3, **faults):
    """Each rank has another number of batches in its validation."""
    script = programs.Script(**faults)
    if "slow" in habit:
        stops.CLOCK = type("Clock", (), {"now": lambda: 1000 * script.evaluated})
    callbacks = [pl.callbacks.ModelCheckpoint("saved", every_n_train_steps=every, save_weights_only="only weights" in habit)]
    if "callback" in habit:
        callbacks.append(pl.callbacks.LambdaCallback(on_train_epoch_end=lambda _, module: module.end_epoch()))
    place = {
        "accelerator": "cpu",
        "strategy": "ddp",
        "devices": int(os.environ["LOCAL_WORLD_SIZE"]),
        "use_distributed_sampler": False,
    }
    trainer = pl.Trainer(max_epochs=epochs, callbacks=callbacks, num_sanity_val_steps=0, **place, **QUIET)
    module = Module(habit, script)
    validation = None if "no validation" in habit else DataLoader(rows()[: 4 - 2 * int(os.environ["RANK"])])
    named = max(Path("saved").glob("*.ckpt"), default=None) if "names its latest" in habit else None
    raftkv.torch.lightning.attach(trainer).fit(module, DataLoader(rows(), 8), validation, ckpt_path=named)
    note_weights(module)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("habit", "every", "workers", "fault"),
    [
        ("", None, 1, {"notice": 3}),
        ("callback", 2, 2, {"notice_in_evaluation": 2}),
        ("no validation", 3, 1, {"notice": 3}),
        ("", None, 1, {"notice": 9}),
        ("stops early", None, 1, {"notice": 3}),
    ],
)
def test_a_planned_stop_ends_the_epoch_and_saves_again(endpoints, tmp_path, *, habit, every, workers, fault):
    calm, job = calm_and_job(endpoints, tmp_path, fit, habit=habit, every=every)
    stopped, resumed, expected = job.run(workers, **fault), job.run(workers), calm.run(workers)
    assert learning_rates(stopped, resumed) == learning_rates(expected)
    assert (stopped.weights, resumed.weights) == ([], expected.weights)
    assert "raftkv: WARNING" not in resumed.output


def test_a_long_evaluation_is_interrupted_in_time_and_costs_no_step(endpoints, tmp_path):
    """Of the hour, 2,400 seconds are usable, and a batch takes 1,000."""
    job = Job(endpoints, tmp_path, fit, habit="slow, needs no batch", every=2)
    stopped = job.run(notice=3)
    assert stopped.of("evaluation batch") == [1, 2]
    assert learning_rates(stopped, job.run()) == RATES


def test_the_loss_of_a_peer_after_the_first_save_is_still_a_planned_stop(endpoints, tmp_path):
    with Nodes(endpoints, tmp_path, fit, nodes=2, habit="loses a peer") as job:
        assert "stopped after step 3," in job.world(notice=3, before_report=partial(wait_for_line, job, "stopped after")).output


def wait_for_line(job, text):
    deadline = CLOCK.now() + PATIENCE_S
    while text not in job.log() and CLOCK.now() < deadline:
        time.sleep(0.05)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("habit", "every", "workers", "back"), [("", None, 1, 3), ("callback", 2, 2, 4)])
def test_the_job_goes_back_if_the_epoch_cannot_end(endpoints, tmp_path, *, habit, every, workers, back):
    job = Job(endpoints, tmp_path, fit, habit=habit, every=every)
    job.run(workers, notice=6, variables=NO_TIME)
    assert f"the job goes back to step {back}," in job.run(workers, fails=True).output
    assert learning_rates(job.run(workers)) == RATES[back:]


def test_going_back_needs_no_restart_of_torchrun(testbed, tmp_path):
    endpoints = testbed.environment["RAFTKV_ENDPOINTS"]
    job = Job(endpoints, tmp_path, fit)
    job.run(notice=6, variables=NO_TIME)
    job.forget()
    (tmp_path / "train.py").write_text(CALLER.format(root=str(ROOT), module=__name__, name="fit", args=[], options={}))
    torchrun = [*PRELOADED, *TORCHRUN, "--max-restarts=0", "--local-addr=127.0.0.1", *rendezvous_flags(job.name, endpoints)]
    with AgentsOfJob(tmp_path, torchrun, [*PRELOADED, "train.py"], testbed.environment | LATEST, "ttl=600") as agents:
        assert agents.add().wait() == 0
        assert agents.said(r"resuming after step (\d)") == ["6", "3"]


def test_the_checkpoint_before_is_kept_only_while_it_is_needed(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit, habit="needs no batch", every=1)
    job.run(crash=4)
    assert sorted(each.stem[-1] for each in tmp_path.glob("saved/*.ckpt")) == ["2", "3"]
    job.run()
    assert sorted(each.stem[-1] for each in tmp_path.glob("saved/*.ckpt")) == ["3", "9"]  # Lightning keeps what it has loaded


def test_an_error_of_io_does_not_make_the_job_go_back(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit)
    job.run(notice=6, variables=NO_TIME)
    job.run(habit="callback cannot write", fails=True)
    job.run(habit="callback cannot write with torch", fails=True)
    assert learning_rates(job.run(habit="needs no batch")) == RATES[6:]


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("habit", "workers"), [("", 1), ("saves only weights", 1), ("callback, names its latest", 2)])
def test_a_training_that_never_had_an_earlier_checkpoint_goes_to_its_start(endpoints, tmp_path, habit, workers):
    job = Job(endpoints, tmp_path, fit, habit=habit)
    job.run(workers, notice=3, variables=NO_TIME)
    assert "the job goes back to step 0," in job.run(workers, fails=True).output
    again = job.run(workers)
    assert learning_rates(again) == RATES
    assert "raftkv: WARNING" not in again.output


def after_accepting_the_error(job):
    assert "RAFTKV_UNVERIFIED='on_train_epoch_end'" in job.run(fails=True).output
    resumed = job.run(variables={"RAFTKV_UNVERIFIED": "on_train_epoch_end"})
    assert "raftkv: on_train_epoch_end has failed" in resumed.output
    return resumed


def test_a_later_epoch_does_not_go_to_the_start(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit, habit="saves only weights")
    job.run(notice=6, variables=NO_TIME)
    resumed = after_accepting_the_error(job)
    assert len(resumed.of("rate")) == 3


def test_a_training_goes_to_its_start_only_once(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit)
    job.run(notice=3, variables=NO_TIME)
    job.run(fails=True)
    job.run(notice=3, variables=NO_TIME)
    assert after_accepting_the_error(job).of("rate")


def test_a_first_epoch_that_needs_no_batch_for_its_end_is_not_repeated(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit, habit="needs no batch")
    assert learning_rates(job.run(notice=3, variables=NO_TIME), job.run()) == RATES


@pytest.mark.sampled(2)
@pytest.mark.parametrize("habit", ["callback has a bug", "has a bug"])
def test_the_job_goes_back_no_more_once_the_hook_has_failed_with_its_batches(endpoints, tmp_path, habit):
    job = Job(endpoints, tmp_path, fit, habit=habit, every=2)
    worlds = [job.run(fails=True) for _ in range(3)]
    assert [len(each.of("rate")) for each in worlds] == [6, 0, 0]
    assert f"raftkv checkpoint discard {job.name} 6" in worlds[-1].output
    with BlockingClient(endpoints, timeout=60) as client:
        client.rendezvous(job.name).discard(6)
    assert learning_rates(job.run(habit="")) == RATES[4:]


@pytest.mark.exhaustive
def test_a_job_that_would_not_go_back_may_accept_the_error_after_such_a_failure(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit, every=2)
    job.run(habit="has a bug", fails=True)
    for path in tmp_path.glob("saved/*step=4.ckpt"):
        path.write_text("")
    assert after_accepting_the_error(job).of("rate")


@pytest.mark.exhaustive
def test_two_notices_in_one_validation_go_back_twice(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit, habit="callback")
    for _ in range(2):
        job.run(notice=6, variables=NO_TIME)
        assert "the job goes back to step 3," in job.run(fails=True).output
    assert learning_rates(job.run()) == RATES[3:]


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("notice", "epochs"), [(3, 1), (6, 3)], ids=["no step follows", "damaged"])
def test_without_a_place_to_go_back_to_the_error_fails_until_it_is_accepted(endpoints, tmp_path, notice, epochs):
    job = Job(endpoints, tmp_path, fit, epochs=epochs)
    job.run(notice=notice, variables=NO_TIME)
    for path in tmp_path.glob("saved/epoch*.ckpt"):
        path.write_text("")
    resumed = after_accepting_the_error(job)
    assert len(resumed.of("rate")) == 3 * epochs - notice


class Shrinking(transformers.TrainerCallback):
    def __init__(self, habit):
        self.habit = habit

    def on_epoch_end(self, _args, _state, control, model, **_):
        if self.habit == "stops early":
            control.should_training_stop = True
        elif self.habit == "shrinks":
            model.layers[0].bias.data /= 2


def with_trainer(habit, strategy, **faults):
    intervals = {"eval_strategy": strategy, "eval_steps": 3, "save_steps": 3, "save_total_limit": 1}
    arguments = transformers.TrainingArguments("saved", use_cpu=True, disable_tqdm=True, report_to="none", **intervals)
    script = programs.Script(**faults)
    callbacks = [programs.Hooks(script), Shrinking(habit)]
    trainer = transformers.Trainer(
        programs.Network(script), arguments, train_dataset=rows(), eval_dataset=rows(), callbacks=callbacks
    )
    raftkv.torch.transformers.attach(trainer).train()
    note_weights(trainer.model)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("habit", "strategy", "variables"),
    [("shrinks", "steps", {}), ("shrinks", "epoch", {}), ("stops early", "steps", {}), ("", "steps", NO_TIME)],
)
def test_a_planned_stop_of_the_trainer_has_the_end_of_the_epoch(endpoints, tmp_path, habit, strategy, variables):
    calm, job = calm_and_job(endpoints, tmp_path, with_trainer, habit=habit, strategy=strategy)
    stopped, resumed, expected = job.run(notice=3, variables=variables), job.run(), calm.run()
    assert stopped.of("evaluated") + resumed.of("evaluated") == expected.of("evaluated")
    assert (stopped.weights, resumed.weights) == ([], expected.weights)
    assert [each.name for each in job.folder.glob("saved/check*")] == [f"checkpoint-{len(expected.of('rate'))}"]
