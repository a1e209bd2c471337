"""Lightning's Trainer in a job: `raftkv.torch.lightning.attach(trainer)`. The guide is docs/frameworks.md."""

import inspect
import os
import signal
from functools import wraps
from typing import Any

from lightning.fabric.utilities.data import _set_sampler_epoch
from lightning.pytorch import Callback, Trainer
from lightning.pytorch.plugins.environments import TorchElasticEnvironment
from lightning.pytorch.plugins.io import AsyncCheckpointIO
from lightning.pytorch.strategies import ParallelStrategy

from raftkv.client.jobs.worker import place_from
from raftkv.errors import ConfigError
from raftkv.torch.training import TrainingRun, in_job, latest, training_run


def attach(trainer: Trainer, *, skip_batches: bool = True) -> Trainer:
    """Makes `trainer.fit()` use the nodes of this world, resume from the job's latest checkpoint, and run with a `RaftkvCallback`.

    Does nothing outside a job. A callback alone cannot resume, because the Trainer chooses its checkpoint before it calls one.

    Args:
        trainer: Its `num_nodes` is replaced.
        skip_batches: When resuming within an epoch, reads and drops the batches that were trained. Lightning would repeat them.
    """
    if not in_job():
        return trainer
    if not isinstance(trainer, Trainer):
        raise ConfigError(f"attach needs a Trainer of lightning.pytorch, not of {type(trainer).__module__}")
    if isinstance(trainer.strategy.checkpoint_io, AsyncCheckpointIO):
        raise ConfigError("AsyncCheckpointIO does not report when a checkpoint is complete: remove this plugin")
    _use_world(trainer.strategy)
    fit, save_checkpoint = trainer.fit, trainer.save_checkpoint

    @wraps(fit)
    def fit_in_job(*args: Any, **options: Any) -> None:
        call = inspect.signature(fit).bind(*args, **options)
        with training_run() as run:
            if (saved := latest(run.client)) is not None:
                call.arguments["ckpt_path"] = saved.readable()
                run.section(run.steps.restoring())
            callback = RaftkvCallback(trainer, run, skip_batches=skip_batches)
            trainer.callbacks.append(callback)
            trainer.save_checkpoint = callback.save_checkpoint  # no hook runs after a checkpoint is written
            try:
                fit(*call.args, **call.kwargs)
            finally:
                trainer.save_checkpoint = save_checkpoint
                trainer.callbacks.remove(callback)

    trainer.fit = fit_in_job
    return trainer


class RaftkvEnvironment(TorchElasticEnvironment):
    """torchrun's environment, with a number of nodes that changes from world to world."""

    @staticmethod
    def detect() -> bool:
        return in_job()

    def num_nodes(self) -> int:
        """The number of nodes in this world."""
        return int(os.environ["GROUP_WORLD_SIZE"])


def _use_world(strategy: Any) -> None:
    environment = RaftkvEnvironment()
    if isinstance(strategy, ParallelStrategy):
        strategy.cluster_environment, strategy.num_nodes = environment, environment.num_nodes()
        strategy._configure_launcher()  # noqa: SLF001  # the launcher has copies of both
    elif environment.world_size() > 1:
        raise ConfigError(f'each of the {environment.world_size()} workers would train alone: write Trainer(strategy="ddp")')


class RaftkvCallback(Callback):
    """Reports steps, announces the Trainer's checkpoints, and saves one at a planned stop. `attach` adds it."""

    def __init__(self, trainer: Trainer, run: TrainingRun, *, skip_batches: bool) -> None:
        self._trainer = trainer
        self._save = trainer.save_checkpoint
        self._run = run
        self._skip_batches = skip_batches
        self._sigterm = signal.getsignal(signal.SIGTERM)
        self._step = 0

    def save_checkpoint(self, filepath: Any, weights_only: bool | None = None, storage_options: Any = None) -> None:  # noqa: FBT001  # the Trainer's signature
        """As the Trainer's method; announces checkpoints from which a training can resume."""
        with self._run.steps.saving():
            self._save(filepath, weights_only, storage_options)
            if not weights_only:
                self._run.announce(self._trainer.global_step, filepath)

    def on_sanity_check_start(self, *_: Any) -> None:
        self._restore_sigterm()

    def on_train_start(self, trainer: Trainer, *_: Any) -> None:
        self._restore_sigterm()
        self._step = trainer.global_step
        _resume_at_next_epoch(trainer.fit_loop)
        if self._skip_batches and self._step:
            _skip_trained_batches(trainer)
        self._run.begin_loop()

    def on_train_batch_start(self, *_: Any) -> None:
        self._run.section(None)

    def on_train_batch_end(self, trainer: Trainer, *_: Any) -> None:
        if trainer.global_step == self._step:  # gradients accumulate, which no checkpoint holds
            return
        self._step = step = trainer.global_step
        last = step == trainer.max_steps or (trainer.is_last_batch and trainer.current_epoch + 1 == trainer.max_epochs)
        if self._run.stop_after(step, last=last):
            if self._run.announced != step:
                folder = getattr(trainer.checkpoint_callback, "dirpath", None) or trainer.default_root_dir
                self.save_checkpoint(f"{folder}/stop-step={step}-world={place_from().token}.ckpt", weights_only=False)
            self._run.stop()

    def on_validation_start(self, *_: Any) -> None:
        self._run.section(self._run.steps.paused())

    on_train_epoch_end = on_validation_start

    def on_train_end(self, *_: Any) -> None:
        self._run.end_loop()

    def _restore_sigterm(self) -> None:
        """Lightning's handler starts a broadcast in which the other nodes take no part, and saves nothing."""
        signal.signal(signal.SIGTERM, self._sigterm)


def _resume_at_next_epoch(loop: Any) -> None:
    """Corrects Lightning's counters after a checkpoint from the end of an epoch."""
    if loop.restarted_on_epoch_end:  # with max_steps, it would end that epoch again, and skip the next one's number
        loop.on_iteration_done()
        loop.epoch_loop.on_iteration_done()
        loop.epoch_progress.increment_completed()
    elif loop.restarted_mid_epoch and loop.epoch_progress.total.processed == loop.epoch_progress.total.started:
        loop.reset_restart_stage()  # the next epoch would not count as started, and every later restart would begin it anew


def _skip_trained_batches(trainer: Trainer) -> None:
    """Also begins the epoch again, because Lightning starts the loaders before it gives their samplers the restored epoch."""
    loop = trainer.fit_loop
    fetcher = loop._data_fetcher  # noqa: SLF001  # Lightning has no public access to the position in an epoch
    loaders = fetcher.combined_loader.flattened
    if not fetcher.length or any(hasattr(loader, "load_state_dict") for loader in loaders):
        return
    for loader in loaders:
        _set_sampler_epoch(loader, trainer.current_epoch)
    iter(fetcher)
    for _ in range(min(loop.epoch_loop.batch_progress.current.processed, fetcher.length) % fetcher.length):
        next(fetcher.iterator)
