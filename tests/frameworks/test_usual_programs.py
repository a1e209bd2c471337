"""Programs with the habits of public ones resume from the right checkpoint, and train what an undisturbed run does."""

import os
import re
from contextlib import contextmanager

import lightning
import lightning.pytorch as pl
import pytest
import torch
import transformers
from torch.utils.data import DataLoader

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.torch import checkpoint
from tests.frameworks import programs, tiny
from tests.frameworks.observing import QUIET, Gathering, calm_and_job, note_weights, rows
from tests.frameworks.programs import note
from tests.frameworks.worlds import Job, learning_rates, trained

pytestmark = pytest.mark.filterwarnings("ignore")


# --- Lightning


class Module(pl.LightningModule):
    def __init__(self, habit, script):
        super().__init__()
        self.network = programs.Network(script)
        self.habit = habit
        self.script = script

    def train_dataloader(self):
        return DataLoader(rows(), [12, 6, 2][self.current_epoch] if "batch size" in self.habit else 6)

    def training_step(self, batch):
        return self.network(**batch)["loss"]

    def configure_optimizers(self):
        if "estimates" in self.habit:
            note("estimate", self.trainer.estimated_stepping_batches)
        return torch.optim.SGD(self.parameters(), 0.1)

    def on_train_start(self):
        if self.trainer.optimizers[0].param_groups[0].pop("train_mode", None) is False:
            self.negate()

    def on_before_optimizer_step(self, optimizer):
        self.script.steps(self.global_step + 1, optimizer)

    def on_train_batch_end(self, *_):
        if "shrinks" in self.habit:
            self.network.layers[0].weight.data *= 0.9

    on_train_epoch_end = on_train_batch_end

    def negate(self):
        for each in self.parameters():
            each.data.neg_()

    @contextmanager
    def averages(self):
        self.negate()
        yield
        self.negate()


class Saving(pl.callbacks.ModelCheckpoint):
    def _save_checkpoint(self, trainer, filepath):
        module = trainer.lightning_module
        if "averages first" in module.habit:
            self.save_averages(trainer)
        if "dies in a save" in module.habit and trainer.global_step == 4:
            trainer.strategy.barrier = lambda *_: os._exit(1)
        if module.habit == "schedule-free":
            trainer.optimizers[0].param_groups[0]["train_mode"] = False
            module.negate()
        super()._save_checkpoint(trainer, filepath)
        module.on_train_start()
        if "averages last" in module.habit:
            self.save_averages(trainer)

    def on_train_batch_end(self, trainer, module, *_):
        if "averages often" in module.habit:
            self.save_averages(trainer)

    def save_averages(self, trainer):
        with trainer.lightning_module.averages():
            trainer.save_checkpoint(f"{self.dirpath}/last-EMA.ckpt")


def fit(habit="", precision=32, **faults):
    """One worker trains three epochs of four steps, and saves after each epoch."""
    trainer = pl.Trainer(
        accelerator="cpu",
        strategy="ddp",
        devices=int(os.environ["WORLD_SIZE"]),
        max_epochs=3,
        precision=precision,
        reload_dataloaders_every_n_epochs=int("batch size" in habit),
        callbacks=[Saving("saved", "last" if "one file" in habit else None)],
        plugins=pl.plugins.AsyncCheckpointIO() if "background" in habit else None,
        **QUIET,
    )
    module = Module(habit, programs.Script(**faults))
    raftkv.torch.lightning.attach(trainer).fit(module)
    note_weights(module)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "habit", ["averages last, one file", "averages first, shrinks", "averages often", "shrinks, one file", "schedule-free"]
)
def test_only_a_checkpoint_with_the_trained_weights_is_resumed(endpoints, tmp_path, habit):
    calm, job = calm_and_job(endpoints, tmp_path, fit, habit=habit)
    job.run(crash=11)
    assert len([each for each in job.folder.glob("saved/*.ckpt") if "EMA" not in each.name]) == 1
    resumed = job.run()
    assert resumed.weights == calm.run().weights
    assert "resuming after step 8 " in resumed.output


def test_averages_that_are_saved_in_the_background_are_not_resumed(endpoints, tmp_path):
    calm, job = calm_and_job(endpoints, tmp_path, fit, habit="averages last, shrinks, background")
    job.run(2, notice=4)
    assert job.run(2).weights == calm.run(2).weights


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("habit", "faults"),
    [("batch size", [{"crash": 3}, {"notice": 8}]), ("batch size, estimates", [{"notice": 3}, {"crash": 8}])],
)
def test_the_batch_size_may_change_by_epoch(endpoints, tmp_path, habit, faults):
    calm, job = calm_and_job(endpoints, tmp_path, fit, habit=habit)
    worlds = [job.run(**fault) for fault in (*faults, {})]
    expected = calm.run()
    assert (worlds[-1].weights, worlds[-1].of("estimate")) == (expected.weights, expected.of("estimate"))


