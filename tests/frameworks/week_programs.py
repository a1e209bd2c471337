"""The program of week.py, for each framework. It runs in a job or without one, and its weights are exactly reproducible."""

import os
import shutil
import signal
import sys
from dataclasses import dataclass
from pathlib import Path

import lightning.pytorch as pl
import torch
import torch.distributed.checkpoint as dcp
import transformers
from torch.utils.data import DataLoader
from transformers.trainer_utils import get_last_checkpoint

import raftkv.torch.lightning
import raftkv.torch.transformers
from raftkv.torch import checkpoint
from tests.frameworks import programs, tiny

EPOCH_STEPS, BATCH = 4, 2
CRASHED = 9
"""An exit code."""
LAST, FOUND = "last", "found"
"""Values of --resume: the framework's word for the last checkpoint, and its path, which the program looks up at each start."""
EXPORT, EVALUATION_LOG = "checkpoint-latest", "evaluation.log"


@dataclass(frozen=True)
class Settings:
    """What stays the same for a week."""

    framework: str
    limit: int | None
    every: int
    """Steps between saves. With EPOCH_STEPS, the trainers save at the end of each epoch."""
    evaluates: bool
    best: bool
    """The Trainer ends with its best weights, and Lightning keeps its best checkpoints."""
    hook: str
    """What the Trainer's `on_save` creates, if anything. For Lightning, LAST selects `save_last`."""


@dataclass(frozen=True)
class Command:
    """What the user launches."""

    job: str = "job-0"
    folder: str = "out/0"
    lr: float = 0.1
    epochs: int = 3
    seed: int = 0
    """It is in the text of the script."""
    resume: str = ""
    """A path, LAST or FOUND."""
    consent: bool = False
    """RAFTKV_RESUME_FROM=latest."""


@dataclass(frozen=True, order=True)
class Checkpoint:
    written_ns: int
    step: int
    path: str
    """Relative to the project."""


def checkpoints_in(project, folder):
    """Those whose last file exists, in the order in which they were written. It reads no file of raftkv."""
    root = project / folder
    last_files = [*root.rglob("checkpoint-[0-9]*/trainer_state.json"), *root.rglob("step-*/.metadata")]
    found = [(file, file.parent.name.split("-")[1], file.parent) for file in last_files]
    found += [(file, torch.load(file, weights_only=False)["global_step"], file) for file in root.rglob("*.ckpt")]
    return sorted(
        Checkpoint(file.stat().st_mtime_ns, int(step), str(path.relative_to(project)))
        for file, step, path in found
        if not path.name.startswith((EXPORT, "."))
    )


def age(folder):
    """Lets a minute pass, because the Trainer's rotation ignores the times of its directories if they are close."""
    for each in folder.glob("*/"):
        os.utime(each, (each.stat().st_mtime - 60,) * 2)


def note(kind, value):
    programs.note(kind, value, everywhere=True)


