"""What Lightning's hooks do around a save or a resume is in the resumed training exactly once, or a warning names it."""

import os
import re
import signal

import lightning.pytorch as pl
import pytest
import torch
from torch.utils.data import DataLoader

from raftkv.torch.lightning import attach
from tests.frameworks import tiny
from tests.frameworks.programs import note
from tests.frameworks.worlds import Job

pytestmark = pytest.mark.filterwarnings("ignore")


class Module(pl.LightningModule):
    def __init__(self, habit, notice, crash):
        super().__init__()
        self.network = tiny.network()
        self.register_buffer("average", torch.zeros(1))
        self.habit, self.notice, self.crash = habit, notice, crash
        self.backbone.requires_grad_("unfreezes" not in habit)

    @property
    def backbone(self):
        return self.network[0]

    def training_step(self, rows):
        if self.global_step + 1 == self.notice:
            signal.raise_signal(signal.SIGTERM)
        return self.network(tiny.samples()[rows][0]).square().mean() + self.network[2].bias.sum() * self.average.sum()

    def validation_step(self, _rows):
        pass

    def configure_optimizers(self):
        optimizer = torch.optim.SGD((self.network[2] if self.habit == "finetunes" else self).parameters(), 0.1)
        return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 3)] if self.habit == "steps its scheduler" else []

    def on_before_optimizer_step(self, optimizer):
        note("rate", optimizer.param_groups[0]["lr"])
        if self.global_step + 1 == self.crash:
            os._exit(1)

    def on_train_start(self):
        if self.habit == "resets":
            self.average.fill_(1)
            self.trainer.optimizers[0].param_groups[0]["lr"] = self.global_step / 1000
        if self.habit == "unfreezes and decays by epoch":
            self.trainer.optimizers[0].param_groups[0]["lr"] = 1

    def on_train_epoch_start(self):
        group = self.trainer.optimizers[0].param_groups[0]
        if self.habit == "decays":
            group["lr"] /= 2
        if self.habit == "steps its scheduler":
            self.lr_schedulers().step()
        if self.habit == "shrinks a weight":
            self.backbone.bias.data /= 2
        if self.habit == "unfreezes and decays by epoch":
            self.backbone.requires_grad_(self.current_epoch >= 1)
            group["lr"] = 0.1 / 2**self.current_epoch

    def on_train_batch_end(self, *_):
        if self.habit in {"averages", "resets"}:
            self.average.lerp_(self.network[2].bias.detach().mean(), 0.1)

    def on_validation_end(self):
        self.trainer.optimizers[0].param_groups[0]["lr"] /= 2


class Counter(pl.Callback):
    epochs = 0

    def on_train_epoch_start(self, *_):
        self.epochs += 1

    def state_dict(self):
        return {"epochs": self.epochs}

    def load_state_dict(self, state):
        self.epochs = state["epochs"]


def fit(habit="", notice=0, crash=0, samples=12):
    """One worker trains 12 samples in three steps of two batches."""
    callbacks = [pl.callbacks.ModelCheckpoint("saved", every_n_train_steps=2 if habit == "averages" else None)]
    if habit == "validates":
        callbacks = [pl.callbacks.ModelCheckpoint("saved", save_on_train_epoch_end=False)]
    callbacks += {"finetunes": [pl.callbacks.BackboneFinetuning(1, lambda _: 1.5)], "counts": [Counter()]}.get(habit, [])
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False, "num_sanity_val_steps": 0}
    place = {"accelerator": "cpu", "strategy": "ddp", "devices": int(os.environ["LOCAL_WORLD_SIZE"])}
    trainer = pl.Trainer(max_epochs=4, accumulate_grad_batches=2, callbacks=callbacks, **place, **quiet)
    module = Module(habit, notice, crash)
    attach(trainer).fit(module, DataLoader(range(samples), 2), DataLoader(range(1)) if habit == "validates" else None)
    note("weights", torch.cat([each.flatten() for each in module.state_dict().values()]).tolist())


@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("habit", "faults"),
    [
        ("averages", [{"crash": 3}, {"crash": 3}]),
        ("validates", [{"crash": 5}]),
        ("decays", [{"notice": 3}, {"notice": 7}]),
        ("steps its scheduler", [{"notice": 1}, {"notice": 6}]),
        ("finetunes", [{"notice": 4}, {"notice": 6}, {"notice": 7}, {"crash": 11}]),
        ("unfreezes and decays by epoch", [{"notice": 7}, {"crash": 11}]),
    ],
)
def test_hook_takes_effect_exactly_once(endpoints, tmp_path, habit, faults):
    calm, job = (Job(endpoints, tmp_path / name, fit, habit=habit) for name in ("calm", "disturbed"))
    worlds = [job.run(**fault) for fault in (*faults, {})]
    assert "resuming after" in worlds[-1].output
    assert worlds[-1].weights == calm.run().weights != []
    assert not any("raftkv: WARNING" in world.output for world in worlds)


@pytest.mark.parametrize(
    ("habit", "error"),
    [
        ("shrinks a weight", "has run again after the resume and has changed model.network.0.bias,"),
        ("counts", "has run again after the resume and has changed callbacks.Counter.epochs,"),
    ],
)
def test_hook_that_makes_a_resume_differ_fails_until_it_is_accepted(endpoints, tmp_path, habit, error):
    job = Job(endpoints, tmp_path, fit, habit=habit)
    job.run(notice=7)
    assert error in (output := job.run(fails=True).output)
    assert job.run(variables={"RAFTKV_UNVERIFIED": re.search("RAFTKV_UNVERIFIED='(.*)'", output)[1]}).of("rate")


def test_on_train_start_may_change_the_state_as_with_lightning_alone(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit, habit="resets")
    job.run(notice=7)
    resumed = job.run()
    assert set(resumed.of("rate")) == {0.007}
    assert "raftkv: WARNING" not in resumed.output


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("first", "later"), [(2, 1), (1, 3)])
def test_last_step_with_fewer_batches_keeps_its_gradient_in_another_size(endpoints, tmp_path, first, later):
    calm, job = (Job(endpoints, tmp_path / name, fit, samples=10 * first) for name in ("calm", "resized"))
    job.run(first, notice=1)
    resized = job.run(later)
    assert resized.weights == pytest.approx(calm.run(first).weights, abs=1e-5)