def test_the_global_batch_follows_the_batch_size_in_a_world_of_another_size(endpoints, tmp_path):
    calm, job = calm_and_job(endpoints, tmp_path, fit, habit="batch size")
    job.run(notice=1)
    job.run(2, notice=8)
    assert job.run().weights == pytest.approx(calm.run().weights, abs=1e-5)


def test_a_program_that_lowers_its_batch_size_for_a_restart_keeps_its_global_batch(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, "lightning")
    job.run(notice=2)
    assert len(job.run(batch=2).of("rate")) == 10


def test_double_precision_resumes_without_rounding(endpoints, tmp_path):
    calm, job = calm_and_job(endpoints, tmp_path, fit, precision=64)
    job.run(notice=2)
    assert job.run().weights == calm.run().weights


@pytest.mark.parametrize("habit", ["one file", "one file, shrinks"])
def test_a_whole_file_resumes_if_the_workers_die_at_the_end_of_its_write(endpoints, tmp_path, habit):
    calm, job = calm_and_job(endpoints, tmp_path, fit, habit=habit)
    job.run(2, habit=f"{habit}, dies in a save", fails=True)
    resumed = job.run(2)
    assert "resuming after step 4 " in resumed.output
    assert resumed.weights == calm.run(2).weights


def test_only_the_checkpoints_of_the_last_two_planned_stops_stay(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit)
    for step in (1, 2, 5, 6):
        job.run(notice=step)
    names = sorted(each.name.partition("-world")[0] for each in tmp_path.glob("saved/*.ckpt"))
    assert names == ["epoch=0-step=4.ckpt", "stop-step=5", "stop-step=6"]


# --- Fabric


def with_fabric(strategy, **faults):
    fabric = lightning.Fabric(accelerator="cpu", strategy=strategy, devices=int(os.environ["WORLD_SIZE"]))
    fabric.launch()
    model = tiny.network()
    model, optimizer = fabric.setup(model, torch.optim.Adam(model.parameters(), 0.1))
    for step in checkpoint.steps(checkpoint.state_of(model, optimizer), "saved", total=4, every=4, generators=True):
        optimizer.zero_grad()
        fabric.backward(model(tiny.samples()[step][0]).square().sum())
        programs.Script(**faults).steps(step + 1, optimizer)
        optimizer.step()
    note_weights(model)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("strategy", "workers"), [("ddp", 2), ("auto", 1)])
def test_the_model_of_fabric_resumes(endpoints, tmp_path, strategy, workers):
    calm, job = calm_and_job(endpoints, tmp_path, with_fabric, strategy=strategy)
    job.run(workers, notice=2)
    assert job.run(workers).weights == calm.run(workers).weights


# --- Hugging Face's Trainer


class WithText(programs.Network):
    def forward(self, ids, inputs, labels=None):
        return super().forward(ids, inputs, labels) | {"logits": inputs, "text": "no tensor"}


def with_trainer(**faults):
    """The first evaluation is the best, so it stops after the third."""
    arguments = transformers.TrainingArguments(
        "saved",
        use_cpu=True,
        num_train_epochs=9,
        eval_strategy="epoch",
        save_strategy="epoch",
        save_total_limit=1,
        load_best_model_at_end=True,
        metric_for_best_model="score",
        disable_tqdm=True,
        report_to="none",
    )
    trainer = transformers.Trainer(
        WithText(programs.Script(**faults)),
        arguments,
        train_dataset=rows(),
        eval_dataset=rows(),
        compute_metrics=lambda _: {"score": 1 / trainer.state.global_step},
        callbacks=[transformers.EarlyStoppingCallback(2)],
    )
    raftkv.torch.transformers.attach(trainer).train(ignore_keys_for_eval=["text"])
    note_weights(trainer.model)


def test_a_repeated_evaluation_ignores_the_same_keys(endpoints, tmp_path):
    calm, job = calm_and_job(endpoints, tmp_path, with_trainer)
    assert not job.run(notice_in_evaluation=1).weights
    assert job.run().weights == calm.run().weights


def test_an_early_stop_holds_although_only_the_best_checkpoint_is_left(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, with_trainer)
    first = job.run()
    for again in (job.run(), job.run()):
        assert (trained(again), again.weights) == ({}, first.weights)


# --- keep_batch_size


def gathering(framework, **faults):
    """The last step of the epoch has five samples."""
    programs.Network = Gathering
    programs.Script(samples=37, epochs=1, global_batch=16, options={"keep_batch_size": True}, **faults).run(framework)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("framework", ["loop", "transformers", "lightning"])
def test_keep_batch_size_allows_only_sizes_with_equal_batches(endpoints, tmp_path, framework):
    job = Job(endpoints, tmp_path, gathering, framework=framework)
    first, refused, last = job.run(1, notice=1), job.run(3, fails=True), job.run(2)
    for world in (first, refused):
        assert re.findall("this training needs (.*) workers", world.output) == ["1 or 2 or 4"]
    assert "3 workers cannot share 4 x 4 samples equally" in refused.output
    assert (len(learning_rates(first, refused, last)), set(trained(first, last))) == (3, set(range(37)))
