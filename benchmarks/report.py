"""Formats figures as Markdown tables, for the terminal and benchmarks/results/store.md."""

from collections.abc import Sequence

from benchmarks.figures import INTERPRETED, TARGET, Figures, Quantity, Row, Spread

MISSING = "-"


def tables(figures: Figures) -> str:
    """Returns a table for each quantity, and the list of failed measurements."""
    return with_failures(figures, [_table(figures, quantity) for quantity in figures.quantities()])


def with_failures(figures: Figures, parts: list[str]) -> str:
    """Returns the parts of a report, followed by the list of failed measurements."""
    if figures.failures:
        parts = [*parts, "\n".join(["Failed measurements:", "", *(f"- {failure}" for failure in figures.failures)])]
    return "\n\n".join(parts) + "\n"


def _table(figures: Figures, quantity: Quantity) -> str:
    head = [f"{quantity.title} ({quantity.unit})", figures.peer(quantity), TARGET, "ratio", "range", INTERPRETED]
    return markdown_table([head, *(_cells(figures, row) for row in figures.rows(quantity))])


def markdown_table(cells: Sequence[Sequence[str]]) -> str:
    """Returns a table whose first line is its head, and whose first column has the labels."""
    head = cells[0]
    widths = [max(len(line[column]) for line in cells) for column in range(len(head))]
    lines = [_line(line, widths) for line in cells]
    rule = "|" + "|".join(_rule(column, width) for column, width in enumerate(widths)) + "|"
    return "\n".join([lines[0], rule, *lines[1:]])


def _cells(figures: Figures, row: Row) -> list[str]:
    return [row.label, *comparison_cells(figures, row), _middle(figures.spread(row, INTERPRETED))]


def comparison_cells(figures: Figures, row: Row) -> list[str]:
    """Returns the medians of the peer and of raftkv, their ratio, and its range."""
    ratio = figures.advantage(row)
    return [
        _middle(figures.spread(row, figures.peer(row.quantity))),
        _middle(figures.spread(row, TARGET)),
        ratio_cell(figures, row),
        f"{ratio.low:.2f}-{ratio.high:.2f}" if ratio and ratio.low < ratio.high else MISSING,
    ]


def ratio_cell(figures: Figures, row: Row) -> str:
    """Returns the ratio, with the range of the noise if a control was measured."""
    ratio, noise = figures.advantage(row), figures.noise(row)
    if ratio is None:
        return MISSING
    if noise is None:
        return f"{ratio.middle:.2f}"
    return f"{ratio.middle:.2f} (noise {min(noise.low, 1):.2f}-{max(noise.high, 1):.2f})"


def _middle(spread: Spread | None) -> str:
    return MISSING if spread is None else rounded(spread.middle)


def rounded(value: float) -> str:
    """Rounds to three significant digits, or to whole numbers from 100."""
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def _line(cells: Sequence[str], widths: Sequence[int]) -> str:
    first = cells[0].ljust(widths[0])
    return f"| {' | '.join([first, *(cell.rjust(width) for cell, width in zip(cells[1:], widths[1:], strict=True))])} |"


def _rule(column: int, width: int) -> str:
    """Aligns numbers to the right."""
    return "-" * (width + 2) if column == 0 else "-" * (width + 1) + ":"
