"""The figures in README.md are those of docs/reference/benchmarks.md and docs/reference/training-benchmarks.md."""

from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


def rows(text: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.strip().strip("|").split("|")] for line in text.splitlines() if line.startswith("|")]


def table(page: str, marker: str) -> list[list[str]]:
    """The body of the first table after the marker."""
    text = (ROOT / page).read_text().partition(marker)[2]
    return rows(text[text.index("\n|") :].partition("\n\n")[0])[2:]


def test_figures_are_those_of_the_benchmarks_page() -> None:
    shown = table("README.md", "**The store.**")
    measured = [row[:4] for row in table("docs/reference/benchmarks.md", "<!-- main -->")]
    assert shown
    assert [row for row in shown if row not in measured] == []


def test_ratios_follow_from_the_columns_beside_them() -> None:
    for name, *cells in table("README.md", "**The store.**"):
        etcd, raftkv, ratio = (float(cell.replace(",", "")) for cell in cells[:3])
        assert ratio == pytest.approx(raftkv / etcd if name.endswith("/s)") else etcd / raftkv, rel=0.01), name


def test_goodput_is_that_of_the_guide_to_torch() -> None:
    shown = table("README.md", "**Training.**")
    measured = [row[:3] for row in table("docs/reference/training-benchmarks.md", "<!-- goodput -->")]
    assert shown
    assert [row for row in shown if row not in measured] == []
