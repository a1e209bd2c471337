"""One training with each framework and with a loop of its own. It logs its samples and learning rates, and disturbs itself."""

import json
import os
import signal
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import lightning.pytorch as pl
import torch
import torch.distributed as dist
import transformers
from lightning.pytorch.tuner import Tuner
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.utils.data import DataLoader

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.client.jobs.worker import place_from
from raftkv.torch import checkpoint
from raftkv.training.fence import Fence
from tests.frameworks import tiny


def note(kind, value, *, everywhere=False):
    if everywhere or os.environ["RANK"] == "0":
        with Path("events").open("a") as events:
            events.write(json.dumps([kind, value]) + "\n")


def again_after_an_error(train):
    try:
        train()
    except FloatingPointError:
        train()


def sharded(model):
    """With FSDP."""
    for name in {"record_event", "wait_event"} - set(dir(torch.cpu.Stream)):  # torch 2.6 lacks them, and so FSDP on CPUs
        setattr(torch.cpu.Stream, name, lambda *_: None)
    return fully_shard(model, mesh=init_device_mesh("cpu", (dist.get_world_size(),)))


class Draws:
    def __init__(self, generator):
        self.generator = generator

    def state_dict(self):
        return {"state": self.generator.get_state()}

    def load_state_dict(self, state):
        self.generator.set_state(state["state"])


class Stream(torch.utils.data.IterableDataset):
    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return iter(self.rows)


class Network(torch.nn.Module):
    def __init__(self, script):
        super().__init__()
        self.layers, self.script = tiny.network(), script

    def forward(self, ids, inputs, labels=None):
        if self.training:
            note("samples", ids.tolist(), everywhere=True)
        else:
            self.script.evaluates()
        if labels is None:
            return {"logits": self.layers(inputs)}
        return {"loss": torch.nn.functional.mse_loss(self.layers(inputs), labels)}


class Module(pl.LightningModule):
    def __init__(self, script):
        super().__init__()
        self.network, self.script, self.lr = Network(script), script, 0.1

    def training_step(self, batch):
        return self.network(**batch)["loss"]

    def validation_step(self, batch):
        self.log("loss", self.network(**batch)["loss"], batch_size=1)

    def on_validation_end(self):
        note("evaluated", self.global_step)

    def on_before_optimizer_step(self, optimizer):
        self.trainer.should_stop |= self.script.steps(self.global_step + 1, optimizer)

    def configure_optimizers(self):
        optimizer = self.script.optimizer(self.parameters(), self.lr)
        scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, self.trainer.estimated_stepping_batches)
        return [optimizer], [{"scheduler": scheduler, "interval": "step"}]


class Hooks(transformers.TrainerCallback):
    def __init__(self, script):
        self.script, self.stop = script, False

    def on_pre_optimizer_step(self, args, state, control, optimizer, **_):
        self.stop = self.script.steps(state.global_step + 1, optimizer)

    def on_step_end(self, args, state, control, **_):
        control.should_training_stop |= self.stop

    def on_evaluate(self, args, state, control, **_):
        note("evaluated", state.global_step)

    def on_save(self, args, state, control, **_):
        if self.script.edits_checkpoints and args.should_save:
            with Path(args.output_dir, f"checkpoint-{state.global_step}", "trainer_state.json").open("a") as file:
                file.write("\n")


