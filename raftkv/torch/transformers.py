"""Hugging Face's Trainer in a job: `raftkv.torch.transformers.attach(trainer)`. The guide is docs/frameworks.md.

The Trainer derives its position in the data and its learning rate from the number of the step. That stays right in a world of
another size, because each step keeps its samples (raftkv.training.batches).
"""
# ruff: noqa: SLF001 (the Trainer has no hooks for its loader, its saves and the time between two steps)

import posixpath
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from typing import Any, NoReturn

import transformers
from accelerate.data_loader import BatchSamplerShard, DataLoaderDispatcher, DataLoaderShard
from torch.optim import Optimizer
from torch.utils.data import BatchSampler, IterableDataset
from transformers import DefaultFlowCallback, Trainer, TrainerCallback, TrainerControl, TrainerState, TrainingArguments
from transformers.trainer import TRAINER_STATE_NAME
from transformers.trainer_utils import PREFIX_CHECKPOINT_DIR, get_last_checkpoint, has_length

from raftkv.errors import ConfigError
from raftkv.torch._adapters.transformers_survivor import start_survivor
from raftkv.torch._loop.agreement import any_worker
from raftkv.torch._loop.sampler import EpochOrder, SplitBatches, with_batches
from raftkv.torch._loop.state import parts_of
from raftkv.torch._loop.training import (
    TrainingRun,
    first_batching,
    in_job,
    in_replicas,
    is_older,
    log,
    manifest_of,
    replaced,
    training_run,
    unattached,
)
from raftkv.torch._survival.finished_step import TrainedWeights
from raftkv.torch._survival.survivors import Survivor, write_timeout
from raftkv.training.batches import Batching, Split, ceil_div
from raftkv.training.manifest import Manifest, Progress

OLDEST = "4.57"
"""Earlier releases count the steps of an epoch in other ways, so they train at a fixed size only."""
_PATTERNS = (f"{PREFIX_CHECKPOINT_DIR}-*/{TRAINER_STATE_NAME}",)
_OPT_OUT = "Resume with the earlier size and data, or set ignore_data_skip=True to begin the epoch anew"


def attach(
    trainer: Trainer,
    *,
    global_batch: int | None = None,
    name: str | None = None,
    resume_from: str | None = None,
    survivors_save: float = False,
) -> Trainer:
    """Makes `trainer.train()` resume from its latest checkpoint and run with a `RaftkvCallback`. Does nothing outside a job.

    A callback alone cannot resume, because the Trainer chooses its checkpoint before it calls one.

    Args:
        trainer: Its batch size is the limit for a worker, and its accumulation follows the size of the world.
        global_batch: The samples of a step, on all workers together; None: what the arguments give in the first world.
        name: Distinguishes trainings that share an `output_dir`; None: their order in the program does.
        resume_from: A job whose checkpoints count while this one has none; None: the variable RAFTKV_RESUME_FROM.
        survivors_save: After a failure, a surviving worker saves its last finished step. True, or the seconds that this may take.
    """
    timeout_s = write_timeout(survivors_save)
    if not in_job():
        return trainer
    if trainer.args.save_only_model:
        raise ConfigError("save_only_model=True: a job cannot resume without the state of the optimizer")
    train = unattached(trainer.train)

    @wraps(train)
    def train_in_job(resume_from_checkpoint: str | bool | None = None, *args: Any, **options: Any) -> Any:  # noqa: FBT001  # the Trainer's signature
        with training_run(name, resume_from) as run, ExitStack() as changes:
            run.writes = trainer.args.should_save
            callback = RaftkvCallback(trainer, run, global_batch, timeout_s)
            location = callback.resume(resume_from_checkpoint, options.get("trial"), changes)
            result = train(location, *args, **options)
            run.finish(early=trainer.state.global_step < trainer.state.max_steps)
            return result

    vars(train_in_job)["raftkv_wraps"] = train
    trainer.train = train_in_job
    return trainer


