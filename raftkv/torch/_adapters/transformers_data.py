"""The samples of each step of Hugging Face's Trainer, in worlds of any size.

The Trainer derives its position in the data and its learning rate from the number of the step. That stays right in a world of
another size, because each step keeps its samples (raftkv.training.batches).

    loader                                      in a world of another size
    cuts one order of all samples               its batches are cut anew
    deals one stream to all workers             the accumulation changes, so the workers must divide a step's batches
    gives each worker a part of its own         the same, but only between epochs
    has batches that the trainer rearranges     refused, because the samples of a step are unknown
"""

from collections import deque
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any

import transformers
from accelerate.data_loader import BatchSamplerShard, DataLoaderDispatcher, DataLoaderShard
from torch.utils.data import BatchSampler, IterableDataset
from transformers import Trainer
from transformers.trainer_utils import has_length

from raftkv.errors import ConfigError
from raftkv.torch._adapters import transformers_private as private
from raftkv.torch._loop.digests import SAMPLES, is_exempt, way_out
from raftkv.torch._loop.patching import is_older
from raftkv.torch._loop.program import log
from raftkv.torch._loop.sampler import (
    EpochOrder,
    SplitBatches,
    first_batching,
    in_replicas,
    warn_of_other_batches,
    with_batches,
)
from raftkv.torch._loop.trained_indices import TrainedIndices
from raftkv.torch._loop.training import TrainingRun
from raftkv.training.batches import Batching, Split, ceil_div, divisors
from raftkv.training.manifest import Manifest, Progress

OLDEST = private.TRANSFORMERS.oldest
"""Earlier releases count the steps of an epoch in other ways, so they train at a fixed size only."""
_OPT_OUT = "Resume with the earlier size and data, or set ignore_data_skip=True to begin the epoch anew"


