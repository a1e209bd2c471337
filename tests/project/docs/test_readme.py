"""The figures that README.md and the page on training benchmarks repeat are the measured ones."""

import re
from pathlib import Path

import pytest

from benchmarks.section import TRAINING_RESULTS

ROOT = Path(__file__).resolve().parents[3]


def rows(text: str) -> list[list[str]]:
    return [[cell.strip() for cell in line.strip().strip("|").split("|")] for line in text.splitlines() if line.startswith("|")]


def table(page: str | Path, marker: str) -> list[list[str]]:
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


def test_goodput_is_that_of_the_results() -> None:
    shown = table("README.md", "**Training.**")
    measured = [row[:3] for row in table(TRAINING_RESULTS, "<!-- goodput -->")]
    assert shown
    assert [row for row in shown if row not in measured] == []


def records(page: Path) -> list[set[tuple[str, str]]]:
    """The rows of all tables, each as pairs of a column's head and a cell."""
    tables = map(rows, re.findall(r"(?m)(?:^\|.*\n)+", page.read_text()))
    return [set(zip(head, row, strict=True)) for head, _, *body in tables for row in body]


def test_rows_of_the_page_on_training_are_those_of_the_results() -> None:
    shown, measured = records(ROOT / "docs/reference/training-benchmarks.md"), records(TRAINING_RESULTS)
    assert shown
    assert [row for row in shown if not any(row <= whole for whole in measured)] == []
