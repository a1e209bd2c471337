"""Parses /metrics of a member."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

_SAMPLE: Final = re.compile(r"^([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? (\S+)", re.MULTILINE)
_LABEL: Final = re.compile(r'([a-zA-Z_][a-zA-Z0-9_]*)="((?:[^"\\]|\\.)*)"')

Labels = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Scrape:
    """One scrape: labels and value of each sample, by name."""

    samples: Mapping[str, list[tuple[Labels, float]]]

    @classmethod
    def parse(cls, text: str) -> Scrape:
        """Parses Prometheus' text format. Ignores lines that it cannot parse."""
        samples: dict[str, list[tuple[Labels, float]]] = {}
        for name, labels, value in _SAMPLE.findall(text):
            samples.setdefault(name, []).append(
                ({label: _unescaped(text) for label, text in _LABEL.findall(labels)}, float(value))
            )
        return cls(samples)

    def value(self, name: str, *, default: float = 0.0, **labels: str) -> float:
        """Returns the sum of all samples with these labels; `default` if there is none."""
        found = [value for _, value in self.each(name, **labels)]
        return sum(found) if found else default

    def each(self, name: str, **labels: str) -> Iterator[tuple[Labels, float]]:
        """Yields the samples with these labels."""
        for found, value in self.samples.get(name, ()):
            if labels.items() <= found.items():
                yield found, value

    def count(self, name: str, **labels: str) -> float:
        """Returns the number of observations of a histogram."""
        return sum(value for _, value in self.each(f"{name}_count", **labels))

    def quantile(self, name: str, share: float, **labels: str) -> float:
        """Returns the upper limit of the bucket with this quantile; infinity for the last bucket, zero without observations."""
        by_bound: dict[float, float] = {}
        for found, value in self.each(f"{name}_bucket", **labels):
            bound = float(found["le"])
            by_bound[bound] = by_bound.get(bound, 0.0) + value
        wanted = share * by_bound.get(float("inf"), 0.0)
        return next((bound for bound, count in sorted(by_bound.items()) if wanted and count >= wanted), 0.0)

    def label(self, name: str, label: str) -> str:
        """Returns a label of an info metric."""
        return next((found.get(label, "") for found, _ in self.each(name)), "")


def _unescaped(text: str) -> str:
    return re.sub(r"\\(.)", lambda found: "\n" if found[1] == "n" else found[1], text)
