"""Selects the figures of docs/reference/benchmarks.md from the full tables in benchmarks/results/store.md.

It reads the tables and not the samples, because the parts can be measured in separate runs.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

from benchmarks.report import MISSING, markdown_table

MAIN_ROWS = {
    "put, 100 clients (1/s)": ("rounds", "Requests", "put, 100 clients"),
    "range, 100 clients (1/s)": ("rounds", "Requests", "range, 100 clients"),
    "txn, 1 client (1/s)": ("rounds", "Requests", "txn, 1 client"),
    "lease renewal, 1 client (1/s)": ("rounds", "Requests", "renew, 1 client"),
    "put with TLS and a user, 100 clients (1/s)": ("production", "Requests", "put, 100 clients"),
    "put with TLS and a user, 1 client (1/s)": ("production", "Requests", "put, 1 client"),
    "events for 500 watchers (1/s)": ("watches", "Events", "500 watchers, 100 writers"),
    "lock handed over, 8 contenders (1/s)": ("locks", "Lock", "8 contenders"),
    "latency beside 500 long lists, 99th percentile (ms)": ("polite", "Latency", "mixed, 100 a second"),
    "from the kill of the leader to the next write (ms)": ("failover", "From the loss", "killed: its connections close"),
    "from a pause of the leader to the next write (ms)": ("failover", "From the loss", "stopped: its connections stay"),
}
"""The label on the page, and where the row stands: its part, the beginning of its table's title, and its label there."""
WITHOUT_PEER = "users"
"""This part compares raftkv with itself."""
MAX_LISTED = 12
"""More losing rows of one table are only counted."""

_PART = re.compile(r"<!-- (\w+) -->\n(.*?)<!-- end of \1 -->", re.DOTALL)


class Table(NamedTuple):
    """A table of the results. The first cell of the head is its title, and that of a row its label."""

    part: str
    head: list[str]
    rows: list[list[str]]


def main_rows(results: str) -> str:
    """Returns a table of those MAIN_ROWS that were measured."""
    cells = [["", "etcd", "raftkv", "ratio", "range", "interpreted"]]
    for name, (part, title, label) in MAIN_ROWS.items():
        for table in _tables(results):
            if table.part == part and table.head[0].startswith(title):
                cells += [[name, *row[1:]] for row in table.rows if row[0] == label]
    return markdown_table(cells)


def lost_rows(results: str) -> str:
    """Returns a table with every row that has a ratio below 1."""
    lines = ["| part | measurement | rows, with their ratios |", "|---|---|---|"]
    for table in _tables(results):
        lost = list(_lost(table))
        if len(lost) > MAX_LISTED:
            lost = [f"{len(lost)} of {len(table.rows)} rows in [the full results](../../benchmarks/results/store.md)"]
        if lost and table.part != WITHOUT_PEER:
            lines.append(f"| `{table.part}` | {table.head[0]} | {'; '.join(lost)} |")
    return "\n".join(lines)


def _lost(table: Table) -> Iterator[str]:
    for row in table.rows:
        ratios = [cell for title, cell in zip(table.head, row, strict=True) if title == "ratio" and cell != MISSING]
        if any(float(ratio) < 1 for ratio in ratios):
            yield f"{row[0]} ({', '.join(ratios)})"


def _tables(results: str) -> Iterator[Table]:
    for part, text in _PART.findall(results):
        for paragraph in text.strip().split("\n\n"):
            if paragraph.startswith("|"):
                head, _rule, *rows = [_cells(line) for line in paragraph.splitlines()]
                yield Table(part, head, rows)


def _cells(line: str) -> list[str]:
    return [cell.strip() for cell in line.strip("|").split("|")]
