"""Runs of raftkv_chaos.sim.members."""

from raftkv_chaos.sim.members.run import run_seed
from raftkv_chaos.sim.violation import ViolationError


def find(seed: int) -> None:
    """Runs one seed."""
    try:
        run_seed(seed)
    except ViolationError as error:
        raise AssertionError(str(error)) from error
