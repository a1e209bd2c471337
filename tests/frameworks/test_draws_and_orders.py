"""A resume continues the random draws and the samples of the undisturbed training, or a warning names the cause."""

import os
import signal

import lightning.pytorch as pl
import pytest
import torch
import transformers
from torch.utils.data import DataLoader

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.torch import checkpoint
from tests.frameworks.programs import note
from tests.frameworks.worlds import ANY_SAMPLES, Job

pytestmark = pytest.mark.filterwarnings("ignore")


class Network(torch.nn.Module):
    """Has dropout, and causes the fault in the first batch of its step."""

    def __init__(self, notice, crash):
        super().__init__()
        self.layer, self.notice, self.crash = torch.nn.Linear(8, 1), notice, crash
        self.finished_steps = lambda: 0

    def forward(self, labels):
        if self.training and self.finished_steps() + 1 == self.notice:
            signal.raise_signal(signal.SIGTERM)
        if self.training and self.finished_steps() + 1 == self.crash:
            os._exit(1)
        inputs = torch.nn.functional.dropout((labels[:, None] + torch.arange(8)).sin(), training=self.training)
        return {"loss": (self.layer(inputs) - 1).square().mean()}


class Shuffled:
    """A batch sampler. It draws from the global generator, from one of its own, or from one that `set_epoch` seeds."""

    def __init__(self, habit):
        self.habit = habit
        self.source = None if habit == "shuffles" else torch.Generator().manual_seed(0)
        self.sampler = self  # where Lightning looks for `set_epoch`
        self.epoch = 0

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __len__(self):
        return 6

    def __iter__(self):
        if self.habit == "shuffles by epoch":
            self.source.manual_seed(self.epoch)
        return iter(torch.randperm(12, generator=self.source).view(6, 2).tolist())


class Module(pl.LightningModule):
    def __init__(self, habit, network):
        super().__init__()
        self.habit, self.network = habit, network

    def train_dataloader(self):
        if "shuffles" in self.habit:
            return DataLoader(range(12), batch_sampler=Shuffled(self.habit))
        first = int(torch.randint(100, ())) if self.habit == "draws its data" else 12 * self.current_epoch
        return DataLoader(range(first, first + 12), 2)

    def training_step(self, rows):
        return self.network(rows)

    def validation_step(self, _rows):
        pass

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)

    def on_train_epoch_end(self):
        self.network.layer.bias.data /= 2


def with_lightning(habit="", notice=0, crash=0):
    """An epoch has six batches."""
    pl.seed_everything(0)
    callbacks = [pl.callbacks.ModelCheckpoint("saved", **{"save_on_exception": True} if habit == "saves at exceptions" else {})]
    options = {
        "reloads": {"reload_dataloaders_every_n_epochs": 2},
        "draws its data": {"reload_dataloaders_every_n_epochs": 1},
    }.get(habit, {})
    options["use_distributed_sampler"] = "shuffles" not in habit
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
    trainer = pl.Trainer(
        accelerator="cpu",
        strategy="ddp",
        devices=int(os.environ["WORLD_SIZE"]),
        max_epochs=4,
        **{"callbacks": callbacks} | quiet | options,
    )
    module = Module(habit, Network(notice, crash))
    module.network.finished_steps = lambda: trainer.global_step
    raftkv.torch.lightning.attach(trainer).fit(module, val_dataloaders=DataLoader(range(2)))
    note("weights", module.network.layer.weight.flatten().tolist())


class Shuffling(transformers.Trainer):
    def get_train_dataloader(self):
        return self.accelerator.prepare(DataLoader(self.train_dataset, batch_sampler=Shuffled(self.habit)))


