"""The figures in README.md are those of docs/benchmarks.md."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def cells(line: str) -> list[str]:
    return [cell.strip() for cell in line.strip().strip("|").split("|")]


def test_figures_are_those_of_the_benchmarks_page() -> None:
    section = (ROOT / "README.md").read_text().partition("## Figures")[2].partition("\n## ")[0]
    shown = [cells(line)[1:] for line in section.splitlines() if line.startswith("|")][2:]
    rows = [cells(line) for line in (ROOT / "docs" / "benchmarks.md").read_text().splitlines() if line.startswith("|")]
    measured = [[peer, compiled, ratio, interpreted] for _, peer, compiled, ratio, _, interpreted in rows]
    assert len(shown) >= 5
    assert [row for row in shown if row not in measured] == []