class _Data:
    """Gives each step the samples that it has in the training's first world."""

    def __init__(self, trainer: Trainer, resumed: Manifest | None, global_batch: int | None) -> None:
        self._trainer = trainer
        self._resumed = resumed
        self._global_batch = global_batch
        self._accumulation = trainer.args.gradient_accumulation_steps
        """As the program has set it."""
        self._order: EpochOrder | None = None
        self._split: Split | None = None
        self._epoch_step = 0
        self._weights: list[float] = []
        """Of the remaining batches of this step."""
        self.progress = Progress()

    def loader(self, get_train_dataloader: Any) -> Any:
        """Replaces the Trainer's method."""
        trainer, args = self._trainer, self._trainer.args
        if is_older(transformers.__version__, OLDEST):
            self._keep_size()
            return get_train_dataloader()
        args.gradient_accumulation_steps = self._accumulation  # the order of group_by_length depends on it
        loader, size = get_train_dataloader(), trainer._train_batch_size
        workers = trainer.get_total_train_batch_size(args) // (size * self._accumulation)
        current = Batching(1 if trainer.accelerator.split_batches else workers, size, self._accumulation)
        resumed = None if self._resumed is None else in_replicas(self._resumed.progress, workers)
        if resumed is not None and resumed.batching is None and trainer.accelerator.split_batches:
            resumed = replace(resumed, workers=1)
        first = first_batching(current, resumed, self._global_batch)
        if first != current and trainer.is_deepspeed_enabled:
            raise ConfigError(f"DeepSpeed cannot change its batching from {first} to {current}: give the job a fixed size")
        self._order = self._split = None
        if (batches := _plain_batches(loader, current.workers)) is not None:
            self._cut(loader, batches, first, current)
        elif first != current:
            self._accumulate(loader, first, current)
        steps = ceil_div(len(loader), args.gradient_accumulation_steps) if has_length(loader) else 0
        self.progress = Progress(current.workers, first, epoch_steps=steps)
        if resumed is not None and not args.ignore_data_skip:
            self._check(loader, resumed)
        return loader

    def _keep_size(self) -> None:
        args, upgrade = self._trainer.args, f"transformers {OLDEST} or later, and this is {transformers.__version__}"
        if self._global_batch is not None:
            raise ConfigError(f"global_batch needs {upgrade}")
        workers = 0 if self._resumed is None else self._resumed.progress.workers
        if workers not in {0, args.world_size} and not args.ignore_data_skip:
            raise ConfigError(f"resuming on {args.world_size} workers instead of {workers} needs {upgrade}. {_OPT_OUT}")
        first = None if self._resumed is None else self._resumed.progress.batching
        if first is not None and first.global_batch != args.world_size * args.train_batch_size * self._accumulation:
            raise ConfigError(f"keeping the global batch of {first.global_batch} needs {upgrade}")
        log(f"WARNING: this job cannot change its size. That needs {upgrade}")
        self.progress = Progress(args.world_size)

    def _cut(self, loader: Any, batches: BatchSampler, first: Batching, current: Batching) -> None:
        args, length = self._trainer.args, len(batches.sampler)
        resumed = None if self._resumed is None or args.ignore_data_skip else self._resumed.progress
        seed = args.seed if args.data_seed is None else args.data_seed
        self._order = batches.sampler = EpochOrder(batches.sampler, seed, lambda: self.progress.epoch, resumed)
        if first == current:
            return
        samples = length - length % (first.workers * first.batch_size) if batches.drop_last else length
        rank = getattr(loader.batch_sampler, "process_index", 0)
        self._split = split = Split(samples, first.global_batch, current.batch_size, current.workers, rank)
        loader.base_dataloader = with_batches(loader.base_dataloader, SplitBatches(self._order, split))
        args.gradient_accumulation_steps = split.accumulation
        log(split.describe())

    def _accumulate(self, loader: Any, first: Batching, current: Batching) -> None:
        accumulation, rest = divmod(first.global_batch, current.workers * current.batch_size)
        if rest:
            raise ConfigError(
                f"cannot keep the global batch of {first.global_batch} with {current.workers} workers and batches of"
                f" {current.batch_size}: the batches of {_kind(loader)} cannot be cut anew. Use a number of workers that divides it"
            )
        self._trainer.args.gradient_accumulation_steps = accumulation
        log(f"the global batch stays {first.global_batch}: workers={current.workers}, accumulation={accumulation}")

    def _check(self, loader: Any, resumed: Progress) -> None:
        assert self._resumed is not None
        now, step = self.progress, self._resumed.step
        if resumed.epoch_steps not in {0, now.epoch_steps}:
            raise ConfigError(
                f"cannot resume: an epoch had {resumed.epoch_steps} steps, and now has {now.epoch_steps}. {_OPT_OUT}"
            )
        if not now.epoch_steps and resumed.epoch:
            raise ConfigError(f"cannot resume: the Trainer finds its place only in the first pass over a stream. {_OPT_OUT}")
        within_epoch = not now.epoch_steps or step % now.epoch_steps
        if within_epoch and resumed.workers not in {0, now.workers} and self._order is None and not _is_one_stream(loader):
            raise ConfigError(
                f"cannot resume within an epoch on {now.workers} workers instead of {resumed.workers}: it is unknown which samples"
                f" {_kind(loader)} has given to each. {_OPT_OUT}"
            )

    def begin(self, step: int) -> None:
        """The training begins after this step."""
        epoch, epoch_step = divmod(step, self.progress.epoch_steps) if self.progress.epoch_steps else (0, 0)
        self.progress = replace(self.progress, epoch=epoch)
        self._epoch_step = 0 if self._trainer.args.ignore_data_skip else epoch_step

    def end_epoch(self) -> None:
        """The next iteration of the loader is of the next epoch."""
        self.progress, self._epoch_step = replace(self.progress, epoch=self.progress.epoch + 1), 0

    def at(self, step: int) -> Progress:
        """The progress after a step."""
        if not self.progress.epoch_steps:
            return self.progress
        epoch, epoch_step = divmod(step, self.progress.epoch_steps)
        order = self._order.fingerprint if self._order is not None and epoch_step else ""
        return replace(self.progress, epoch=epoch, epoch_step=epoch_step, order=order)

    def weigh(self, *, by_items: bool) -> None:
        """Sets the factors for the losses of the next step; `by_items`: whether the Trainer divides them by the step's tokens."""
        if (split := self._split) is None:
            return
        weights, samples = split.weights(self._epoch_step), split.samples_of(self._epoch_step)
        self._epoch_step += 1
        if by_items:  # only the tokens of placeholders have to be taken out
            self._weights = [max(1, len(weights) * split.workers / samples) if weight else 0 for weight in weights]
        else:
            self._weights = [weight * len(weights) for weight in weights]

    def backward(self, backward: Any, loss: Any, **options: Any) -> None:
        """Replaces the Accelerator's method."""
        backward(loss * self._weights[0] if self._weights else loss, **options)

    def training_step(self, training_step: Any, *args: Any, **options: Any) -> Any:
        """Replaces the Trainer's method."""
        loss = training_step(*args, **options)
        return loss * self._weights.pop(0) if self._weights else loss


