"""The programs and fragments in the guides run in a job, with fewer steps and on one CPU."""

import re
from functools import partial

import lightning.pytorch as pl
import pytest
import torch
from accelerate import Accelerator
from torch.utils.data import DataLoader

from raftkv.torch import checkpoint
from raftkv.torch.lightning import attach
from tests.frameworks import tiny
from tests.frameworks.worlds import Job
from tests.project.docs.pages import page_named

pytestmark = pytest.mark.filterwarnings("ignore")


def run_fragments(page, marks):
    model, data = tiny.network(), tiny.samples()
    optimizer = torch.optim.Adam(model.parameters())
    names = {
        "Accelerator": Accelerator,
        "AsyncCheckpointIO": pl.plugins.AsyncCheckpointIO,
        "DataLoader": DataLoader,
        "Trainer": partial(pl.Trainer, accelerator="cpu", max_steps=1, logger=False, limit_val_batches=0),
        "attach": attach,
        "checkpoint": checkpoint,
        "data": data,
        "evaluate": lambda _batch: None,
        "validation_loader": range(2),
        "model": model,
        "optimizer": optimizer,
        "scheduler": torch.optim.lr_scheduler.StepLR(optimizer, 1),
        "state": {"model": model},
        "torch": torch,
        "train": lambda _step: None,
    }
    blocks = re.findall(r"```python\n(.*?)```", page_named(page).read_text(), re.DOTALL)
    for mark in marks:
        (block,) = [each for each in blocks if mark in each]
        exec(block.replace("epochs=20", "epochs=1").replace("devices=8", "devices=1").replace("total=1000,", "total=2,"), names)


@pytest.mark.parametrize(
    ("page", "marks", "last_step"),
    [
        ("frameworks", ["GPT2"], 80),
        ("lightning", ["BoringModel"], 64),
        ("custom-loop", ["steps_per_epoch", "loop.evaluating"], 400),
        ("custom-loop", ["Accelerator"], 2),
        ("checkpoints", ["async_save", "AsyncCheckpointIO", "for total"], 500),
    ],
)
def test_fragments_train_and_save(endpoints, tmp_path, page, marks, last_step):
    job = Job(endpoints, tmp_path, run_fragments, page=page, marks=marks)
    job.run()
    assert max(each.step for each in job.checkpoints()) == last_step
