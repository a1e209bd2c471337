"""The parts of Accelerate that depend on the number of workers, for loops of your own. This module does not import Accelerate."""

import sys
from typing import Any

from torch.optim import Optimizer

from raftkv.errors import ConfigError
from raftkv.torch._loop.agreement import world_size
from raftkv.torch._loop.digests import is_exempt, way_out
from raftkv.torch._loop.patching import instances_of
from raftkv.torch._loop.rank_values import LimitSizes
from raftkv.torch._loop.state import State, holders_of, parts_of

SAMPLED_RATES = 100
_REASON = "Accelerate steps a prepared scheduler once for each worker, so the schedule depends on their number"
_REMEDY = "To train at any size, leave the scheduler out of prepare()"


def check_schedulers(state: State, saved_workers: int, total: int | None, limit_sizes: LimitSizes) -> None:
    """Keeps the job at its size if a schedule depends on that. Raises ConfigError if the size has changed.

    Args:
        state: After the load. It may have the scheduler without Accelerate's wrapper.
        saved_workers: 0 if the training begins.
        total: The steps of the training, if they are known.
        limit_sizes: As the method of `TrainingRun`.
    """
    if (module := sys.modules.get("accelerate.scheduler")) is None or is_exempt("schedule"):
        return
    optimizers = parts_of(holders_of(state), Optimizer)
    wrappers = [
        each for each in instances_of(module.AcceleratedScheduler) if each.step_with_optimizer and not each.split_batches
    ]
    own = [each.scheduler for each in wrappers if getattr(each.scheduler, "optimizer", None) in optimizers]
    if all(_stays_constant(each, total) for each in own):
        return
    limit_sizes([saved_workers or world_size()], f"{_REASON}. {_REMEDY}")
    if saved_workers not in {0, world_size()}:
        raise ConfigError(
            f"cannot resume on {world_size()} workers instead of {saved_workers}: {_REASON}. Resume with that size. {_REMEDY}."
            f" If the schedule is meant to count the batches of all workers, {way_out(['schedule'])}"
        )


def _stays_constant(scheduler: Any, total: int | None) -> bool:
    """Evaluates the functions of a LambdaLR, which transformers and diffusers also use for constant rates."""
    if not hasattr(scheduler, "lr_lambdas"):
        return False
    last = sys.maxsize if total is None else total * world_size()
    steps = range(scheduler.last_epoch, last, max(1, last // SAMPLED_RATES))
    try:
        return all(len({*map(factor, steps)}) <= 1 for factor in scheduler.lr_lambdas)
    except ArithmeticError, LookupError, ValueError, AssertionError:  # the function is not defined that far
        return False


def knows_a_world() -> bool:
    """Whether Accelerate has read the rank and the number of workers, which it does once in a process."""
    module = sys.modules.get("accelerate.state")
    return module is not None and bool(module.PartialState._shared_state)  # noqa: SLF001  # its constructor would read them


def forget_world() -> None:
    """Makes the next Accelerator read them again, and create its process group."""
    if (module := sys.modules.get("accelerate.state")) is not None:
        module.AcceleratorState._reset_state(reset_partial_state=True)  # noqa: SLF001  # as transformers does
        module.GradientState._reset_state()  # noqa: SLF001
