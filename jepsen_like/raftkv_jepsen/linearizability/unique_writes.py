"""Checks registers whose written values all differ by comparing intervals, without a search (Gibbons and Korach, 1997, section
4).

A write and the reads of its value form a cluster. If the first end in a cluster is before its last call, the register must have
the cluster's value between them: a *forward zone*. Otherwise all operations of the cluster overlap and can take place at a single
point of this *backward zone*. An order exists if and only if no read ends before its write is called, no two forward zones
overlap, and no backward zone is within a forward zone.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from raftkv_jepsen.history import UNKNOWN, Operation

FOREVER = 1 << 60
BEFORE_ALL = -1


@dataclass(slots=True)
class ValueCluster:
    """The write and the reads of a value: the call of the write, the earliest end and the latest call."""

    written: int
    first_end: int
    last_call: int
    seen: bool


def applies(operations: Sequence[Operation]) -> bool:
    """For a history without refused writes: returns whether it has only reads and writes, and no value is written twice."""
    written: set[Any] = {None}
    for operation in operations:
        if operation.f == "write":
            if operation.argument in written:
                return False
            written.add(operation.argument)
        elif operation.f != "read" or operation.outcome is UNKNOWN:
            return False
    return True


def linearizable(operations: Sequence[Operation], until: int = FOREVER) -> bool:
    """Returns whether the history up to the event `until` has an order. Operations that end later count as open."""
    clusters = _clusters(operations, until)
    if clusters is None:
        return False
    forward: list[tuple[int, int]] = []
    backward: list[tuple[int, int]] = []
    for cluster in clusters:
        begin, end = cluster.first_end, cluster.last_call
        if begin < end:
            forward.append((begin, end))
        else:
            backward.append((end, begin))
    forward.sort()
    if any(after[0] < before[1] for before, after in pairwise(forward)):
        return False
    return not _any_within(sorted(backward), forward)


def linearization(operations: Sequence[Operation]) -> list[Operation]:
    """Returns an order of a linearizable history: the clusters by the beginning of their zones, each with its write first."""
    clusters = _clusters(operations, FOREVER)
    assert clusters is not None
    begins = {cluster.written: min(cluster.first_end, cluster.last_call) for cluster in clusters}
    writes = [each for each in operations if each.f == "write" and each.call in begins]
    reads = sorted((each for each in operations if each.f == "read" and each.end is not None), key=lambda each: each.call)
    by_value = {None: BEFORE_ALL} | {each.argument: begins[each.call] for each in writes}
    return sorted([*writes, *reads], key=lambda each: by_value[each.argument if each.f == "write" else each.outcome])


def _clusters(operations: Sequence[Operation], until: int) -> list[ValueCluster] | None:
    """Groups the operations by value. Returns None if a read returned a value before it was written, or one that was never written."""
    by_value: dict[Any, ValueCluster] = {None: ValueCluster(BEFORE_ALL, BEFORE_ALL, BEFORE_ALL, seen=True)}
    for operation in operations:
        if operation.f == "write" and operation.call <= until:
            ended = operation.end is not None and operation.end <= until
            end = operation.end if ended and operation.end is not None else FOREVER
            by_value[operation.argument] = ValueCluster(operation.call, end, operation.call, ended)
    for operation in operations:
        if operation.f == "read" and operation.end is not None and operation.end <= until:
            cluster = by_value.get(operation.outcome)
            if cluster is None or operation.end < cluster.written:
                return None
            if operation.end < cluster.first_end:  # noqa: PLR1730  (faster than min and max)
                cluster.first_end = operation.end
            if operation.call > cluster.last_call:  # noqa: PLR1730
                cluster.last_call = operation.call
            cluster.seen = True
    return [cluster for cluster in by_value.values() if cluster.seen]


def _any_within(backward: list[tuple[int, int]], forward: list[tuple[int, int]]) -> bool:
    """Both lists are sorted. Forward zones do not overlap, so only the last one that begins before a backward zone can contain
    it.
    """
    place = 0
    for begin, end in backward:
        while place < len(forward) and forward[place][0] < begin:
            place += 1
        if place and end < forward[place - 1][1]:
            return True
    return False


def first_impossible(operations: Sequence[Operation]) -> Operation:
    """Returns the operation at whose end the history stops being linearizable. Found by bisection, because prefixes of valid
    histories are valid.
    """
    ending = sorted((o for o in operations if o.end is not None), key=lambda o: o.end or 0)
    valid, invalid = -1, len(ending) - 1
    while invalid - valid > 1:
        middle = (valid + invalid) // 2
        if linearizable(operations, ending[middle].end or 0):
            valid = middle
        else:
            invalid = middle
    return ending[invalid]