class TrainerData:
    """Gives each step the samples that it has in the training's first world."""

    def __init__(
        self,
        trainer: Trainer,
        run: TrainingRun,
        resumed: Manifest | None,
        global_batch: int | None,
        *,
        keep_batch_size: bool = False,
    ) -> None:
        self._keep_batch_size = keep_batch_size
        self._run = run
        self._trainer = trainer
        self._resumed = resumed
        self._global_batch = global_batch
        self._accumulation = trainer.args.gradient_accumulation_steps
        """As the program has set it."""
        self._order: EpochOrder | None = None
        self._split: Split | None = None
        self._indices = TrainedIndices()
        self._unordered: list[Any] = []
        """The loader, if the program decides about its order."""
        self._epoch_step = 0
        self._weights: list[float] = []
        """Of the remaining batches of this step."""
        self._stream: Any = None
        """The loader, if it has no length."""
        self._after_last_step = Progress()
        """The position in that stream."""
        self._must_skip = False
        self.progress = Progress()

    def loader(self, get_train_dataloader: Any) -> Any:
        """Replaces the Trainer's method."""
        trainer, args = self._trainer, self._trainer.args
        if is_older(transformers.__version__, OLDEST):
            self._keep_size()
            return get_train_dataloader()
        args.gradient_accumulation_steps = self._accumulation  # the order of group_by_length depends on it
        loader, size = get_train_dataloader(), private.batch_size(trainer)
        workers = trainer.get_total_train_batch_size(args) // (size * self._accumulation)
        current = Batching(1 if trainer.accelerator.split_batches else workers, size, self._accumulation)
        resumed = None if self._resumed is None else in_replicas(self._resumed.progress, workers)
        if resumed is not None and resumed.batching is None and trainer.accelerator.split_batches:
            resumed = replace(resumed, workers=1)
        first = first_batching(current, resumed, self._global_batch)
        if obstacle := _obstacle_to_batching(trainer, loader):
            self._keep_batching(obstacle, first, current)
            first = current
        self._run.sizes.set_batches(first.global_batch, current.batch_size, current.workers)
        self._order = self._split = None
        if (batches := _plain_batches(loader, current.workers)) is not None:
            self._cut(loader, batches, first, current)
        elif not obstacle:
            self._limit_sizes(loader, first, current, resumed)
            self._accumulate(loader, first, current)
        self._unordered = [getattr(loader, "base_dataloader", loader)] if self._order is None else []
        steps = ceil_div(len(loader), args.gradient_accumulation_steps) if has_length(loader) else 0
        self.progress = Progress(current.workers, first, epoch_steps=steps)
        if resumed is not None and not args.ignore_data_skip:
            self._check(loader, resumed)
            self._indices.resumed = resumed
        self._stream = None if steps else loader
        return loader

    def _keep_batching(self, obstacle: str, first: Batching, current: Batching) -> None:
        workers, rest = divmod(first.global_batch * self._trainer.args.world_size, current.global_batch)
        if not rest:
            self._run.limit_sizes([workers], obstacle)
        if first.global_batch != current.global_batch:
            raise ConfigError(
                f"cannot keep the global batch of {first.global_batch}, because {obstacle}. Set the batch size and the"
                f" accumulation so that {current.workers} workers train that many samples in a step, or use the earlier size"
            )

    def _keep_size(self) -> None:
        args, upgrade = self._trainer.args, f"transformers {OLDEST} or later, and this is {transformers.__version__}"
        if self._global_batch is not None:
            raise ConfigError(f"global_batch needs {upgrade}")
        workers = 0 if self._resumed is None else self._resumed.progress.workers
        if not args.ignore_data_skip:
            self._run.limit_sizes([workers or args.world_size], f"another size needs {upgrade}")
        if workers not in {0, args.world_size} and not args.ignore_data_skip:
            raise ConfigError(f"resuming on {args.world_size} workers instead of {workers} needs {upgrade}. {_OPT_OUT}")
        first = None if self._resumed is None else self._resumed.progress.batching
        if first is not None and first.global_batch != args.world_size * args.train_batch_size * self._accumulation:
            raise ConfigError(f"keeping the global batch of {first.global_batch} needs {upgrade}")
        log(f"WARNING: this job cannot change its size. That needs {upgrade}")
        self.progress = Progress(args.world_size)

    def _cut(self, loader: Any, batches: BatchSampler, first: Batching, current: Batching) -> None:
        args, length = self._trainer.args, len(batches.sampler)
        seed = args.seed if args.data_seed is None else args.data_seed
        self._order = batches.sampler = EpochOrder(
            batches.sampler, seed, lambda: self.progress.epoch, self._indices, first.global_batch
        )
        if self._keep_batch_size:
            self._run.keep_batch_size(first.global_batch, current.batch_size, current.workers)
        if first == current:
            return
        samples, dealt = length, first.workers * first.batch_size
        if batches.drop_last:
            samples -= length % dealt
        elif first.workers > 1 and self._trainer.accelerator.even_batches:  # each worker has got a full last batch
            samples += -length % dealt
        rank = getattr(loader.batch_sampler, "process_index", 0)
        self._split = split = Split(samples, first.global_batch, current.batch_size, current.workers, rank)
        if self._keep_batch_size:
            self._split = split = split.padded()
        loader.base_dataloader = with_batches(loader.base_dataloader, SplitBatches(self._order, split))
        args.gradient_accumulation_steps = split.accumulation
        log(split.describe())
        warn_of_other_batches(split, current)

    def _limit_sizes(self, loader: Any, first: Batching, current: Batching, resumed: Progress | None) -> None:
        """For a loader whose batches cannot be cut anew. Comes before each refusal, so that the job can form a world that fits."""
        args = self._trainer.args
        replica = args.world_size // current.workers  # more than one worker with tensor parallelism
        if self._trainer.accelerator.split_batches:
            self._run.limit_sizes(divisors(current.batch_size), "split_batches divides each batch among the workers")
        elif _is_one_stream(loader) or args.ignore_data_skip:
            sizes = [each * replica for each in divisors(first.global_batch // current.batch_size)]
            self._run.limit_sizes(sizes, f"the batches of {_kind(loader)} cannot be cut anew")
        else:
            workers = current.workers
            if resumed is not None and resumed.workers and (resumed.epoch_step or not resumed.epoch_steps):
                workers = resumed.workers
            self._run.limit_sizes([workers * replica], f"each worker reads its own part of {_kind(loader)}")

    def _accumulate(self, loader: Any, first: Batching, current: Batching) -> None:
        accumulation, rest = divmod(first.global_batch, current.workers * current.batch_size)
        if rest:
            raise ConfigError(
                f"cannot keep the global batch of {first.global_batch} with {current.workers} workers and batches of"
                f" {current.batch_size}: the batches of {_kind(loader)} cannot be cut anew. Use a number of workers that divides it"
            )
        args = self._trainer.args
        args.gradient_accumulation_steps = accumulation
        if first != current:
            log(f"the global batch stays {first.global_batch}: workers={current.workers}, accumulation={accumulation}")
            warn_of_other_batches(current._replace(accumulation=accumulation), current)

    def _check(self, loader: Any, resumed: Progress) -> None:
        assert self._resumed is not None
        now, step = self.progress, self._resumed.step
        if resumed.epoch_steps not in {0, now.epoch_steps} and not is_exempt(SAMPLES):
            raise ConfigError(
                f"an epoch had {resumed.epoch_steps} steps, and now has {now.epoch_steps}, so the next samples would differ."
                f" Use the same data. To accept that, {way_out([SAMPLES])}"
            )
        if not now.epoch_steps and resumed.epoch and not resumed.epoch_step:
            raise ConfigError(
                f"cannot resume: an earlier raftkv has saved no position in this pass over the stream. {_OPT_OUT}"
            )
        within_epoch = not now.epoch_steps or step % now.epoch_steps
        if within_epoch and resumed.workers not in {0, now.workers} and self._order is None and not _is_one_stream(loader):
            raise ConfigError(
                f"cannot resume within an epoch on {now.workers} workers instead of {resumed.workers}: it is unknown which samples"
                f" {_kind(loader)} has given to each. {_OPT_OUT}"
            )

    def begin(self, step: int) -> None:
        """The training begins after this step."""
        epoch, epoch_step = divmod(step, self.progress.epoch_steps) if self.progress.epoch_steps else (0, 0)
        skips = not self._trainer.args.ignore_data_skip
        if self._stream is not None and self._resumed is not None and skips:
            epoch = self._resumed.progress.epoch
            epoch_step = self._resumed.progress.epoch_step if epoch else step
            self._must_skip = epoch > 0
        self.progress = replace(self.progress, epoch=epoch)
        self._epoch_step = epoch_step if skips else 0
        self._after_last_step = replace(self.progress, epoch_step=self._epoch_step)

    def recording(self) -> AbstractContextManager[None]:
        """For the block in which the Trainer begins to read an epoch."""
        return self._indices.recording(self._unordered, self._trainer.args.gradient_accumulation_steps)

    def skip_batches(self, skip_first_batches: Any, loader: Any, batches: int = 0) -> Any:
        """Replaces accelerate's function. The Trainer takes all steps over a stream for steps of its first pass."""
        if not self._must_skip:
            return skip_first_batches(loader, batches)
        self._must_skip = False
        if not hasattr(loader.dataset, "set_epoch"):  # it may count its passes itself
            log(f"reading {self.progress.epoch} earlier passes over the stream, because it has no set_epoch()")
            for _ in range(self.progress.epoch):
                deque(loader, maxlen=0)
        rest = skip_first_batches(loader, self._epoch_step * self._trainer.args.gradient_accumulation_steps)
        for each in (loader, rest):
            if hasattr(each, "set_epoch"):
                each.set_epoch = partial(self._set_epoch, each.set_epoch)
        return rest

    def _set_epoch(self, set_epoch: Any, _since_resume: int) -> None:
        set_epoch(self.progress.epoch)

    def step_done(self) -> None:
        """Advances the position in the epoch."""
        self._epoch_step += 1
        if self._stream is not None:
            self._after_last_step = replace(self.progress, epoch_step=self._epoch_step)

    def end_epoch(self) -> None:
        """The next iteration of the loader is of the next epoch."""
        self._indices.resumed = None
        self.progress, self._epoch_step = replace(self.progress, epoch=self.progress.epoch + 1), 0

    def at(self, step: int) -> Progress:
        """The progress after a step."""
        if not self.progress.epoch_steps:
            return self.progress if self._stream is None else self._after_last_step
        epoch, epoch_step = divmod(step, self.progress.epoch_steps)
        return replace(self.progress, epoch=epoch, epoch_step=epoch_step, indices=self._indices.after(epoch_step))

    def begin_step(self) -> None:
        """Its batches are read."""
        if self._split is not None:
            self._run.sizes.begin_step(self._split, self._epoch_step, self.progress.batching)

    def weigh(self, *, by_items: bool) -> None:
        """Sets the factors for the losses of the next step; `by_items`: whether the Trainer divides them by the step's tokens."""
        if self._must_skip:
            raise ConfigError(f"cannot resume: this trainer finds its place only in the first pass over a stream. {_OPT_OUT}")
        if (split := self._split) is None:
            return
        weights, samples = split.weights(self._epoch_step), split.samples_of(self._epoch_step)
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


def _obstacle_to_batching(trainer: Trainer, loader: Any) -> str:
    """Why the batch size and the accumulation must stay as the program has set them; empty: they may change."""
    if trainer.is_deepspeed_enabled:
        return "DeepSpeed cannot change its batching"
    name, size = type(trainer).__name__, private.batch_size(trainer)
    loaded = getattr(getattr(loader, "batch_sampler", None), "batch_size", None)
    if loaded not in {None, size} and not trainer.accelerator.split_batches:
        return f"{name} loads batches of {loaded} samples, although its arguments say {size}"
    if private.overrides(trainer, "get_train_dataloader") and private.overrides(trainer, private.PREPARE_BATCH):
        return f"{name} loads and prepares its batches itself"
    return ""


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
