"""Decides with the other workers when a training stops for a notice: after a step, or within an evaluation."""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Self

import torch.distributed as dist

from raftkv.client.jobs.blocking import BlockingPreemption
from raftkv.torch._loop.agreement import any_worker, world_size
from raftkv.torch._loop.program import Program, log


class PlannedStop(SystemExit):
    """Ends a worker with the status 0, after the checkpoint of a planned stop."""


class PlannedStops:
    """The votes of one training. All workers make the same calls."""

    def __init__(self, program: Program, last_step: Callable[[], int]) -> None:
        self._program, self._last_step = program, last_step
        self._handlers = ExitStack()
        self._notice: BlockingPreemption | None = None
        self._evaluating = self._any_evaluating = self._stop_is_deferred = False
        self.has_replaced_weights: Callable[[], bool] = lambda: False
        """Whether the model has other weights than those to train on, such as their averages."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: Any) -> None:  # noqa: PYI036  # passed on
        self._handlers.__exit__(*exception)

    def open(self) -> None:
        """From now on signals are notices."""
        self._notice = self._handlers.enter_context(
            self._program.client.job().preemption(vote=self._vote if self._can_vote else None)
        )

    def close(self) -> None:
        """Restores the signal handlers."""
        self._notice = None
        self._handlers.close()

    def should_stop(self) -> bool:
        """Whether to save and `stop` instead of beginning another step."""
        return self._notice is not None and self._last_step() > 0 and self._notice.stop_at(self._program.steps)

    def should_interrupt(self) -> bool:
        """As `should_stop`, for each batch of an evaluation. False while the weights are replaced."""
        self._evaluating = True
        try:
            return self._can_vote and self._stops_in_evaluation()
        finally:
            self._evaluating = False

    def should_interrupt_at_end(self) -> bool:
        """As `should_stop`, after an evaluation's batches. Takes part in the votes of workers that have more of them."""
        self._any_evaluating = self._can_vote
        while self._any_evaluating:
            self._any_evaluating = False
            if self._stops_in_evaluation():
                return True
        return False

    def _stops_in_evaluation(self) -> bool:
        if self._stop_is_deferred or not self.should_stop():
            return False
        self._stop_is_deferred = any_worker(self.has_replaced_weights())[0]
        if self._stop_is_deferred:
            log("the weights have changed since optimizer.step(), so the planned stop waits for the end of this evaluation")
        return not self._stop_is_deferred

    @property
    def _can_vote(self) -> bool:
        return dist.is_initialized() or world_size() == 1

    def _vote(self, mine: bool) -> bool:  # noqa: FBT001  # the signature of a vote
        stop, self._any_evaluating = any_worker(mine, self._evaluating)
        return stop