class Network(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = tiny.network()

    def forward(self, inputs, labels):
        return {"loss": torch.nn.functional.mse_loss(self.layers(inputs), labels)}


class Module(pl.LightningModule):
    def __init__(self, program):
        super().__init__()
        self.network, self.program = program.network, program

    def training_step(self, _batch):
        loss = self.program.loss(self.global_step)
        self.log("loss", loss, batch_size=1)
        return loss

    def validation_step(self, _batch):
        self.program.reach("evaluation")

    def configure_optimizers(self):
        return [self.program.optimizer], [{"scheduler": self.program.scheduler, "interval": "step"}]


class Hooks(transformers.TrainerCallback):
    def __init__(self, program):
        self.program = program

    def on_pre_optimizer_step(self, args, state, control, **_):
        self.program.begin(state.global_step)

    def on_prediction_step(self, args, state, control, **_):
        self.program.reach("evaluation")

    def on_save(self, args, state, control, **_):
        saved = Path(args.output_dir, f"checkpoint-{state.global_step}")
        if self.program.settings.hook == EXPORT and saved.exists():
            age(saved.parent)
            shutil.rmtree(saved.with_name(EXPORT), ignore_errors=True)
            shutil.copytree(saved, saved.with_name(EXPORT), copy_function=shutil.copy)
            saved.with_name(EXPORT).touch()
        elif self.program.settings.hook == EVALUATION_LOG and saved.exists():
            (saved / EVALUATION_LOG).write_text("started\n")


class EpochEnd(transformers.TrainerCallback):
    """With this hook, raftkv defers the rotation after the last step of an epoch."""

    def on_epoch_end(self, args, state, control, **_):
        note("epoch", state.epoch)


class Program:
    """`fault`: such as ("SIGTERM", "step", 3), for the third step of this process. `is_oracle`: raftkv takes no part."""

    def __init__(self, settings, command, fault=None, *, is_oracle=False):
        self.settings, self.command, self.fault, self.is_oracle = settings, command, fault, is_oracle
        self.reached = []
        self.network = Network()
        self.optimizer = torch.optim.SGD(self.network.parameters(), command.lr, momentum=0.5)
        self.scheduler = torch.optim.lr_scheduler.ExponentialLR(self.optimizer, 0.95)
        self.total = command.epochs * EPOCH_STEPS
        self.rows = [{"inputs": inputs, "labels": labels} for inputs, labels in tiny.samples()]
        self.rows = self.rows[command.seed :][: EPOCH_STEPS * BATCH]

    def reach(self, place):
        self.reached.append(place)
        if self.fault == ("crash", place, self.reached.count(place)):
            os._exit(CRASHED)
        if self.fault == ("SIGTERM", place, self.reached.count(place)):
            signal.raise_signal(signal.SIGTERM)

    def begin(self, finished_steps):
        note("finished steps", finished_steps)
        self.reach("step")

    def loss(self, finished_steps):
        """The step selects the batch, because Lightning alone repeats samples when it resumes within an epoch."""
        self.begin(finished_steps)
        rows = self.rows[finished_steps % EPOCH_STEPS :: EPOCH_STEPS]
        return self.network(**torch.utils.data.default_collate(rows))["loss"]

    def with_transformers(self):
        settings, command = self.settings, self.command
        strategy = "epoch" if settings.every == EPOCH_STEPS else "steps"
        arguments = transformers.TrainingArguments(
            command.folder,
            use_cpu=True,
            num_train_epochs=command.epochs,
            per_device_train_batch_size=BATCH,
            per_device_eval_batch_size=4,
            save_strategy=strategy,
            save_steps=settings.every,
            save_total_limit=settings.limit,
            eval_strategy=strategy if settings.best else "epoch" if settings.evaluates else "no",
            eval_steps=settings.every,
            load_best_model_at_end=settings.best,
            greater_is_better=True if settings.best else None,  # so that an early checkpoint is often the best
            disable_tqdm=True,
            report_to="none",
        )
        data = {"train_dataset": self.rows, "eval_dataset": self.rows}
        trainer = transformers.Trainer(
            self.network, arguments, **data, callbacks=[Hooks(self)], optimizers=(self.optimizer, self.scheduler)
        )
        if settings.evaluates:
            trainer.add_callback(EpochEnd())
        found = get_last_checkpoint(command.folder) if Path(command.folder).exists() else None
        named = {"": None, LAST: True, FOUND: found}.get(command.resume, command.resume)
        (trainer if self.is_oracle else raftkv.torch.transformers.attach(trainer)).train(resume_from_checkpoint=named)

    def with_lightning(self):
        settings, command = self.settings, self.command
        saving = pl.callbacks.ModelCheckpoint(
            command.folder,
            monitor="loss" if settings.best else "step",
            mode="min" if settings.best else "max",
            save_top_k=settings.limit or -1,
            save_last=settings.hook == LAST,
            every_n_train_steps=None if settings.every == EPOCH_STEPS else settings.every,
        )
        quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
        trainer = pl.Trainer(accelerator="cpu", max_steps=self.total, num_sanity_val_steps=0, callbacks=[saving], **quiet)
        found = checkpoints_in(Path(), command.folder) if command.resume == FOUND else []
        named = {"": None, FOUND: found[-1].path if found else None}.get(command.resume, command.resume)
        loaders = DataLoader(self.rows, BATCH), DataLoader(self.rows, 4) if settings.evaluates else None
        (trainer if self.is_oracle else raftkv.torch.lightning.attach(trainer)).fit(Module(self), *loaders, ckpt_path=named)

    def with_loop(self):
        settings, command = self.settings, self.command
        state = checkpoint.state_of(self.network, self.optimizer, scheduler=self.scheduler)
        if self.is_oracle:
            if command.resume:
                dcp.load(state, checkpoint_id=command.resume)
            steps = range(self.scheduler.last_epoch, self.total)
        else:
            if "RANK" in os.environ:
                torch.distributed.init_process_group("gloo")
            options = {"every": settings.every, "keep": settings.limit, "generators": True}
            steps = checkpoint.steps(state, command.folder, total=self.total, **options)
        for step in steps:
            self.optimizer.zero_grad()
            self.loss(step).backward()
            self.optimizer.step()
            self.scheduler.step()


def main(settings, command, **options):
    if "RANK" not in os.environ:
        del os.environ["TORCHELASTIC_RUN_ID"]
    Path("train.py").write_text(f"SEED = {command.seed}\n")
    sys.argv = ["train.py", *(f"--{name}={getattr(command, name)}" for name in ("folder", "lr", "epochs", "resume"))]
    program = Program(settings, command, **options)
    getattr(program, f"with_{settings.framework}")()
    note("weights", torch.cat([each.flatten() for each in program.network.parameters()]).tolist())
