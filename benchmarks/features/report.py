"""Formats the figures of the features as two tables, each with its worst row first."""

from math import inf

from benchmarks.features.catalog import FEATURES, Cell, Plan
from benchmarks.features.run import CPU, FACTORS, WALL, cell_row
from benchmarks.figures import REFERENCE, TARGET, Figures, Quantity
from benchmarks.report import MISSING, comparison_cells, markdown_table, with_failures


def features_report(figures: Figures, plan: Plan) -> str:
    """Returns the tables of CPU time and wall time. Rows without a ratio are last."""
    return with_failures(figures, [_table(figures, quantity, plan) for quantity in (CPU, WALL)])


def _table(figures: Figures, quantity: Quantity, plan: Plan) -> str:
    def lowest_ratio(cell: Cell) -> float:
        ratios = [figures.advantage(cell_row(quantity, cell, factor)) for factor in FACTORS]
        return min((ratio.middle for ratio in ratios if ratio), default=inf)

    sizes = [title for size in ("N", "10 N") for title in (f"peer, {size}", f"{TARGET}, {size}", "ratio", "range")]
    head = [f"{quantity.title} ({quantity.unit})", "N", "peer", *sizes, "growth"]
    return markdown_table([head, *(_line(figures, quantity, plan, cell) for cell in sorted(plan.cells(), key=lowest_ratio))])


def _line(figures: Figures, quantity: Quantity, plan: Plan, cell: Cell) -> list[str]:
    rows = [cell_row(quantity, cell, factor) for factor in FACTORS]
    small, large = (figures.spread(row, TARGET) for row in rows)
    peer = cell.peer[0] if cell.peer else MISSING
    return [
        f"{cell.feature}, {cell.interface}",
        f"{plan.size(cell.feature):,} {FEATURES[cell.feature].unit}",
        peer if figures.reference == REFERENCE else figures.reference,
        *(text for row in rows for text in comparison_cells(figures, row)),
        f"{large.middle / small.middle:.1f}" if small and large else MISSING,
    ]
