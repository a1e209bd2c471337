"""Runs of the simulator (raftkv_chaos.sim)."""

from raftkv_chaos.schedule import MACHINE_KINDS
from raftkv_chaos.sim.knobs import API, LOAD, TRAINING, USERS
from raftkv_chaos.sim.run import VIOLATION, SeedResult, run_seed

MACHINE_RUN_S = 8.0


def find(seed: int) -> None:
    """Runs clients of the store under all kinds of faults."""
    _check(run_seed(seed))


def find_machines(seed: int) -> None:
    """A short run in which mainly whole machines fail."""
    _check(run_seed(seed, kinds=(*MACHINE_KINDS, "crash"), duration_s=MACHINE_RUN_S))


def find_training(seed: int) -> None:
    """Runs training jobs, replica groups and tenants as clients."""
    _check(run_seed(seed, workload=TRAINING))


def find_users(seed: int) -> None:
    """Runs clients whose users, roles and passwords change."""
    _check(run_seed(seed, workload=USERS))


def find_load(seed: int) -> None:
    """Runs impolite clients beside those of the store."""
    _check(run_seed(seed, workload=LOAD))


def find_api(seed: int) -> None:
    """Runs random requests to all methods."""
    _check(run_seed(seed, workload=API))


def _check(result: SeedResult) -> None:
    assert result.verdict != VIOLATION, f"{result.found_by}: {result.text}"
