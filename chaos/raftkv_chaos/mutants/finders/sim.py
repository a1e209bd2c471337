"""Runs of the simulator (raftkv_chaos.sim)."""

from raftkv_chaos.schedule import MACHINE_KINDS
from raftkv_chaos.sim.knobs import STORE, workload_in_turn
from raftkv_chaos.sim.run import VIOLATION, run_seed

MACHINE_RUN_S = 8.0


def find(name: str, seed: int) -> None:
    """Runs one seed of the finder of that name, which is that of a workload unless it is `machines`, `sim` or `all`."""
    if name == "machines":
        result = run_seed(seed, kinds=(*MACHINE_KINDS, "crash"), duration_s=MACHINE_RUN_S)
    else:
        workload = {"sim": STORE, "all": workload_in_turn(seed)}.get(name, name)
        result = run_seed(seed, workload=workload)
        name = workload
    assert result.verdict != VIOLATION, f"{name}, {result.found_by}: {result.text}"
