"""Lightning's checkpoints have each rank's loader and random state, and are verified."""

import os
import signal
from functools import partial

import lightning.pytorch as pl
import pytest
import torch
from torch.utils.data import DataLoader, IterableDataset

from raftkv.torch.lightning import attach
from tests.campaigns import campaign
from tests.frameworks import tiny
from tests.frameworks.programs import note
from tests.frameworks.worlds import Job

pytestmark = pytest.mark.filterwarnings("ignore")


class Shard(IterableDataset):
    def __init__(self):
        self.row = 100 * int(os.environ["RANK"])

    def __iter__(self):
        while True:
            self.row += 1
            yield self.row

    def state_dict(self):
        return {"row": self.row}

    def load_state_dict(self, state):
        self.row = state["row"]


class Module(pl.LightningModule):
    def __init__(self, habit, notice):
        super().__init__()
        self.network = tiny.network().insert(1, torch.nn.Dropout()).insert(1, torch.nn.BatchNorm1d(16))
        self.habit, self.notice = habit, notice

    def training_step(self, rows):
        loss = self.network(tiny.samples()[rows][0]).square().mean()
        note("trained", [self.global_step, self.global_rank, rows.tolist(), loss.item()], everywhere=True)
        if self.global_step + 1 == self.notice:
            signal.raise_signal(signal.SIGTERM)
        return loss

    def validation_step(self, _rows):
        torch.rand(1)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), 0.01)

    def on_save_checkpoint(self, checkpoint):
        if self.habit == "counts":
            checkpoint["logged"] = self.global_step if self.global_rank == 0 else 0
            checkpoint["histogram"] = [self.global_rank, 1]

    def on_load_checkpoint(self, checkpoint):
        if self.habit == "loses the moments":
            checkpoint["optimizer_states"][0]["state"] = {}
        if self.habit == "loses a weight":
            self.strict_loading = False
            del checkpoint["state_dict"]["network.0.bias"]


def fit(habit="", notice=0):
    module, loader = Module(habit, notice), DataLoader(range(32), 4, shuffle=True)
    if "stateful" in habit:
        from torchdata.stateful_dataloader import StatefulDataLoader  # noqa: PLC0415

        loader = StatefulDataLoader(Shard(), 4) if "stream" in habit else StatefulDataLoader(range(32), 4, shuffle=True)
    torch.manual_seed(int(os.environ["RANK"]))
    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
    trainer = pl.Trainer(accelerator="cpu", strategy="ddp", devices=int(os.environ["LOCAL_WORLD_SIZE"]), max_steps=14, **quiet)
    attach(trainer).fit(module, loader, DataLoader(range(4)) if habit == "validates" else None)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("habit", ["validates", "stateful", "stateful stream", *campaign([], [""])])
def test_each_rank_continues_its_samples_and_its_dropout(endpoints, tmp_path, habit):
    calm, job = (Job(endpoints, tmp_path / name, fit, habit=habit) for name in ("calm", "stopped"))
    worlds = [job.run(2, notice=step) for step in (4, 6, 0)]  # an epoch has four steps
    assert sorted(each for world in worlds for each in world.of("trained")) == sorted(calm.run(2).of("trained"))
    assert ("stay spares" in worlds[0].output) == ("stateful" in habit)
    assert not any(text in worlds[-1].output for text in ("raftkv: WARNING", "not verified"))
    assert all(torch.load(path, weights_only=True) for path in job.folder.glob("checkpoints/*.ckpt"))


def test_counters_of_each_rank_let_the_job_grow(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, fit, habit="counts")
    assert "stay spares" not in job.run(2, notice=2).output
    assert job.run(3, notice=3).of("trained")


@pytest.mark.parametrize(
    ("habit", "entry"), [("loses a weight", "model.network.0.bias:"), ("loses the moments", "optimizers.0.0.")]
)
def test_trained_tensor_that_the_load_loses_is_refused(endpoints, tmp_path, habit, entry):
    job = Job(endpoints, tmp_path, fit, habit=habit)
    job.run(1, notice=2)
    assert f"ConfigError: the load has not restored {entry}" in job.run(1, fails=True).output


def test_node_that_joins_a_training_on_a_stream_stays_a_spare(rehearse, tmp_path):
    verdict = rehearse(partial(fit, "stateful stream"), "grow", at=3)["grow"]
    assert verdict.result != "different"
    assert "further nodes stay spares" in "".join(log.read_text() for log in tmp_path.glob("logs/grow-*"))
