"""Cuts an epoch into steps and batches for any number of workers.

A training keeps its global batch. So step n always trains the same samples of the epoch's order, and whatever counts steps keeps
its meaning: the learning rate's schedule, the last step, the intervals of checkpoints. A global batch of 8 and batches of at most 2:

    1 worker     [0 1] [2 3] [4 5] [6 7]     accumulates four batches
    2 workers    [0 1] [4 5]                 accumulates two
                 [2 3] [6 7]
    3 workers    [0]   [4]                   smaller batches, whose losses are weighted by their size
                 [1]   [5]
                 [2 3] [6 7]
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import islice
from typing import NamedTuple


def ceil_div(dividend: int, divisor: int) -> int:
    """The quotient, rounded up."""
    return -(-dividend // divisor)


def divisors(number: int) -> list[int]:
    """In ascending order."""
    return [each for each in range(1, number + 1) if number % each == 0]


class Batching(NamedTuple):
    """The factors of a global batch."""

    workers: int
    batch_size: int
    accumulation: int

    @property
    def global_batch(self) -> int:
        """The samples of a step."""
        return self.workers * self.batch_size * self.accumulation


class Position(NamedTuple):
    """The position of a training in its data."""

    epoch: int
    """Counted from 0."""
    samples: int
    """Of this epoch, trained by all workers together."""


@dataclass(frozen=True, slots=True)
class Split:
    """One worker's part of each step of an epoch."""

    samples: int
    """Of the epoch. Its last step may have fewer than `global_batch`."""
    global_batch: int
    batch_size: int
    """No batch is larger."""
    workers: int
    rank: int

    @property
    def accumulation(self) -> int:
        """The batches of a worker in a full step."""
        return ceil_div(self.global_batch, self.workers * self.batch_size)

    @property
    def steps(self) -> int:
        """The steps of the epoch."""
        return ceil_div(self.samples, self.global_batch)

    @property
    def placeholders(self) -> int:
        """The batches of a full step, on all workers together, for which no sample is left."""
        return max(0, self.accumulation * self.workers - self.global_batch)

    @property
    def batch_sizes(self) -> list[int]:
        """The one or two sizes that the batches of a full step have."""
        batches = self.accumulation * self.workers
        return sorted({max(1, self.global_batch // batches), ceil_div(self.global_batch, batches)})

    def __len__(self) -> int:
        """The batches of a worker in the epoch."""
        full, rest = divmod(self.samples, self.global_batch)
        return full * self.accumulation + self._batches_for(rest)

    def padded(self) -> Split:
        """With so many further samples that the batches of a short last step are equal, as DistributedSampler pads."""
        rest = self.samples % self.global_batch
        if not rest:
            return self
        return replace(self, samples=self.samples + -rest % (self._batches_for(rest) * self.workers))

    def samples_of(self, step: int) -> int:
        """The samples of a step, which is counted from 0 in its epoch."""
        return min(self.global_batch, self.samples - step * self.global_batch)

    def weights(self, step: int) -> list[float]:
        """The factors for the mean losses of this worker's batches. Summed, and averaged over workers, they give the step's mean."""
        samples = self.samples_of(step)
        return [len(part) * self.workers / samples for part in self._parts(samples)]

    def batches[Index](self, order: Iterable[Index]) -> Iterator[list[Index]]:
        """Yields this worker's batches. All workers need equally many, so an empty one has a placeholder, whose weight is 0."""
        remaining = iter(order)
        for step in range(self.steps):
            chunk = list(islice(remaining, self.samples_of(step)))
            for part in self._parts(self.samples_of(step)):
                yield chunk[part.start : part.stop] or chunk[:1]

    def _batches_for(self, samples: int) -> int:
        return ceil_div(samples * self.accumulation, self.global_batch)

    def _parts(self, samples: int) -> list[range]:
        parts = self._batches_for(samples) * self.workers
        return [range(part * samples // parts, (part + 1) * samples // parts) for part in range(self.rank, parts, self.workers)]

    def describe(self) -> str:
        """A line for the log."""
        size = self.batch_sizes[-1]
        text = f"the global batch stays {self.global_batch}: workers={self.workers}, batch<={size}, accumulation={self.accumulation}"
        if self.placeholders:
            text += (
                f". No sample is left for {self.placeholders} batches of each step, which compute a placeholder with weight 0."
                " A training with a larger global_batch would use all workers"
            )
        return text
