"""A notice, a kill, or a stop by the program with a requeue, at every call of a hook in the first two of three epochs.

Each job must end with the steps and rates of an undisturbed run, or with those of the framework's own resume after a kill or that stop.
The hooks come from the frameworks' classes, and their calls from the undisturbed run, so there is no list of cases.
"""

import os
import signal
from collections import Counter
from functools import wraps
from pathlib import Path

import lightning.pytorch as pl
import pytest
import torch
import transformers
from lightning.pytorch.core.hooks import CheckpointHooks, ModelHooks
from torch.utils.data import DataLoader

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.torch import checkpoint
from tests.campaigns import campaign
from tests.frameworks import programs
from tests.frameworks.observing import QUIET, rows
from tests.frameworks.programs import note
from tests.frameworks.worlds import REQUEUED, Job

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.timeout(campaign(600, 3600))]
RESTARTS = 2
SAMPLED_CALLS = 3
STOP = "stop"
"""In place of the number of a signal."""


class Calls:
    """Names the calls of hooks, and raises a signal or stops the training in one of them."""

    def __init__(self, struck="", number=0):
        self.struck = struck
        self.number = number
        self.counts = Counter()
        self.epoch = lambda: 0
        self.stop = lambda: None

    def __call__(self, hook):
        self.counts[hook] += 1
        call = f"{hook} {self.counts[hook]}"
        if self.epoch() < 2:
            note("call", call)
        if call == self.struck and self.number == STOP:
            note("stopped", call)
            self.stop()
        elif call == self.struck:
            signal.raise_signal(self.number)

    def in_hooks_of(self, kind, *interfaces):
        """Returns a subclass whose hooks report here."""

        def reporting(name):
            @wraps(getattr(kind, name), assigned=["__name__"])
            def hook(*args, **options):
                self(f"{kind.__name__}.{name}")
                return getattr(kind, name)(*args, **options)

            del hook.__wrapped__  # Lightning would take the hook for an inherited one
            return hook

        names = [name for each in interfaces for name in vars(each) if name.startswith("on_")]
        return type(kind.__name__, (kind,), {name: reporting(name) for name in names})


def note_step(step, optimizer):
    note("step", [step, optimizer.param_groups[0]["lr"]])


def latest(pattern):
    """What a program without raftkv resumes from."""
    return None if "RAFTKV_JOB" in os.environ else max(Path("saved").glob(pattern), default=None)


class Module(pl.LightningModule):
    """Changes its batch size by epoch, and averages the outputs of each epoch and validation."""

    def __init__(self):
        super().__init__()
        self.network = programs.Network(programs.Script())
        self.losses = []
        self.scores = []

    def train_dataloader(self):
        return DataLoader(rows(), [12, 8, 4][self.current_epoch])

    def training_step(self, batch):
        loss = self.network(**batch)["loss"]
        self.losses.append(loss.detach())
        return loss

    def validation_step(self, batch):
        self.scores.append(self.network(**batch)["loss"])

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.1)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)]

    def on_before_optimizer_step(self, optimizer):
        note_step(self.global_step + 1, optimizer)

    def on_validation_epoch_end(self):
        self.log("score", torch.stack(self.scores).mean())
        self.scores.clear()

    def on_train_epoch_end(self):
        self.log("loss", torch.stack(self.losses).mean())
        self.losses.clear()
        self.lr_schedulers().step()


def with_lightning(calls):
    callbacks = [pl.callbacks.ModelCheckpoint("saved"), calls.in_hooks_of(pl.Callback, pl.Callback)()]
    trainer = pl.Trainer(
        accelerator="cpu",
        max_epochs=3,
        reload_dataloaders_every_n_epochs=1,
        callbacks=callbacks,
        num_sanity_val_steps=1,
        **QUIET,
    )
    calls.epoch = lambda: trainer.current_epoch
    calls.stop = lambda: setattr(trainer, "should_stop", True)
    module = calls.in_hooks_of(Module, ModelHooks, CheckpointHooks)()
    raftkv.torch.lightning.attach(trainer).fit(module, val_dataloaders=DataLoader(rows(), 12), ckpt_path=latest("*.ckpt"))
    return trainer.global_step


