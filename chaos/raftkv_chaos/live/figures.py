"""Statistics of a run: latency, throughput, and the longest time without an acknowledged write, in total and for each fault."""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from raftkv_jepsen.history import History, Operation

AFTERMATH_S = 3.0
"""The statistics of a fault include this time after its end, because elections take place then."""


@dataclass(frozen=True, slots=True)
class FaultSpan:
    """The period of a fault."""

    name: str
    begin: float
    end: float


@dataclass(frozen=True, slots=True)
class LatencyPoint:
    """An operation with a response."""

    time: float
    latency_s: float
    writes: bool


@dataclass(frozen=True, slots=True)
class Gap:
    """The longest time without an acknowledged write, in the whole run or during a fault."""

    name: str
    begin: float
    seconds: float


@dataclass(frozen=True, slots=True)
class RunStatistics:
    """The statistics of a run. Times are seconds since its start."""

    begin: float
    end: float
    points: list[LatencyPoint]
    failed: list[float]
    faults: list[FaultSpan]
    gaps: list[Gap]
    """The gap of the whole run, then that of each fault."""

    @property
    def longest_gap_s(self) -> float:
        """Of the whole run."""
        return self.gaps[0].seconds

    @property
    def highest_rate(self) -> int:
        """The operations that ended in the busiest second. Unlike the average, it does not depend on the faults."""
        return max(Counter(int(point.time) for point in self.points).values(), default=0)

    def percentile_ms(self, share: float, *, writes: bool | None = None) -> float:
        """Returns a percentile of the latencies of all operations, writes or reads; 0 if there are none."""
        latencies = sorted(point.latency_s for point in self.points if writes is None or point.writes is writes)
        return 1000 * latencies[min(int(share * len(latencies)), len(latencies) - 1)] if latencies else 0.0


def measure(store: History, faults: Sequence[FaultSpan], begin: float, end: float) -> RunStatistics:
    """Computes the statistics from the store's history."""
    answered = [each for each in store.operations if each.end is not None]
    points = [_point(each) for each in answered]
    failed = [event.time for event in store.events if event.type in {"fail", "info"} and event.time is not None]
    acknowledged = sorted(point.time for point in points if point.writes)
    gaps = [_gap("whole run", acknowledged, begin, end)]
    gaps.extend(_gap_of(fault, faults, acknowledged, end) for fault in faults)
    return RunStatistics(begin, end, points, failed, list(faults), gaps)


def _point(operation: Operation) -> LatencyPoint:
    called, answered = operation.call_time or 0.0, operation.end_time or 0.0
    return LatencyPoint(answered, answered - called, _writes(operation))


def _writes(operation: Operation) -> bool:
    return operation.f == "put" or any(f == "put" for f, _ in dict(operation.argument).get("success", ()))


def _gap_of(fault: FaultSpan, faults: Sequence[FaultSpan], acknowledged: Sequence[float], end: float) -> Gap:
    """An outage that spans the start of the next fault is split there. Faults that overlap share their outages."""
    others = [each for each in faults if each is not fault]
    following = min((each.begin for each in others if each.begin >= fault.end), default=math.inf)
    since = fault.begin if any(each.end <= fault.begin for each in others) else -math.inf
    marks = [min(max(time, since), following) for time in acknowledged]
    return _gap(fault.name, marks, fault.begin, min(fault.end + AFTERMATH_S, following, end))


def _gap(name: str, acknowledged: Sequence[float], begin: float, end: float) -> Gap:
    """Returns the longest interval between acknowledgements that overlaps [begin, end]."""
    before = max((time for time in acknowledged if time <= begin), default=begin)
    after = min((time for time in acknowledged if time >= end), default=end)
    marks = [before, *(time for time in acknowledged if begin < time < end), after]
    distances = [(later - earlier, earlier) for earlier, later in pairwise(marks)]
    seconds, at = max(distances, default=(0.0, begin))
    return Gap(name, at, seconds)
