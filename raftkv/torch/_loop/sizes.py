"""Reports the sizes that suit a training, from which the cluster decides on trials (raftkv.server.state.jobs.trials)."""

from dataclasses import replace

from raftkv.torch._loop.agreement import any_worker, world_rank, world_size
from raftkv.torch._loop.program import Program
from raftkv.training.batches import Batching, Split, divisors


def whole_batch_sizes(global_batch: int, batch_size: int, replicas: int) -> list[int]:
    """The numbers of workers at which each gets the program's own batches. `replicas`: of the model in this world."""
    batches, rest = divmod(global_batch, batch_size)
    if rest:
        return []
    return [each * world_size() // replicas for each in divisors(batches)]


class SizeReports:
    """For one training. The first worker reports for all, and only what has changed.

    The first report follows the workers' agreement on a checkpoint, so it also shows that all of them have reached the training.
    """

    def __init__(self, program: Program) -> None:
        self._program = program
        self._trained: list[int] = []
        self._whole_batch: list[int] = []
        self._own_in_step: list[int] = []
        """During the trial of a short step: the sizes at which it has the program's own batches."""
        self._short_steps: set[int] = set()
        """The samples of those that have begun in this world."""

    def set_trained(self, sizes: list[int]) -> None:
        """`sizes`: those at which all workers have finished a step, the latest last."""
        if sizes != self._trained:
            self._trained = sizes
            self._send()

    def set_batches(self, global_batch: int, batch_size: int, replicas: int) -> None:
        """As for `whole_batch_sizes`."""
        sizes = whole_batch_sizes(global_batch, batch_size, replicas)
        if sizes != self._whole_batch:
            self._whole_batch = sizes
            self._send()

    def begin_step(self, split: Split, step: int, first: Batching | None = None) -> None:
        """Makes this size a trial again for an epoch's short last step, if that has other batches than the program's own.

        A collective call, which communicates only at the first such step of a world.

        Args:
            split: Of this world.
            step: Counted from 0 in its epoch.
            first: The batching at which the framework cuts the batches itself, if there is one.
        """
        samples = split.samples_of(step)
        if not 0 < samples < split.global_batch or samples in self._short_steps:
            return
        self._short_steps.add(samples)
        own = [
            each for each in self._whole_batch if _is_own(replace(split, workers=each * split.workers // world_size()), first)
        ]
        if own and world_size() not in own:
            self._own_in_step = own
            self._send()
            any_worker(False)  # no worker fails before the cluster has the report

    def end_step(self) -> None:
        """Ends that trial. A collective call."""
        if self._own_in_step:
            any_worker(False)  # all have finished the step
            self._own_in_step = []
            self._send()

    def _send(self) -> None:
        trained, whole_batch = self._trained, self._whole_batch
        if self._own_in_step:
            trained, whole_batch = [each for each in trained if each in self._own_in_step], self._own_in_step
        if world_rank() == 0:
            self._program.report_sizes(trained, whole_batch)


def _is_own(split: Split, first: Batching | None) -> bool:
    """Whether the workers have equal batches in the short step, or those of the framework."""
    is_uncut = first is not None and (first.workers, first.batch_size) == (split.workers, split.batch_size)
    return is_uncut or split.workers == 1 or split.padded() == split
