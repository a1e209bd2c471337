"""The workloads of a run, by name."""

from collections.abc import Mapping

from raftkv_chaos.live.workloads import append, compaction, elections, leases, lock, register, watches
from raftkv_chaos.live.workloads.workload import Horizon, Workload, WorkloadContext, WorkloadSpec

__all__ = ["WORKLOADS", "Horizon", "Workload", "WorkloadContext", "WorkloadSpec"]

WORKLOADS: Mapping[str, WorkloadSpec] = {
    "register": WorkloadSpec(register.WORKERS, 0.6, register.Registers),
    "append": WorkloadSpec(append.WORKERS, 0.25, append.Lists),
    "watch": WorkloadSpec(watches.WORKERS, 0.0, watches.Watches),
    "lock": WorkloadSpec(lock.WORKERS, 0.1, lambda: lock.hold_locks),
    "election": WorkloadSpec(elections.WORKERS, 0.12, lambda: elections.stand_for_election),
    "compaction": WorkloadSpec(compaction.WORKERS, 0.02, lambda: compaction.compact),
    "lease": WorkloadSpec(leases.WORKERS, 0.05, lambda: leases.keep_leases),
}
"""The numbers are workers, and shares of the total rate of operations."""
