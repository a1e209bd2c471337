"""Decides with the other workers when a training stops for a notice: after a step, or within an evaluation.

The hooks of an epoch's end often need what its batches have collected, which no checkpoint has. So a stop before them is postponed:

    notice -> save -> the rest of the evaluation -> the end of the epoch -> save -> stop
                          `-> too little time is left -> stop
"""

import math
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Self

import torch.distributed as dist

from raftkv._runtime.clock import SystemClock
from raftkv._runtime.setting_text import duration_s
from raftkv.client.jobs.blocking import BlockingPreemption
from raftkv.client.jobs.preemption import SHUTDOWN_TIMEOUT
from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import any_worker, world_size
from raftkv.torch._loop.program import Program, log

DEFAULT_SHUTDOWN_TIMEOUT = "30s"
"""torchrun's."""
USABLE_SHARE = 2 / 3
"""Of that time. The rest is for the delivery of the notice, the epoch's hooks and the exit."""
RESERVED_SAVES = 2
"""The program's own at the end of the epoch, and raftkv's."""
CLOCK = SystemClock()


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
        self.is_postponed = False
        """Whether the last step is saved for a notice, and the training goes on to the end of its epoch."""
        self._timeout_s = _shutdown_timeout_s()
        self._no_notice_at = CLOCK.now()
        """The start of the last vote without a notice, so the time for saving has begun later."""
        self._checked_at = CLOCK.now()
        self._save_s = 0.0
        """The duration of the longest save."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: Any) -> None:  # noqa: PYI036  # passed on
        self._handlers.__exit__(*exception)

    def open(self) -> None:
        """From now on signals are notices."""
        self._no_notice_at = CLOCK.now()
        self._notice = self._handlers.enter_context(self._program.job.preemption(vote=self._vote if self._can_vote else None))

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

    @contextmanager
    def timing_save(self) -> Iterator[None]:
        """For each save, so that a postponed stop leaves enough time for another."""
        start = CLOCK.now()
        yield
        self._save_s = max(self._save_s, CLOCK.now() - start)

    def postpone(self) -> bool:
        """The last step is saved. Returns whether there is time to go on, until `should_interrupt` returns True again."""
        self._checked_at = CLOCK.now()
        self.is_postponed = not any_worker(self._is_late())[0]
        if self.is_postponed:
            log(f"step {self._last_step()} is saved, and the planned stop waits for the end of its epoch while there is time")
        return self.is_postponed

    def _is_late(self) -> bool:
        now = CLOCK.now()
        batch_s = now - self._checked_at
        self._checked_at = now
        return now + batch_s + RESERVED_SAVES * self._save_s >= self._no_notice_at + USABLE_SHARE * self._timeout_s

    def _stops_in_evaluation(self) -> bool:
        if self.is_postponed:
            is_late, self._any_evaluating = any_worker(self._is_late(), self._evaluating)
            return is_late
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
        start = CLOCK.now()
        stop, self._any_evaluating = any_worker(mine, self._evaluating)
        if not stop:
            self._no_notice_at = start
        return stop


def _shutdown_timeout_s() -> float:
    text = os.environ.get(SHUTDOWN_TIMEOUT) or DEFAULT_SHUTDOWN_TIMEOUT
    seconds = math.inf if text == "inf" else duration_s(text, bare="s")
    if seconds is None:
        raise ConfigError(f"{SHUTDOWN_TIMEOUT}={text}: write seconds, such as 30, or a time with a unit, such as 5m")
    return seconds