def _plain_batches(loader: Any, workers: int) -> BatchSampler | None:
    """The loader's batch sampler, if it cuts one order of all samples, whose batches accelerate deals to the workers in turn."""
    if not isinstance(loader, DataLoaderShard) or isinstance(loader.dataset, IterableDataset):
        return None
    if getattr(loader, "use_stateful_dataloader", True):  # before accelerate 0.34 it has no loader inside
        return None
    batches = loader.batch_sampler
    if isinstance(batches, BatchSamplerShard):
        if batches.split_batches or batches.num_processes != workers:
            return None
        batches = batches.batch_sampler
    elif workers > 1:
        return None
    return batches if type(batches) is BatchSampler and has_length(batches.sampler) else None


def _is_one_stream(loader: Any) -> bool:
    """Whether the workers take their batches in turn from one sequence, which does not depend on their number."""
    return isinstance(loader, DataLoaderDispatcher) or bool(
        getattr(getattr(loader, "batch_sampler", None), "split_batches", False)
    )


def _kind(loader: Any) -> str:
    return "an iterable dataset" if isinstance(getattr(loader, "dataset", None), IterableDataset) else "this loader"


class _InterruptedEvaluation(BaseException):
    """Unwinds an evaluation, also through a program's `except Exception`."""


class RaftkvCallback(TrainerCallback):
    """Reports steps, records the Trainer's checkpoints, and saves one at a planned stop. `attach` adds it."""

    def __init__(
        self, trainer: Trainer, run: TrainingRun, global_batch: int | None = None, survivor_timeout_s: float | None = None
    ) -> None:
        self._survivor_timeout_s = survivor_timeout_s
        self._survivor: Survivor | None = None
        self._survivor_is_behind = False
        """Whether an evaluation, a save or the end of an epoch has followed the last step."""
        self._trainer = trainer
        self._run = run
        self._global_batch = global_batch
        self._data = _Data(trainer, None, global_batch)
        self._resumed: Manifest | None = None
        self._folder = ""
        self._changes = ExitStack()
        self._epoch_end = TrainerControl()
        """The evaluation and save that are due after an epoch's last step. A Trainer that resumes there would skip them."""
        self._stepped = self._interruptible = self._evaluation_due = self._evaluated_since_save = False

    def resume(self, named: str | bool | None, trial: Any, changes: ExitStack) -> str | bool | None:  # noqa: FBT001  # the Trainer's argument
        """Connects to the Trainer until `changes` ends, and returns its `resume_from_checkpoint`."""
        trainer, run, self._changes = self._trainer, self._run, changes
        limit = trainer.args.max_steps if trainer.args.max_steps > 0 else trainer.args.num_train_epochs
        folder = trainer._get_output_dir(trial)
        self._resumed = run.resume(folder, trained=[trainer], limit=limit, patterns=_PATTERNS, named=bool(named))
        self._folder = run.training.folder
        if self._resumed is not None:
            named = self._resumed.location
            if named.startswith(f"{self._folder}/"):
                self._folder = posixpath.dirname(named)
        elif named:
            self._resumed = _named_checkpoint(get_last_checkpoint(self._folder) if named is True else named)
        elif run.shares_folder:
            self._folder = run.own_subfolder()
            log(f"the checkpoints of this training go to {self._folder}")
        data = self._data = _Data(trainer, self._resumed, self._global_batch)
        methods = {
            "get_train_dataloader": partial(data.loader, trainer.get_train_dataloader),
            "training_step": partial(data.training_step, trainer.training_step),
            "_maybe_log_save_evaluate": partial(self._after_step, trainer._maybe_log_save_evaluate),
            "_save_checkpoint": partial(self._save_checkpoint, trainer._save_checkpoint),
            "_get_output_dir": lambda *_, **__: self._folder,
        }
        if hasattr(trainer, "get_batch_samples"):  # since transformers 4.46
            methods["get_batch_samples"] = partial(self._get_batch_samples, trainer.get_batch_samples)
        if hasattr(trainer, "_load_callback_state"):
            methods["_load_callback_state"] = partial(self._load_callback_state, trainer._load_callback_state)
        changes.enter_context(replaced(trainer, **methods))
        changes.enter_context(replaced(trainer.accelerator, backward=partial(data.backward, trainer.accelerator.backward)))
        changes.enter_context(replaced(trainer.args, gradient_accumulation_steps=trainer.args.gradient_accumulation_steps))
        trainer.add_callback(self)
        changes.callback(trainer.remove_callback, self)
        return named

    def _load_callback_state(self, load: Any) -> None:
        """The Trainer appends the callbacks that it restores, but a step is finished only after their hooks."""
        load()
        self._trainer.remove_callback(self)
        self._trainer.add_callback(self)

    def on_train_begin(self, _args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        self._data.begin(state.global_step)
        self._run.begin_loop(state.global_step)
        weights = TrainedWeights(parts_of([self._trainer.optimizer], Optimizer))
        self._run.has_replaced_weights = self._changes.enter_context(closing(weights)).are_replaced
        if self._resumed is not None and self._resumed.progress.evaluation_due and self._run.checkpoints:
            self._run.section(self._run.steps.paused())
            self._interruptibly(self._repeat_evaluation)
        if self._run.checkpoints and self._run.checkpoints[0].progress.save_due:  # its folder may be half written
            self._save()
        if self._survivor_timeout_s is not None:
            self._survivor = start_survivor(self._trainer, self._run, self._folder, self._survivor_timeout_s)
        ended_early = bool(self._run.checkpoints) and self._run.checkpoints[0].ended == "early"
        control.should_training_stop |= ended_early or state.global_step >= state.max_steps

    def on_step_begin(self, *_args: Any, **_: Any) -> None:
        self._run.section(None)

    def on_step_end(self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: Any) -> None:
        self._run.step_done(state.global_step)
        self._stepped = True
        steps = self._data.progress.epoch_steps
        if control.should_training_stop or (steps and state.global_step % steps == 0 and not args.ignore_data_skip):
            DefaultFlowCallback().on_epoch_end(args, state, self._epoch_end)
        self._keep_step(evaluation_due=control.should_evaluate, save_due=control.should_save)
        self._survivor_is_behind = control.should_evaluate or control.should_save
        if control.should_evaluate:
            self._run.section(self._run.steps.paused())

    def _keep_step(self, *, evaluation_due: bool = False, save_due: bool = False) -> None:
        if self._survivor is not None and not (evaluation_due and self._run.has_replaced_weights()):
            evaluation_due |= self._epoch_end.should_evaluate
            save_due |= self._epoch_end.should_save
            self._survivor.step_done(replace(self._data.at(self._run.step), evaluation_due=evaluation_due, save_due=save_due))

    def on_epoch_end(self, _args: TrainingArguments, _state: TrainerState, control: TrainerControl, **_: Any) -> None:
        self._epoch_end = TrainerControl()
        if self._stepped:
            self._keep_step(evaluation_due=control.should_evaluate, save_due=control.should_save)
            self._survivor_is_behind = True
        if not self._stepped:  # the training had finished before: do not overwrite its last checkpoint
            control.should_save = control.should_evaluate = False
        self._run.section(self._run.steps.paused())

    def on_evaluate(self, *_args: Any, **_: Any) -> None:
        self._evaluated_since_save = True

    def on_prediction_step(self, *_args: Any, **_: Any) -> None:
        if self._interruptible and self._run.should_interrupt():  # all workers have equally many batches, which they gather
            raise _InterruptedEvaluation

    def on_epoch_begin(self, *_args: Any, **_: Any) -> None:
        if self._stepped:
            self._data.end_epoch()

    def on_save(self, *_args: Any, **_: Any) -> None:
        self._run.accept_changes()  # the program's callbacks come before this one
        self._run.section(self._run.steps.paused())

    def _get_batch_samples(self, get_batch_samples: Any, batches: Iterator[Any], *args: Any) -> Any:
        """The first thing of a step, after the evaluation and the checkpoint of the last one."""
        trainer = self._trainer
        if trainer.control.should_training_stop:  # the Trainer checks this only after another step
            return [], None
        if self._survivor_is_behind:
            self._keep_step()
        if self._stepped and self._run.should_stop():
            self._save_and_stop()
        samples, items = get_batch_samples(batches, *args)
        scales = items is not None and (trainer.model_accepts_loss_kwargs or trainer.compute_loss_func is not None)
        scaled = getattr(trainer, "loss_is_scaled_for_ga", None)
        self._data.weigh(by_items=scales if scaled is None else scaled)
        return samples, items

    def _after_step(self, log_save_evaluate: Any, *args: Any, **options: Any) -> None:
        """Only an evaluation that can be repeated is interrupted, and not a prediction that a callback starts."""
        trainer = self._trainer
        if trainer.control.should_evaluate and hasattr(trainer, "_determine_best_metric"):  # since transformers 4.47
            self._interruptibly(log_save_evaluate, *args, **options)
        else:
            log_save_evaluate(*args, **options)
        if not hasattr(trainer, "get_batch_samples") and not trainer.control.should_training_stop and self._run.should_stop():
            self._save_and_stop()

    def _interruptibly(self, evaluate: Any, *args: Any, **options: Any) -> None:
        self._interruptible = True
        try:
            evaluate(*args, **options)
        except _InterruptedEvaluation:
            self._evaluation_due = True
        self._interruptible = False
        if self._evaluation_due:
            self._trainer.control.should_evaluate = False
            self._save_and_stop()

    def _repeat_evaluation(self) -> None:
        trainer, saved = self._trainer, self._run.checkpoints[0]
        if trainer._determine_best_metric(metrics=trainer._evaluate(None, None), trial=None):
            trainer.state.best_model_checkpoint = saved.location
            if saved.survivor:  # that one is deleted after the next save
                trainer.state.best_model_checkpoint = f"{self._folder}/{PREFIX_CHECKPOINT_DIR}-{saved.step}"
                trainer._save_checkpoint(trainer.model_wrapped, None)

    def _save_and_stop(self) -> NoReturn:
        run = self._run
        if run.is_saved() and (self._evaluation_due or not self._evaluated_since_save):
            run.amend(progress=replace(run.checkpoints[0].progress, evaluation_due=self._evaluation_due))
        else:
            self._save()
        run.stop()

    def _save(self) -> None:
        trainer = self._trainer
        trainer._save_checkpoint(trainer.model_wrapped, None)
        trainer.control = trainer.callback_handler.on_save(trainer.args, trainer.state, trainer.control)

    def _save_checkpoint(self, save: Any, *args: Any, **options: Any) -> None:
        """Rotates only after the manifest is written, so that a complete checkpoint exists at all times."""
        trainer, step = self._trainer, self._trainer.state.global_step
        self._run.section(self._run.steps.saving())
        self._run.claim_folder()
        with replaced(trainer.args, save_total_limit=None):
            save(*args, **options)
        any_worker(False)  # waits until all have written
        before_evaluation = self._epoch_end.should_evaluate and not trainer.control.should_training_stop
        progress = replace(self._data.at(step), evaluation_due=self._evaluation_due or before_evaluation)
        self._run.saved(f"{self._folder}/{PREFIX_CHECKPOINT_DIR}-{step}", progress)
        self._evaluated_since_save = False
        if trainer.args.should_save:
            _rotate(trainer, self._folder)


def _rotate(trainer: Trainer, folder: str) -> None:
    if hasattr(trainer, "_rotate_checkpoints"):  # before transformers 5
        trainer._rotate_checkpoints(use_mtime=not is_older(transformers.__version__, OLDEST), output_dir=folder)
    else:
        limit, best = trainer.args.save_total_limit, trainer.state.best_model_checkpoint
        transformers.trainer_utils.rotate_checkpoints(folder, limit, best, use_mtime=True)


def _named_checkpoint(location: str | None) -> Manifest | None:
    """Describes the checkpoint that a program names. Each worker has saved its random state, which shows their number."""
    if location is None or not (path := Path(location) / TRAINER_STATE_NAME).exists():
        return None  # the Trainer reports it
    log(f"resuming from {location}, which the program names; save_total_limit also counts the checkpoints that output_dir has")
    workers = len(list(Path(location).glob("rng_state*.pth")))
    return manifest_of(location) or Manifest(
        location, TrainerState.load_from_json(path).global_step, progress=Progress(workers)
    )
