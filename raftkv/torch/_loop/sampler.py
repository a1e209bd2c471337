"""Batch samplers that continue an epoch on any number of workers. raftkv.training.batches has the arithmetic."""

import copy
import random
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from itertools import chain, count, cycle, islice
from typing import Any

import torch
from torch.utils.data import DataLoader

from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import world_rank, world_size
from raftkv.torch._loop.generators import preserved
from raftkv.torch._loop.program import log_once
from raftkv.torch._loop.torch_private import forget_iterator
from raftkv.torch._loop.trained_indices import TrainedIndices
from raftkv.training.batches import Batching, Position, Split
from raftkv.training.manifest import Progress

SEEDED_INDICES = 1000
"""Of each epoch. The orders of saved trainings depend on this number."""
ELASTIC_SAMPLERS: weakref.WeakValueDictionary[int, ElasticSampler] = weakref.WeakValueDictionary()
"""Those of this process, for `checkpoint.save` and `load`, which get no loader."""


class EpochOrder:
    """A sampler's order of all samples, as a function of the epoch alone: the same on all workers, and after a restart."""

    def __init__(self, sampler: Any, seed: int, epoch: Callable[[], int], indices: TrainedIndices, global_batch: int) -> None:
        self._sampler = sampler
        self._seed = seed
        self._epoch = epoch
        self._indices = indices
        self._global_batch = global_batch

    def __len__(self) -> int:
        return len(self._sampler)

    def __iter__(self) -> Iterator[Any]:
        epoch = self._epoch()
        if hasattr(self._sampler, "set_epoch"):
            self._sampler.set_epoch(epoch)
        if isinstance(generator := getattr(self._sampler, "generator", None), torch.Generator):
            generator.manual_seed(self._seed + epoch)
        with _seeded(self._seed + epoch):  # samplers shuffle when they are asked for their first index
            rest = iter(self._sampler)
            first = list(islice(rest, SEEDED_INDICES))
        return self._indices.record("order", self._global_batch, chain(first, rest))


@contextmanager
def _seeded(seed: int) -> Iterator[None]:
    """Seeds the global generators of torch, Python and NumPy for a block."""
    with preserved():
        torch.default_generator.manual_seed(seed)
        random.seed(seed)
        if numpy := sys.modules.get("numpy"):
            numpy.random.seed(seed % 2**32)
        yield


@contextmanager
def _branched(step: int) -> Iterator[None]:
    """Undoes a block's draws from torch's generator. They differ from its next draws, and from those of a block at another step."""
    with preserved():
        torch.default_generator.manual_seed(int(torch.randint(2**31, (), device="cpu")) + step)
        yield


class SplitBatches:
    """The batch sampler of a `Split`. If that has more samples than the order, the first ones are repeated, as Accelerate pads."""

    def __init__(self, order: EpochOrder, split: Split) -> None:
        self.sampler = order
        self.batch_size = split.batch_size
        self._split = split

    def __len__(self) -> int:
        return len(self._split)

    def __iter__(self) -> Iterator[list[Any]]:
        order = iter(self.sampler)
        repeated = [*islice(order, max(0, self._split.samples - len(self.sampler)))]
        yield from self._split.batches(chain(repeated, order, cycle(repeated)))


class Skipping:
    """A batch sampler whose iterations leave out the first `skip` batches, without reading their samples."""

    def __init__(self, batches: Any) -> None:
        self._batches = batches
        self.skip = 0

    def __len__(self) -> int:
        return len(self._batches)

    def __iter__(self) -> Iterator[list[Any]]:
        return islice(self._batches, self.skip, None)


class UnseededBatches:
    """The wrapper of a batch sampler in a loader that was pickled under 0.3."""

    _batches: Sequence[list[Any]]

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("_batches"), name)

    def __len__(self) -> int:
        return len(self._batches)

    def __iter__(self) -> Iterator[list[Any]]:
        return iter(self._batches)


def with_batches(loader: Any, batches: Iterable[list[Any]]) -> Any:
    """A copy of a DataLoader with another batch sampler. Calling its class instead would need the arguments of subclasses."""
    other = copy.copy(loader)
    vars(other).update(batch_sampler=batches)
    forget_iterator(other)
    return other


