"""A training in this process stops or crashes at every step in turn, also at the ends of epochs and after its last step."""

import os
import signal
from contextlib import suppress
from functools import partial
from unittest.mock import patch

import lightning.pytorch as pl
import pytest
import torch
import transformers

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from raftkv.torch import checkpoint
from tests.frameworks import tiny

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(600)]


STEPS = 9
DATA = [dict(zip(("inputs", "labels"), tiny.samples()[index], strict=True)) for index in range(6)]
"""Three steps."""


class Model(pl.LightningModule):
    def __init__(self, in_step):
        super().__init__()
        self.network, self.in_step = tiny.network(), in_step

    def forward(self, inputs, labels):
        self.in_step()
        return {"loss": torch.nn.functional.mse_loss(self.network(inputs), labels)}

    def training_step(self, batch):
        return self(**batch)

    def validation_step(self, batch):
        pass

    def configure_optimizers(self):
        optimizer = torch.optim.Adam(self.parameters())
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]


def with_lightning(model, folder, **limit):
    trainer = pl.Trainer(default_root_dir=folder, logger=False, enable_progress_bar=False, enable_model_summary=False, **limit)
    loader = torch.utils.data.DataLoader(DATA, 2, sampler=torch.utils.data.DistributedSampler(DATA, 1, 0), num_workers=1)
    raftkv.torch.lightning.attach(trainer).fit(model, loader, torch.utils.data.DataLoader(DATA, 6))


def with_transformers(model, folder):
    arguments = transformers.TrainingArguments(
        folder,
        use_cpu=True,
        max_steps=STEPS - 1,
        per_device_train_batch_size=2,
        save_steps=3,
        save_total_limit=1,
        disable_tqdm=True,
    )
    raftkv.torch.transformers.attach(transformers.Trainer(model, arguments, train_dataset=DATA)).train()


def with_checkpoint(model, folder):
    (optimizer,), (scheduler,) = model.configure_optimizers()
    for step in checkpoint.steps(
        checkpoint.state_of(model, optimizer, scheduler=scheduler), folder, total=STEPS, every=3, keep=1, generators=True
    ):
        optimizer.zero_grad()
        model(**DATA[step % len(DATA)])["loss"].backward()
        optimizer.step()
        scheduler.step()
    assert len(list(folder.glob("step-*"))) <= 1


PROGRAMS = {
    "lightning-epochs": partial(with_lightning, max_epochs=3),
    "lightning-steps": partial(with_lightning, max_steps=STEPS - 1),
    "transformers": with_transformers,
    "checkpoint": with_checkpoint,
}


class CrashError(Exception):
    pass


@pytest.mark.sampled(3)
@pytest.mark.parametrize("event", ["notice", "crash"])
@pytest.mark.parametrize("program", PROGRAMS)
def test_weights_equal_those_of_a_run_outside_a_job(endpoints, tmp_path, program, event):
    def weights(in_step, folder):
        model = Model(in_step)
        PROGRAMS[program](model, tmp_path / folder)
        return [each.tolist() for each in model.parameters()]

    def disturb(node, calls):
        if event == "notice":
            signal.raise_signal(signal.SIGTERM)
            node.until(lambda status: status.HasField("preemption"))
            node.progress(0)  # meanwhile the worker gets the same status
        elif next(calls) == 4:
            raise CrashError

    expected, finished, rounds = weights(lambda: None, "outside"), [], 0
    with BlockingClient(endpoints, timeout=20) as client:
        while len(finished) < 2:  # the second time, as after a crash while the model is exported
            rounds += 1
            assert rounds <= STEPS + 2, "one for each step, for an interrupted last validation, and for the second time"
            with client.rendezvous(f"{program}-{event}").participant("a", pb.JobSettings(min_nodes=1, max_nodes=1)) as node:
                node.next_round(timeout=20)
                variables = node.worker().place.environment() | {"RAFTKV_ENDPOINTS": endpoints, "WORLD_SIZE": "1"}
                with patch.dict(os.environ, variables), suppress(SystemExit, CrashError):
                    finished.append(weights(partial(disturb, node, iter(range(STEPS))), "inside"))
    assert rounds > 2
    assert finished == [expected, expected]
