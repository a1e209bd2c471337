"""The finders of planted bugs. A finder is a function of a seed that returns if all checks pass, and raises an exception
otherwise.

They are imported only after the mutant has been planted.
"""

from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

Finder = Callable[[int], None]

FINDERS = {
    "raft": "random operations and faults on the Raft core; invariants after every step, and recovery at the end",
    "duels": "successive elections by minimal majorities with little replication in between (Raft paper, Figure 8)",
    "echoes": "the same with old messages delivered again, and with appends that begin and end elsewhere than our leader's",
    "stores": "the same with the replicas' storage, which is compared after writes and crashes",
    "steady": "the Raft core with few faults: elections, stable leadership, reads",
    "cluster": "replicas under virtual time with faulty disks and networks; every response is compared with the log",
    "failing": "the same with failing disks and power losses soon after",
    "keys": "two state machines and a model of etcd's store, which apply the same random log",
    "watch": "a watch hub with slow clients, compactions and snapshots; every watch is compared with all events",
    "lease": "leases in a cluster whose leaders pause, have wrong clocks and change; no lease may expire early",
    "service": "the gRPC services of a cluster",
    "sim": "the simulator: clusters with clients under random faults; invariants after every step, and checks of all histories",
    "machines": "short runs of the simulator with frozen machines, lost volumes, hanging disks and full log disks",
    "users": "the simulator with changing users, roles and passwords, and a model of their permissions",
    "training": "the simulator with training jobs, replica groups of torchft and tenants with quotas",
    "load": "the simulator with clients that flood, never read or give up, and an operator with bad timing",
    "api": "the simulator with random requests to all methods",
    "disk": "a stored log with corrupted, misplaced and missing rows",
    "directory": "the syncs that make a new directory durable",
}
"""A description of each finder, for the report. There is also `tests:PATH`, which runs the tests at that path."""


_IN_MODULE = {
    "failing": "cluster",
    "machines": "sim",
    "training": "sim",
    "users": "sim",
    "load": "sim",
    "api": "sim",
    "directory": "disk",
}
"""The finders that are functions `find_NAME` in the module of another one. All others are the function `find` of their module."""


def finder(name: str) -> Finder:
    """Imports a finder. Raises KeyError if it does not exist."""
    if name.startswith("tests:"):
        return partial(_import("suite").find, name.removeprefix("tests:"))
    if name not in FINDERS:
        raise KeyError(name)
    find: Finder = getattr(_import(_IN_MODULE[name]), f"find_{name}") if name in _IN_MODULE else _import(name).find
    return find


def _import(module: str) -> Any:
    return import_module(f"raftkv_chaos.mutants.finders.{module}")


def seeds_of(name: str, budget: int) -> int:
    """Returns the number of different seeds of a finder."""
    return 1 if name.startswith("tests:") or name == "directory" else budget