class Decay(transformers.TrainerCallback):
    def on_pre_optimizer_step(self, _args, state, _control, optimizer, **_):
        note_step(state.global_step + 1, optimizer)

    def on_epoch_end(self, *_, lr_scheduler, **__):
        lr_scheduler.base_lrs = [each / 2 for each in lr_scheduler.base_lrs]


def with_transformers(calls):
    intervals = {
        "eval_strategy": "steps",
        "eval_steps": 2,
        "save_steps": 3,
        "logging_steps": 1,
        "gradient_accumulation_steps": 2,
    }
    arguments = transformers.TrainingArguments("saved", use_cpu=True, disable_tqdm=True, report_to="none", **intervals)
    callbacks = [calls.in_hooks_of(Decay, transformers.TrainerCallback)()]
    network = programs.Network(programs.Script())
    trainer = transformers.Trainer(network, arguments, train_dataset=rows(), eval_dataset=rows()[:16], callbacks=callbacks)
    calls.epoch = lambda: (trainer.state.global_step - 1) // 2
    calls.stop = lambda: vars(trainer.control).update(should_training_stop=True, should_save=True)
    raftkv.torch.transformers.attach(trainer).train(latest("checkpoint-*"))
    return trainer.state.global_step


def with_loop(calls):
    network = programs.Network(programs.Script())
    optimizer = torch.optim.SGD(network.parameters(), 0.1)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
    network.register_forward_hook(lambda *_: calls("forward"))
    network.register_state_dict_pre_hook(lambda *_: calls("state_dict"))
    optimizer.register_step_post_hook(lambda *_: calls("optimizer"))
    calls.epoch = lambda: scheduler.last_epoch
    stops = []
    calls.stop = lambda: stops.append(True)
    loader = DataLoader(rows(), batch_sampler=checkpoint.ElasticSampler(rows(), global_batch=12))
    state = checkpoint.state_of(network, optimizer, scheduler=scheduler)
    with checkpoint.steps(state, "saved", total=6, every=3, loader=loader) as loop:
        for step in loop:
            optimizer.zero_grad()
            network(**loop.batches[0][0])["loss"].backward()
            note_step(step + 1, optimizer)
            optimizer.step()
            if step % 2:
                for batch in loop.evaluating(DataLoader(rows(), 12)):
                    network(**batch)
                scheduler.step()
            if stops:
                break
    return step + 1


def work(train, *, alone=False, **fault):
    if alone:
        del os.environ["RAFTKV_JOB"]
    note("finished", train(Calls(**fault)))


def outcome(job, **fault):
    """The last step, and the rate with which each step was last trained; None: the job does not finish."""
    rates = {}
    later = {"variables": REQUEUED} if fault["number"] == STOP else {}
    for options in [fault, *[later] * RESTARTS]:
        world = job.run(fails=None, **options)
        rates.update(world.of("step"))
        if world.of("finished") and not world.of("stopped"):
            return world.of("finished"), rates
    return None


@pytest.mark.sampled(2)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL, STOP], ids=["notice", "kill", "stop"])
@pytest.mark.parametrize("train", [with_lightning, with_transformers, with_loop])
def test_a_fault_in_any_hook_changes_no_step_and_no_rate(endpoints, tmp_path, train, number):
    calm = Job(endpoints, tmp_path / "calm", work, train=train, alone=train is not with_loop).run()
    expected = calm.of("finished"), dict(calm.of("step"))
    calls = calm.of("call")
    stride = campaign(len(calls) // SAMPLED_CALLS, 1)
    wrong = {}
    for call in calls[stride // 2 :: stride]:
        found = outcome(Job(endpoints, tmp_path / call, work, train=train), struck=call, number=number)
        if found != expected:
            alone = Job(endpoints, tmp_path / f"{call} alone", work, train=train, alone=True)
            if found is None or found != outcome(alone, struck=call, number=STOP if number == STOP else signal.SIGKILL):
                wrong[call] = found
    assert not wrong, f"{len(wrong)} of {len(calls)} calls give another result than {expected}: {wrong}"
