"""Lightning's training data in a world of any size: its batches, its accumulation, and the place in an epoch."""

import copy
import inspect
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

from lightning.fabric.utilities.distributed import DistributedSamplerWrapper
from lightning.pytorch.callbacks import GradientAccumulationScheduler
from torch.utils.data import BatchSampler, DataLoader, DistributedSampler, IterableDataset

from raftkv.errors import ConfigError, UnequalBatchesError
from raftkv.torch._adapters import lightning_private as private
from raftkv.torch._loop.digests import SAMPLES, is_exempt, way_out
from raftkv.torch._loop.generators import preserved
from raftkv.torch._loop.patching import replaced
from raftkv.torch._loop.program import log, log_once
from raftkv.torch._loop.sampler import (
    EpochOrder,
    Skipping,
    SplitBatches,
    first_batching,
    in_replicas,
    warn_of_other_batches,
    with_batches,
)
from raftkv.torch._loop.trained_indices import TrainedIndices
from raftkv.torch._loop.training import TrainingRun
from raftkv.training.batches import Batching, Split, ceil_div
from raftkv.training.manifest import Progress


class TrainingData:
    """Gives each step the samples that it has in the training's first world."""

    def __init__(self, trainer: Any, global_batch: int | None, run: TrainingRun, *, skip_batches: bool) -> None:
        self._trainer = trainer
        self._global_batch, self._limit_sizes = global_batch, run.limit_sizes
        self._run = run
        self.keep_batch_size = False
        self._skip_batches = skip_batches
        self.resumed: Progress | None = None
        self.accumulation = trainer.accumulate_grad_batches
        """As the program has set it, like the next two."""
        self._limit, self._val_interval = trainer.limit_train_batches, trainer.val_check_interval
        self._first: Batching | None = None
        self._batch_size = 1
        """Of the program's latest loader."""
        self._has_saved_loader = False
        """Whether the loader of the checkpoint's epoch has been requested."""
        self._own_settings: dict[str, Any] = {}
        """The program's `batch_settings`, while the Trainer has others."""
        self._workers = 1
        self.states = LoaderStates(trainer)
        self._indices = TrainedIndices()
        self._skipping: Skipping | None = None
        self._split: Split | None = None

    def setup_data(self, setup_data: Any) -> None:
        """Replaces the fit loop's method, which loads the data anew in some epochs."""
        if not private.needs_loader(self._trainer):
            return
        self._indices.resumed = None
        with ExitStack() as changes, self.returning_to_saved_size():

            def record_from_here(prepare_iterators: Any) -> None:
                prepare_iterators()
                changes.enter_context(self.recording())

            changes.enter_context(private.wrapped(self._trainer, "request loader", self._request))
            changes.enter_context(private.wrapped(self._trainer, "prepare iterators", record_from_here))
            setup_data()

    def recording(self, resumed: Progress | None = None) -> AbstractContextManager[None]:
        """For a block that starts the loaders. `resumed`: they skip the trained steps of that epoch."""
        self._indices.resumed = resumed
        loaders = [] if self.divides_samples() else private.training_loaders(self._trainer)
        return self._indices.recording(loaders, self._trainer.accumulate_grad_batches)

    def resume_loader(self, loaded_in: int | None) -> None:
        """Sets up the loader as of the epoch that has requested it. Lightning would count the epochs until a reload from this one."""
        loop, period = self._trainer.fit_loop, self._trainer.reload_dataloaders_every_n_epochs
        if loaded_in is None or not period:
            loop.setup_data()
        else:
            with replaced(loop.epoch_progress.current, completed=loaded_in):  # that is `current_epoch`
                loop.setup_data()
        self._has_saved_loader = True

    @contextmanager
    def returning_to_saved_size(self) -> Iterator[None]:
        """If the block refuses a world of another size, the next world has the size of the checkpoint, and the job does not fail."""
        try:
            yield
        except UnequalBatchesError:
            raise
        except ConfigError:
            if self.resumed is not None and self.resumed.workers not in {0, self._workers}:
                self._limit_sizes(
                    [self.resumed.workers * self._trainer.world_size // self._workers], "its checkpoint has that size"
                )
            raise

    def divides_samples(self) -> bool:
        """Whether raftkv decides which samples each worker gets."""
        return self._skipping is not None

    def limit_growth(self) -> None:
        """Once the loaders are set up: a node that joins must not stop a training that could not resume with it."""
        sizes = range(1, self._trainer.world_size + 1)
        if fixed := self._fixes_accumulation(self.accumulation):
            self._limit_sizes(sizes[-1:], f"{fixed} fixes the accumulation")
        elif self._skipping is None and self._skip_batches:
            self._limit_sizes(sizes, "its loader cannot continue an epoch on another number of workers")

    def check_untracked_samples(self) -> None:
        """A step that reads the loader itself may take any number of batches, so its place within an epoch is unknown."""
        parameters = inspect.signature(self._trainer.lightning_module.training_step).parameters
        if "dataloader_iter" not in parameters or is_exempt(SAMPLES):
            return
        text = (
            "a resume within an epoch, because samples are not tracked for training_step(dataloader_iter). If each call takes"
            f" exactly one batch, or if samples may be repeated or skipped, {way_out([SAMPLES])}"
        )
        if self.resumed is not None and self.resumed.epoch_step:
            raise ConfigError(f"refusing {text}")
        log_once(f"WARNING: raftkv will refuse {text}")

    def _request(self, request: Any) -> Any:
        """Returns the program's loader with Lightning's DistributedSampler, cut for this world."""
        trainer, loader = self._trainer, request()
        if isinstance(loader, DataLoader):
            loader = private.distributed(trainer, loader)
        replicas = trainer.distributed_sampler_kwargs or {}
        self._workers, size = replicas.get("num_replicas", 1), getattr(loader, "batch_size", None)
        whole = _whole_order(loader, self._workers, distributed=bool(replicas))
        size = loader.batch_sampler.batch_size if whole is not None else size
        if size is None and self._global_batch is not None:
            raise ConfigError("global_batch needs a single DataLoader with a batch_size")
        current = Batching(self._workers, size or 1, self.accumulation)
        if self._first is None:
            self.resumed = in_replicas(self.resumed, self._workers)
        first = self._first = self._in_first_world(current)
        self._batch_size = current.batch_size
        if first != current:
            self._own_settings = self._own_settings or batch_settings(trainer)
        else:
            vars(trainer).update(self._own_settings)
            self._own_settings = {}
        self._skipping = self._split = None
        self._run.sizes.set_batches(first.global_batch, current.batch_size, current.workers)
        if self.keep_batch_size:
            self._run.keep_batch_size(first.global_batch, current.batch_size, current.workers)
        if whole is not None:
            return self._cut(loader, whole, first, current, replicas.get("rank", 0))
        if first != current:
            accumulation, rest = divmod(first.global_batch, current.workers * current.batch_size)
            if rest:
                raise ConfigError(
                    f"cannot keep the global batch of {first} with {current.workers} workers: only the batches of a single"
                    " DataLoader with indices and a plain sampler can be cut anew. Use a number of workers that divides it"
                )
            self._accumulate(accumulation)
            if isinstance(self._limit, int):
                trainer.limit_train_batches = self._rescaled(self._limit)
            log(f"the global batch stays the same: workers={current.workers}, accumulation={accumulation}")
            warn_of_other_batches(current._replace(accumulation=accumulation), current)
        return loader

    def _in_first_world(self, current: Batching) -> Batching:
        """The batching that the first world would have with this loader. A program may change its batch size between epochs."""
        first = first_batching(current, self.resumed, self._global_batch)
        if self._global_batch is not None:
            return self._first or first
        if self.resumed is None:
            return current
        if self._has_saved_loader and self._first is not None:
            if current.workers == first.workers:
                return current
            # The program's batch size may depend on the number of workers, so only its changes count.
            return first._replace(batch_size=ceil_div(self._first.batch_size * current.batch_size, self._batch_size))
        reloads = self._trainer.reload_dataloaders_every_n_epochs
        continues_epoch = self.resumed.epoch_step and self.resumed.epoch - self._trainer.current_epoch < reloads
        if reloads and current.workers == first.workers and not continues_epoch:
            return current
        return first

    def _cut(self, loader: DataLoader, whole: Any, first: Batching, current: Batching, rank: int) -> DataLoader:
        loop, drop_last = self._trainer.fit_loop, loader.batch_sampler.drop_last
        seed = int(os.environ.get("PL_GLOBAL_SEED", "0"))
        order = EpochOrder(whole, seed, lambda: loop.epoch_progress.current.processed, self._indices, first.global_batch)
        even = isinstance(loader.sampler, DistributedSampler) and loader.sampler.drop_last
        if first == current:
            mine = DistributedSamplerWrapper(order, current.workers, rank, shuffle=False, drop_last=even)
            batches = BatchSampler(mine, current.batch_size, drop_last)
        else:
            samples = self._samples(len(order), first, even=even, drop_last=drop_last)
            self._split = split = Split(samples, first.global_batch, current.batch_size, current.workers, rank)
            if self.keep_batch_size:
                self._split = split = split.padded()
            batches, self._trainer.limit_train_batches = SplitBatches(order, split), 1.0
            self._accumulate(split.accumulation)
            log(split.describe())
            warn_of_other_batches(split, current)
        self._skipping = Skipping(batches)
        return with_batches(loader, self._skipping)

    def _samples(self, length: int, first: Batching, *, even: bool, drop_last: bool) -> int:
        """The samples of an epoch in the first world, without its padding."""
        each = length // first.workers if even else ceil_div(length, first.workers)
        batches = each // first.batch_size if drop_last else ceil_div(each, first.batch_size)
        if isinstance(self._limit, float):
            batches = int(batches * self._limit)
        samples = min(length, each * first.workers, batches * first.batch_size * first.workers)
        return min(samples, self._limit * first.global_batch // self.accumulation) if isinstance(self._limit, int) else samples

    def _fixes_accumulation(self, accumulation: int) -> str:
        """What keeps raftkv from setting this one; empty: nothing."""
        trainer = self._trainer
        obstacles = {
            "the strategy": trainer.strategy.handles_gradient_accumulation,
            "GradientAccumulationScheduler": any(isinstance(each, GradientAccumulationScheduler) for each in trainer.callbacks),
            "manual optimization": not trainer.lightning_module.automatic_optimization and accumulation != self.accumulation,
        }
        return next((name for name, present in obstacles.items() if present), "")

    def _accumulate(self, accumulation: int) -> None:
        trainer = self._trainer
        if name := self._fixes_accumulation(accumulation):
            raise ConfigError(
                f"cannot keep the global batch of {self._first}: {name} fixes the accumulation. Resume with that size"
            )
        trainer.accumulate_grad_batches = accumulation
        if isinstance(self._val_interval, int):
            trainer.val_check_interval = self._rescaled(self._val_interval)
            if self._split is not None and trainer.check_val_every_n_epoch is not None:
                trainer.val_check_interval = min(trainer.val_check_interval, len(self._split))

    def _rescaled(self, batches: int) -> int:
        """A number of batches that the program has set, as many steps in this world."""
        return int(max(1, batches * self._trainer.accumulate_grad_batches // self.accumulation))

    def check_schedulers(self) -> None:
        """Raises ConfigError for a scheduler that counts batches instead of steps, if their ratio has changed."""
        counts_batches = any(each.interval == "step" and each.frequency > 1 for each in self._trainer.lr_scheduler_configs)
        if counts_batches and self._first is not None and self._accumulates_anew:
            raise ConfigError(f"a scheduler with a `frequency` counts batches: it needs the accumulation of {self._first}")

    @property
    def _accumulates_anew(self) -> bool:
        return self._split is not None and self._split.accumulation != self.accumulation

    def before_batch(self) -> None:
        """A collective call."""
        self.states.before_batch()
        if (split := self._split) is not None:
            step = self._trainer.fit_loop.epoch_loop.batch_progress.current.ready // split.accumulation
            self._run.sizes.begin_step(split, step, self._first)

    def weight(self, batch: int) -> float:
        """The factor for the loss of a batch of this epoch.

        Lightning divides each loss by the accumulation, also in a last step with fewer batches. In the first world, that step
        therefore has only a share of its mean gradient.
        """
        if (split := self._split) is None or (first := self._first) is None:
            return 1.0
        step, index = divmod(batch, split.accumulation)
        share = ceil_div(split.samples_of(step), first.workers * first.batch_size) / first.accumulation
        return split.weights(step)[index] * split.accumulation * share

    def progress(self) -> Progress:
        """Where the training stands. The gradients of an unfinished step are in no checkpoint, so its batches do not count."""
        trainer, epochs = self._trainer, self._trainer.fit_loop.epoch_progress.current
        step = finished_steps(trainer, trainer.accumulate_grad_batches) if epochs.started > epochs.processed else 0
        with replaced(trainer, should_stop=False):  # a resumed training goes on with the epoch
            end_due = bool(step and trainer.fit_loop.epoch_loop.done)
        return Progress(
            self._workers, self._first, epochs.processed, step, indices=self._indices.after(step), epoch_end_due=end_due
        )

    def move_to(self, resumed: Progress, fetcher: Any) -> int:
        """Starts the loaders after the trained steps of the epoch, and returns the number of their batches."""
        trainer, loaders = self._trainer, fetcher.combined_loader.flattened
        batches = int(min(resumed.epoch_step * trainer.accumulate_grad_batches, trainer.num_training_batches))
        skip = batches if self._skip_batches and batches < trainer.num_training_batches else 0
        if skip and self._skipping is None and resumed.workers not in {0, self._workers}:
            raise ConfigError(
                f"cannot resume within an epoch on {self._workers} workers instead of {resumed.workers}: it is unknown which samples"
                " this loader has given to each. Resume with that size, or pass skip_batches=False if the loader finds its own place"
            )
        for loader in loaders:
            private.set_sampler_epoch(loader, resumed.epoch)
        if any(hasattr(loader, "load_state_dict") for loader in loaders):
            were_pending = private.load_pending_states(trainer, fetcher)
            if self.states.load(fetcher, begins_epoch=not resumed.epoch_step) or were_pending:
                iter(fetcher)
            return batches
        recording = self.recording(resumed if skip else None)
        if self._skipping is not None:
            with recording, replaced(self._skipping, skip=skip):
                iter(fetcher)
        else:
            with recording:
                iter(fetcher)
            for _ in range(skip):
                next(fetcher)
            fetcher.fetched -= skip
        return batches


class LoaderStates:
    """The states of torchdata's StatefulDataLoaders after the last trained batch.

    Lightning saves their current states. That of a stream is one batch ahead, so a resume would skip that batch. That at the end of
    an epoch has not seen the end of the data, so the next epoch would be empty.
    """

    def __init__(self, trainer: Any) -> None:
        self._trainer = trainer
        self._states: list[Any] = []

    def before_batch(self) -> None:
        """If the batch was read ahead, the loaders now stand behind it."""
        self._states = self._current() if private.has_prefetched(self._trainer) else []

    def end_epoch(self) -> None:
        """A planned stop may save after the next epoch has started the loaders again."""
        if not private.has_prefetched(self._trainer):
            self._states = self._current()

    def write(self, checkpoint: dict[str, Any]) -> None:
        """Replaces the states that Lightning has put there."""
        if self._states and self._loaders():
            private.of_fit_loop(checkpoint)["combined_loader"] = self._states

    def read(self, checkpoint: dict[str, Any]) -> None:
        """The checkpoint has this rank's states by now."""
        self._states = copy.deepcopy(private.of_fit_loop(checkpoint).get("combined_loader", []))

    def load(self, fetcher: Any, *, begins_epoch: bool) -> bool:
        """Returns whether there are such loaders. Their next iteration then has the next batch to train."""
        if not self._states or not (loaders := self._loaders()):
            return False
        for loader, state in zip(loaders, self._states, strict=True):
            loader.load_state_dict(copy.deepcopy(state))
        if begins_epoch and not all(state.get("_iterator_finished") for state in self._states):
            with preserved():
                iter(fetcher)  # the rest of the last epoch
        return True

    def _current(self) -> list[Any]:
        return [copy.deepcopy(each.state_dict()) for each in self._loaders()]

    def _loaders(self) -> list[Any]:
        """Another class may count the trained batches by itself."""
        loaders = [each for each in private.training_loaders(self._trainer) if hasattr(each, "load_state_dict")]
        return loaders if all(each.load_state_dict.__module__.startswith("torchdata.stateful_") for each in loaders) else []


def batch_settings(trainer: Any) -> dict[str, Any]:
    """The Trainer's settings that count batches."""
    return {name: getattr(trainer, name) for name in ("accumulate_grad_batches", "limit_train_batches", "val_check_interval")}


def _whole_order(loader: Any, workers: int, *, distributed: bool) -> Any:
    """A sampler of the loader's samples on all workers together; None: the loader does not show them."""
    if not isinstance(loader, DataLoader) or isinstance(loader.dataset, IterableDataset) or hasattr(loader, "load_state_dict"):
        return None
    if type(loader).__iter__ is not DataLoader.__iter__:  # it may not use its batch sampler
        return None
    sampler: Any = getattr(loader.batch_sampler, "sampler", None)
    if type(loader.batch_sampler) is not BatchSampler or not hasattr(sampler, "__len__"):
        return None
    if type(sampler) in {DistributedSampler, DistributedSamplerWrapper} and sampler.num_replicas == workers:
        whole = copy.copy(sampler)
        whole.num_replicas, whole.rank = 1, 0
        whole.num_samples = whole.total_size = len(sampler.dataset)
        whole.generator = getattr(private.wrapped_sampler(sampler), "generator", None)  # for EpochOrder to seed
        return whole
    return None if distributed else sampler


def finished_steps(trainer: Any, accumulation: int) -> int:
    """Of the current epoch, whose last step may have fewer batches."""
    batches = trainer.fit_loop.epoch_loop.batch_progress
    done: int = batches.current.processed
    return ceil_div(done, accumulation) if batches.is_last_batch and done == batches.current.ready else done // accumulation
