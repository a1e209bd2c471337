"""The finders of planted bugs. A finder is a function of a seed that returns if all checks pass, and raises an exception
otherwise.

They import raftkv only when they are called, after the mutant has been planted.
"""

from collections.abc import Callable
from functools import partial
from importlib import import_module

Finder = Callable[[int], None]

KINDS = TESTS, RIGS, SIMULATOR = "tests", "rigs", "simulator"
"""The kinds of finders, the cheapest first."""

RIG_FINDERS = {
    "raft": "random operations and faults on the Raft core; invariants after every step, and recovery at the end",
    "duels": "successive elections by minimal majorities with little replication in between (Raft paper, Figure 8)",
    "echoes": "the same with old messages delivered again, and with appends that begin and end elsewhere than our leader's",
    "stores": "the same with the replicas' storage, which is compared after writes and crashes",
    "members": "the decisions that form clusters, remove members and give up data, on a model of Raft with faults that last minutes",
}
"""Each is the function `find` of the module of that name."""
FINDERS = RIG_FINDERS | {
    "all": "the simulator with one workload after the other",
    "sim": "the simulator with clients of keys, watches, leases and locks",
    "machines": "short runs of the simulator with frozen machines, lost volumes, hanging disks and full log disks",
    "users": "the simulator with changing users, roles and passwords, and a model of their permissions",
    "training": "the simulator with training jobs, replica groups of torchft and tenants with quotas",
    "load": "the simulator with clients that flood, never read or give up, and an operator with bad timing",
    "api": "the simulator with random requests to all methods",
    "client": "the simulator with scripts for the API of the client",
    "swarm": "short runs of the simulator with few kinds of clients, which favour some of their options",
}
"""A description of each finder. There is also `tests:PATH`, which runs a folder, a file or one test (`FILE::NAME`)."""


class FailedTestError(AssertionError):
    """A test has failed."""

    def __init__(self, node_id: str, message: str) -> None:
        super().__init__(message or "failed")
        self.test = node_id.partition("[")[0]


def kind_of(name: str) -> str:
    """Returns one of KINDS. Raises KeyError if the finder does not exist."""
    if name.startswith("tests:"):
        return TESTS
    if name not in FINDERS:
        raise KeyError(name)
    return RIGS if name in RIG_FINDERS else SIMULATOR


def finder(name: str) -> Finder:
    """Imports a finder. Raises KeyError if it does not exist."""
    if (kind := kind_of(name)) == RIGS:
        return partial(import_module(f"{__name__}.{name}").find)
    return partial(import_module(f"{__name__}.{'suite' if kind == TESTS else 'sim'}").find, name.removeprefix("tests:"))
