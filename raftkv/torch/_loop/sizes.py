"""Reports the sizes that suit a training, from which the cluster decides on trials (raftkv.server.state.jobs.trials)."""

from raftkv.client.loop_thread import run_on_loop
from raftkv.torch._loop.agreement import world_rank, world_size
from raftkv.torch._loop.program import Program
from raftkv.training.batches import divisors


def whole_batch_sizes(global_batch: int, batch_size: int, replicas: int) -> list[int]:
    """The numbers of workers at which each gets the program's own batches. `replicas`: of the model in this world."""
    batches, rest = divmod(global_batch, batch_size)
    if rest:
        return []
    return [each * world_size() // replicas for each in divisors(batches)]


class SizeReports:
    """For one training. The first worker reports for all, and only what has changed. No method is a collective call.

    The first report follows the workers' agreement on a checkpoint, so it also shows that all of them have reached the training.
    """

    def __init__(self, program: Program) -> None:
        self._program = program
        self._trained: list[int] = []
        self._whole_batch: list[int] = []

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

    def _send(self) -> None:
        if world_rank() == 0:
            worker = self._program.client.job()._inner  # noqa: SLF001 (no part of the public interface)
            run_on_loop(worker._report_sizes(self._trained, self._whole_batch))  # noqa: SLF001