def with_transformers(habit="", notice=0, crash=0):
    """An epoch has six steps, and ends with an evaluation. Its last step is saved before that."""
    transformers.set_seed(0)
    network, data = Network(notice, crash), [{"labels": each} for each in range(12)]
    intervals = {"num_train_epochs": 3, "save_steps": 12, "eval_strategy": "epoch", "per_device_train_batch_size": 2}
    arguments = transformers.TrainingArguments("saved", use_cpu=True, disable_tqdm=True, report_to="none", **intervals)
    trainer = (Shuffling if "shuffles" in habit else transformers.Trainer)(
        network, arguments, train_dataset=data, eval_dataset=data
    )
    trainer.habit = habit
    network.finished_steps = lambda: trainer.state.global_step
    raftkv.torch.transformers.attach(trainer).train()
    note("weights", network.layer.weight.flatten().tolist())


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("program", "habit", "faults"),
    [
        (with_transformers, "evaluates", [{"notice": 6}]),
        (with_transformers, "evaluates", [{"crash": 14}]),
        (with_transformers, "shuffles by epoch", [{"notice": 2}, {"notice": 8}, {"notice": 9}]),
        (with_lightning, "shuffles by epoch", [{"notice": 2}, {"notice": 8}, {"notice": 9}]),
        (with_lightning, "reloads", [{"notice": 8}, {"crash": 14}, {"crash": 20}]),
        (with_lightning, "draws its data", [{"crash": 14}]),
        (with_lightning, "saves at exceptions", [{"notice": 6}]),
    ],
)
def test_training_continues_exactly(endpoints, tmp_path, program, habit, faults):
    if habit == "saves at exceptions" and not hasattr(pl.callbacks.ModelCheckpoint(), "save_on_exception"):
        pytest.skip("needs a later Lightning")
    calm, job = (Job(endpoints, tmp_path / name, program, habit=habit) for name in ("calm", "disturbed"))
    worlds = [job.run(**fault) for fault in (*faults, {})]
    assert "resuming after" in worlds[-1].output
    assert worlds[-1].weights == calm.run().weights != []
    assert not any("raftkv: WARNING" in world.output for world in worlds)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("program", [with_transformers, with_lightning])
@pytest.mark.parametrize(("habit", "workers"), [("shuffles", 1), ("shuffles with its own generator", 2)])
def test_skipping_other_samples_than_were_trained_fails_until_it_is_accepted(endpoints, tmp_path, program, habit, workers):
    job = Job(endpoints, tmp_path, program, habit=habit)
    job.run(workers, notice=8 if program is with_transformers else 14)
    saved = {each: each.read_bytes() for each in tmp_path.glob("saved/**/[!.]*") if each.suffix in {".ckpt", ".safetensors"}}
    assert "ConfigError: the samples that the resume skips" in job.run(workers, fails=True).output
    assert saved == {each: each.read_bytes() for each in saved} != {}
    assert job.run(workers, variables=ANY_SAMPLES).weights


class Augmented:
    def __len__(self):
        return 4

    def __getitem__(self, _index):
        return torch.rand((), dtype=torch.float64)


def augmenting(persistent, notice=0):
    """Only the loader's process draws, as for a model without dropout. All ranks have the same seed."""
    torch.distributed.init_process_group("gloo")
    torch.manual_seed(0)
    sampler = checkpoint.ElasticSampler(Augmented(), global_batch=1, num_replicas=1, rank=0)
    loader = DataLoader(Augmented(), batch_sampler=sampler, num_workers=1, persistent_workers=persistent)
    with checkpoint.steps({"weight": torch.ones(1)}, "saved", total=8, every=8, loader=loader) as loop:
        for step in loop:
            note(f"drawn by {os.environ['RANK']}", loop.batches[0][0].item(), everywhere=True)
            if step + 1 == notice:
                signal.raise_signal(signal.SIGTERM)


@pytest.mark.parametrize("persistent", [False, True])
def test_the_processes_of_a_resumed_loader_repeat_no_draws_and_stay_alike_on_all_ranks(endpoints, tmp_path, persistent):
    job = Job(endpoints, tmp_path, augmenting, persistent=persistent)
    worlds = [job.run(2, notice=step) for step in (1, 2, 0)]
    first, second = ([each for world in worlds for each in world.of(f"drawn by {rank}")] for rank in (0, 1))
    assert len(first) == len({*first}) == 8
    assert first == second