@dataclass
class Script:
    samples: int = 48
    batch: int = 4
    accumulation: int = 2
    global_batch: int | None = None
    epochs: int = 2
    max_steps: int = -1
    drop_last: bool = False
    data: str = "shuffled"
    """Or: "own sampler", which draws from torch's global generator; "stream"."""
    seed: int = 0
    save_every: int = 4
    keep: int = 2
    evaluate: bool = False
    folders: tuple = ("saved",)
    """One for each training."""
    strategy: str = "ddp"
    by_items: bool = False
    """Whether the loss is divided by the labels of the whole step, as that of a language model is."""
    tune: bool = False
    early_stop: int = 0
    notice: int = 0
    """The last worker gets SIGTERM in this step, which is counted through all trainings."""
    notice_in_evaluation: int = 0
    """Or in this batch of its evaluations."""
    crash: int = 0
    error: int = 0
    """This step raises an error once, and the program calls the training again."""
    phases: tuple = ()
    """The program trains up to each of these steps in turn, before it trains up to `max_steps`."""
    edits_checkpoints: bool = False
    split_batches: bool = False
    replaced: int = 0
    """In this step a later world claims the folder."""
    pause: tuple = ()
    """A step, and the processes to stop in it."""
    adam: bool = False
    options: dict = field(default_factory=dict)
    """For `attach` or `checkpoint.steps`."""
    plugin: Callable = lambda: None
    """Returns one for Lightning."""
    before_optimizer: Callable = lambda _step: None
    steps_before: int = 0
    evaluated: int = 0

    def run(self, program):
        torch.set_num_threads(1)
        for fold, folder in enumerate(self.folders):
            inputs, labels = tiny.samples()[fold * self.samples : (fold + 1) * self.samples]
            rows = [
                {"ids": fold * 100 + index, "inputs": inputs[index], "labels": labels[index]} for index in range(self.samples)
            ]
            network, steps = getattr(self, f"with_{program}")(rows, folder)
            self.steps_before += steps
            note("weights", torch.cat([each.flatten() for each in network.parameters()]).tolist())

    def optimizer(self, parameters, rate):
        return torch.optim.Adam(parameters, rate) if self.adam else torch.optim.SGD(parameters, rate, momentum=0.5)

    def steps(self, step, optimizer):
        """Returns whether to stop early."""
        if step == self.replaced:
            folder = "saved/lightning_logs" if Path("saved/lightning_logs").exists() else "saved"
            Fence(folder, place_from().job, place_from().token + 1).claim()
        if step == self.error:
            self.error = 0
            raise FloatingPointError
        note("rate", float(optimizer.param_groups[0]["lr"]))
        tiny.trained(step)
        self.before_optimizer(step)
        if self.steps_before + step == self.crash:
            os._exit(1)
        if self.pause and step == self.pause[0]:
            self.signal_cluster(signal.SIGSTOP)
        if self.steps_before + step == self.notice:
            self.give_notice()
        return step == self.early_stop

    def signal_cluster(self, number):
        for pid in self.pause[1]:
            os.kill(pid, number)

    def evaluates(self):
        self.evaluated += 1
        note("evaluation batch", self.evaluated)
        if self.evaluated == self.notice_in_evaluation:
            self.give_notice()

    def give_notice(self):
        if int(os.environ["RANK"]) == int(os.environ["WORLD_SIZE"]) - 1:
            signal.raise_signal(signal.SIGTERM)

    def own_sampler(self, rows):
        torch.manual_seed(os.getpid())
        return torch.utils.data.SubsetRandomSampler(range(len(rows)))

    def with_transformers(self, rows, folder):
        arguments = transformers.TrainingArguments(
            folder,
            use_cpu=True,
            ddp_backend="gloo" if os.environ["WORLD_SIZE"] != "1" else None,
            seed=self.seed,
            num_train_epochs=self.epochs,
            max_steps=self.max_steps,
            per_device_train_batch_size=self.batch,
            per_device_eval_batch_size=1,
            gradient_accumulation_steps=self.accumulation,
            dataloader_drop_last=self.drop_last,
            optim="adamw_torch" if self.adam else "sgd",
            learning_rate=0.1,
            save_steps=self.save_every,
            save_total_limit=self.keep,
            eval_strategy="epoch" if self.evaluate else "no",
            accelerator_config={"split_batches": self.split_batches},
            disable_tqdm=True,
            report_to="none",
        )
        network, data = Network(self), Stream(rows) if self.data == "stream" else rows
        trainer = transformers.Trainer(network, arguments, train_dataset=data, eval_dataset=rows[:12], callbacks=[Hooks(self)])
        if self.by_items:
            trainer.compute_loss_func = lambda outputs, labels, num_items_in_batch: (
                (outputs["logits"] - labels).square().sum() / num_items_in_batch
            )
        if self.data == "own sampler":
            trainer._get_train_sampler = lambda *_: self.own_sampler(rows)
        for arguments.max_steps in (*self.phases, self.max_steps):
            again_after_an_error(
                lambda: raftkv.torch.transformers.attach(trainer, global_batch=self.global_batch, **self.options).train()
            )
        return network, trainer.state.global_step

    def with_lightning(self, rows, folder):
        os.environ["PL_GLOBAL_SEED"] = str(self.seed)
        trainer = pl.Trainer(
            accelerator="cpu",
            strategy=self.strategy,
            plugins=self.plugin(),
            devices=int(os.environ["LOCAL_WORLD_SIZE"]),
            max_epochs=self.epochs if self.max_steps < 0 else None,
            max_steps=self.max_steps,
            accumulate_grad_batches=self.accumulation,
            default_root_dir=folder,
            logger=pl.loggers.CSVLogger(folder),
            num_sanity_val_steps=0,
            enable_progress_bar=False,
            enable_model_summary=False,
            callbacks=[
                pl.callbacks.ModelCheckpoint(
                    every_n_train_steps=self.save_every, monitor="step", mode="max", save_top_k=self.keep
                )
            ],
        )
        order = {"shuffled": {"shuffle": True}, "own sampler": {"sampler": self.own_sampler(rows)}, "stream": {}}[self.data]
        loader = DataLoader(Stream(rows) if self.data == "stream" else rows, self.batch, drop_last=self.drop_last, **order)
        module = Module(self)
        torch.manual_seed(os.getpid())
        raftkv.torch.lightning.attach(trainer, global_batch=self.global_batch, **self.options)
        if self.tune:
            self.steps_before = 1000
            Tuner(trainer).lr_find(module, loader, num_training=3, update_attr=False)
            self.steps_before = 0
            Path("events").write_text("")
        again_after_an_error(lambda: trainer.fit(module, loader, DataLoader(rows[:12]) if self.evaluate else None))
        return module.network, trainer.global_step

    def with_loop(self, rows, folder):
        if not dist.is_initialized():
            dist.init_process_group("gloo")
        global_batch = self.global_batch or self.batch * self.accumulation
        sampler = checkpoint.ElasticSampler(
            rows, global_batch=global_batch, batch_size=self.batch, seed=self.seed, drop_last=self.drop_last
        )
        total = self.max_steps if self.max_steps > 0 else self.epochs * sampler.steps_per_epoch
        model = torch.nn.parallel.DistributedDataParallel(Network(self), find_unused_parameters="unused" in self.strategy)
        optimizer = self.optimizer(model.parameters(), 0.1)
        scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, total)
        state, loader = checkpoint.state_of(model, optimizer, scheduler=scheduler), DataLoader(rows, batch_sampler=sampler)
        for last in (*self.phases, total):
            again_after_an_error(partial(self.loop, state, folder, last, loader=loader, model=model, scheduler=scheduler))
        return model, total

    def loop(self, state, folder, total, *, loader, model, scheduler):
        rows, sampler, optimizer = loader.dataset, loader.batch_sampler, scheduler.optimizer
        with checkpoint.steps(
            state, folder, total=total, every=self.save_every, keep=self.keep, loader=loader, **self.options
        ) as loop:
            for step in loop:
                optimizer.zero_grad()
                for batch, weight in loop.batches:
                    (model(**batch)["loss"] * weight).backward()
                self.steps(step + 1, optimizer)
                optimizer.step()
                scheduler.step()
                if self.evaluate and (step + 1) % sampler.steps_per_epoch == 0:
                    model.eval()
                    for batch in loop.evaluating(DataLoader(rows[: 6 + dist.get_rank()]), ends_step=True):
                        model.module(**batch)
                    model.train()
                    note("evaluated", step + 1)
