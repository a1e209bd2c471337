"""Computes medians, ranges and ratios from the samples of both targets.

A row is one quantity, such as puts per second of 100 clients. Each round adds one sample for each target. The ratio is that of
their medians, and its range that of the ratios within a round, in which both ran under the same conditions. Above 1 the target is better than
the reference, for all quantities.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import NamedTuple

REFERENCE = "etcd"
TARGET = "raftkv"
INTERPRETED = "interpreted"
BASELINE = "baseline"
CONTROL = "control"


class Quantity(NamedTuple):
    """A measured quantity, which has its own table in the report."""

    title: str
    unit: str
    more_is_better: bool
    peer: str = REFERENCE
    """The reference of its ratios."""


class Row(NamedTuple):
    """A row of a table."""

    quantity: Quantity
    label: str


class Spread(NamedTuple):
    """The lowest, median and highest sample."""

    low: float
    middle: float
    high: float


def spread(samples: Sequence[float]) -> Spread:
    """Returns the spread of at least one sample."""
    return Spread(min(samples), median(samples), max(samples))


def advantage(quantity: Quantity, reference: float, target: float) -> float:
    """Returns the ratio by which the target is better: 2.0 means twice the throughput or half the latency."""
    better, worse = (target, reference) if quantity.more_is_better else (reference, target)
    return better / worse if worse else float("inf")


@dataclass
class Figures:
    """All samples of a run in the order of their rows."""

    samples: dict[Row, dict[str, dict[int, float]]] = field(default_factory=dict)
    """Row, cluster, round: sample."""
    failures: list[str] = field(default_factory=list)
    """Descriptions of failed measurements."""
    reference: str = REFERENCE
    """The target in etcd's place: BASELINE, if two builds of raftkv are compared."""

    def peer(self, quantity: Quantity) -> str:
        """Returns the reference of a quantity's ratios."""
        return self.reference if quantity.peer == REFERENCE else quantity.peer

    def add(self, row: Row, cluster: str, value: float, *, round_number: int = 1) -> None:
        """Adds a sample."""
        self.samples.setdefault(row, {}).setdefault(cluster, {})[round_number] = value

    def quantities(self) -> list[Quantity]:
        """Returns the quantities in the order of their first samples."""
        return list(dict.fromkeys(row.quantity for row in self.samples))

    def rows(self, quantity: Quantity) -> list[Row]:
        """Returns the rows of a table."""
        return [row for row in self.samples if row.quantity == quantity]

    def spread(self, row: Row, cluster: str) -> Spread | None:
        """Returns the spread of a target's samples; None if it has none."""
        samples = self.samples.get(row, {}).get(cluster)
        return spread(list(samples.values())) if samples else None

    def noise(self, row: Row) -> Spread | None:
        """Returns the ratio between two clusters of the same build; None without a control."""
        return self.advantage(row, CONTROL)

    def advantage(self, row: Row, peer: str = "") -> Spread | None:
        """Returns the ratio over the rounds with samples of both targets; None if there are none."""
        samples = self.samples.get(row, {})
        reference, target = samples.get(peer or self.peer(row.quantity), {}), samples.get(TARGET, {})
        both = sorted(reference.keys() & target.keys())
        ratios = [advantage(row.quantity, reference[number], target[number]) for number in both]
        if not ratios:
            return None
        medians = [median(samples[number] for number in both) for samples in (reference, target)]
        return Spread(min(ratios), advantage(row.quantity, *medians), max(ratios))