class ElasticSampler:
    """A `batch_sampler` for a loop of your own, with which each step trains the same samples on any number of workers.

        sampler = ElasticSampler(data, global_batch=256, batch_size=32)
        loader = DataLoader(data, batch_sampler=sampler)

    Pass the loader to `raftkv.torch.checkpoint.steps`, or read it with `read`.
    """

    def __init__(  # as DistributedSampler
        self,
        dataset: Sized,
        *,
        global_batch: int,
        batch_size: int | None = None,
        shuffle: bool = True,
        seed: int = 0,
        drop_last: bool = False,
        num_replicas: int | None = None,
        rank: int | None = None,
    ) -> None:
        """Makes no collective call.

        Args:
            dataset: Has a length, and is read by index.
            global_batch: The samples of a step, on all workers together.
            batch_size: The most samples that a worker takes at once; None: its whole part of a step.
            shuffle: Whether each epoch has a random order.
            seed: Of that order; the same on all workers.
            drop_last: Leaves out the last step of an epoch if it is not full.
            num_replicas: The workers that share the data; None: all.
            rank: This worker's number among them.
        """
        if isinstance(dataset, torch.utils.data.IterableDataset) or not isinstance(dataset, Sized):
            raise ConfigError("ElasticSampler needs a dataset with a length and indices: keep a stream's position in the state")
        if global_batch < 1 or (batch_size is not None and batch_size < 1):
            raise ConfigError(f"global_batch={global_batch}, batch_size={batch_size}: write at least 1")
        samples = len(dataset) - (len(dataset) % global_batch if drop_last else 0)
        if not samples:
            raise ConfigError(f"a dataset of {len(dataset)} samples has no step with global_batch={global_batch}")
        workers = world_size() if num_replicas is None else num_replicas
        rank = world_rank() if rank is None else rank
        if not 0 <= rank < workers:
            raise ConfigError(f"rank={rank}, num_replicas={workers}: the rank must be at least 0, and below num_replicas")
        self.split = Split(samples, global_batch, batch_size or global_batch, workers, rank)
        self.has_batch_size = batch_size is not None
        self.fingerprint = f"{len(dataset)} samples, shuffle={shuffle}, seed={seed}, drop_last={drop_last}"
        """Everything that decides about the order."""
        self._length, self._seed = len(dataset), seed if shuffle else None
        self._step = 0
        ELASTIC_SAMPLERS[id(self)] = self

    @property
    def steps_per_epoch(self) -> int:
        """The same on any number of workers."""
        return self.split.steps

    def position(self, step: int) -> Position:
        """The position after this many steps."""
        epoch, steps = divmod(step, self.steps_per_epoch)
        return Position(epoch, steps * self.split.global_batch)

    def seek(self, position: Position) -> None:
        """Iterations begin at this position from now on, and end with its epoch."""
        steps, rest = divmod(position.samples, self.split.global_batch)
        if rest or not 0 <= steps < self.steps_per_epoch:
            raise ConfigError(f"no step of {self.split.global_batch} samples begins at {position}")
        self._step = position.epoch * self.steps_per_epoch + steps

    def set_epoch(self, epoch: int) -> None:
        """As DistributedSampler's. Keeps a position within that epoch."""
        if epoch != self.position(self._step).epoch:
            self.seek(Position(epoch, 0))

    def read(self, loader: DataLoader, first_step: int = 0) -> Iterator[list[tuple[Any, float]]]:
        """Yields this worker's batches of each step, epoch after epoch, each with the factor for its mean loss."""
        for epoch in count(self.position(first_step).epoch):
            first = max(0, first_step - epoch * self.steps_per_epoch)
            self.seek(Position(epoch, first * self.split.global_batch))
            has_drawn = first or (epoch and getattr(loader, "persistent_workers", False))
            with _branched(first_step) if has_drawn else nullcontext():  # a new iterator draws a seed for its processes
                batches = iter(loader)
            for step in range(first, self.steps_per_epoch):
                yield [(next(batches), weight) for weight in self.split.weights(step)]

    def __len__(self) -> int:
        return len(self.split) - self._skipped()

    def __iter__(self) -> Iterator[list[int]]:
        order: Iterable[int] = range(self._length)
        if self._seed is not None:
            generator = torch.Generator().manual_seed(self._seed + self.position(self._step).epoch)
            order = torch.randperm(self._length, generator=generator, device="cpu").tolist()
        order = chain(order, cycle(order))  # for a padded split
        return islice(self.split.batches(order), self._skipped(), None)

    def _skipped(self) -> int:
        return self._step % self.steps_per_epoch * self.split.accumulation


def in_replicas(resumed: Progress | None, replicas: int) -> Progress | None:
    """A checkpoint without a manifest counts all its workers. With tensor parallelism only `replicas` of this world's have batches."""
    if resumed is None or resumed.batching is not None or not resumed.workers:
        return resumed
    return replace(resumed, workers=max(1, resumed.workers * replicas // world_size()))


def first_batching(current: Batching, resumed: Progress | None, global_batch: int | None) -> Batching:
    """The batching that defines a training's steps. Raises ConfigError if `global_batch` contradicts the checkpoint."""
    if global_batch is not None and global_batch < 1:
        raise ConfigError(f"global_batch={global_batch}: write at least 1")
    if resumed is None:
        return current if global_batch is None or global_batch == current.global_batch else Batching(1, global_batch, 1)
    first = resumed.batching or current._replace(workers=resumed.workers or current.workers)
    if global_batch not in {None, first.global_batch}:
        raise ConfigError(
            f"cannot resume with global_batch={global_batch}: the checkpoint counts steps of {first.global_batch} samples."
            " Use that value, or load only the weights into a new training"
        )
    return first


def warn_of_other_batches(now: Split | Batching, before: Split | Batching) -> None:
    """`before`: the batches that the program has set, or has had."""
    if _batches_of(now) != _batches_of(before):
        log_once(
            f"WARNING: to keep the global batch, each worker trains {_batches_of(now)} in a step, instead of {_batches_of(before)}."
            " That changes all that happens once for each batch or across a batch, such as an average of the weights in a hook,"
            " batch statistics, and the weighting of an epoch's short last step. To forbid it, give torchrun a fixed --nnodes at"
            " which the program's own settings make the global batch. keep_batch_size=True lets only the accumulation change"
        )


def _batches_of(step: Split | Batching) -> str:
    sizes = step.batch_sizes if isinstance(step, Split) else [step.batch_size]
    batches = "1 batch" if step.accumulation == 1 else f"{step.accumulation} batches"
    return f"{batches} of {' or '.join(map(str, sizes))} samples"
