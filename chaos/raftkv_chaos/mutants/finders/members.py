"""Runs of raftkv_chaos.sim.members."""

from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.members.run import run_seed


def find(seed: int) -> None:
    """Runs one seed."""
    try:
        run_seed(seed)
    except ViolationError as error:
        raise AssertionError(str(error)) from error
