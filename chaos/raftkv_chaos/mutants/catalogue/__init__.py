"""The planted bugs, and the known bugs that cannot be planted.

A row names the module, the function or class, the code that is replaced, and its replacement:

    _one("R7", "a longer log counts as more up to date, whatever its last term", LOG, "Log.up_to_date", "return last >= own", "return length >= own_length")

`tests/chaos/mutants/test_catalogue.py` names the rows that no longer fit the source. To fix one:

- The module was moved or renamed: change its constant at the top of the catalogue file.
- The function was renamed, or the code was moved to another one: change the qualified name (`Class.method`, `function`, `""` for
  the module level).
- The code changed: copy enough of it to identify the place, and repeat the bug in the new code. The snippet must occur exactly
  once in the function. Line breaks, indentation, comments and trailing commas do not matter. Write several lines as a
  triple-quoted string.
- The bug is no longer possible: move the row to IMPOSSIBLE, with the reason.
"""

from raftkv_chaos.mutants.catalogue import (
    authorization,
    boundaries,
    busy_nodes,
    clients,
    costs,
    disk,
    jobs,
    keys,
    leases,
    lighthouses,
    locks,
    machines,
    overload,
    peers,
    quotas,
    raft,
    replica,
    unseen,
    watches,
)
from raftkv_chaos.mutants.mutant import Impossible, Mutant

__all__ = ["GROUPS", "IMPOSSIBLE", "MUTANTS", "mutant"]

GROUPS = {
    "R": "Raft",
    "D": "disk",
    "K": "keys",
    "W": "watch",
    "L": "lease",
    "E": "lock and election",
    "O": "overload",
    "S": "authorization",
    "Q": "quota",
    "J": "job",
    "H": "lighthouse",
    "P": "peer",
    "M": "machine",
    "B": "busy node",
    "C": "client",
    "T": "cost",
    "N": "neighbouring key",
    "G": "row without owner",
    "U": "miscellaneous",
}
"""The group of each first letter of an id."""

_PARTS = (
    raft,
    replica,
    disk,
    keys,
    watches,
    leases,
    locks,
    overload,
    authorization,
    quotas,
    jobs,
    lighthouses,
    peers,
    machines,
    boundaries,
    busy_nodes,
    clients,
    costs,
    unseen,
)


def _order(each: Mutant | Impossible) -> tuple[int, int, str]:
    digits = "".join(filter(str.isdigit, each.id))
    return list(GROUPS).index(each.id[0]), int(digits), each.id


MUTANTS: tuple[Mutant, ...] = tuple(sorted((each for part in _PARTS for each in part.MUTANTS), key=_order))
IMPOSSIBLE: tuple[Impossible, ...] = tuple(sorted((each for part in _PARTS for each in part.IMPOSSIBLE), key=_order))


def mutant(identifier: str) -> Mutant:
    """Returns the mutant with this id. Raises KeyError."""
    return {each.id: each for each in MUTANTS}[identifier]
