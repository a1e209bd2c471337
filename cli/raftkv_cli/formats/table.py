"""`-w table`: a framed table with right-aligned cells and wrapped text.

The layout equals that of github.com/olekukonko/tablewriter, which etcdctl uses.
"""

from collections.abc import Iterator, Sequence

import click

from raftkv.pb import rpc
from raftkv_cli.formats import go
from raftkv_cli.formats.narrow import dropped_note, fitting
from raftkv_cli.formats.printable import (
    EndpointStatus,
    HealthList,
    OutputStyle,
    PrintableResponse,
    StatusList,
    Tabular,
    member_row,
    status_row,
)

MEMBER_COLUMNS = ("ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER")
STATUS_COLUMNS = (
    "ENDPOINT",
    "ID",
    "VERSION",
    "DB SIZE",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
)
SPACE_COLUMNS = ("STORAGE VERSION", "IN USE", "PERCENTAGE NOT IN USE", "QUOTA", "DOWNGRADE TARGET VERSION", "DOWNGRADE ENABLED")
"""Added by etcdctl 3.6, from fields that etcd 3.6 added."""
HEALTH_COLUMNS = ("ENDPOINT", "HEALTH", "TOOK", "ERROR")
BREAK_AFTER = 30
"""A longer cell is broken at its blanks."""


def render(response: PrintableResponse, style: OutputStyle) -> bytes:
    """The response as a table."""
    match response:
        case rpc.MemberListResponse():
            return _table(MEMBER_COLUMNS, [member_row(member) for member in response.members], style)
        case StatusList():
            return _table(*_statuses(response.items), style)
        case HealthList():
            rows = [
                [item.endpoint, "false" if item.error else "true", go.duration(item.seconds), item.error]
                for item in response.items
            ]
            return _table(HEALTH_COLUMNS, rows, style)
        case Tabular():
            return _table(*response.table(), style)
        case _:
            raise click.UsageError("table not supported as output format")


def _statuses(items: Sequence[EndpointStatus]) -> tuple[Sequence[str], list[list[str]]]:
    """Returns columns and rows as etcdctl 3.6 does, or as 3.5 does if all servers are older than 3.6."""
    rows = [status_row(item, go.size(item.status.dbSize)) for item in items]
    if not any(item.status.storageVersion for item in items):
        return STATUS_COLUMNS, rows
    storage, *space, target, enabled = SPACE_COLUMNS
    version, size = STATUS_COLUMNS.index("VERSION") + 1, STATUS_COLUMNS.index("DB SIZE") + 1
    columns = [
        *STATUS_COLUMNS[:version],
        storage,
        *STATUS_COLUMNS[version:size],
        *space,
        *STATUS_COLUMNS[size:],
        target,
        enabled,
    ]
    wide = []
    for item, row in zip(items, rows, strict=True):
        status = item.status
        unused = 100 - 100 * status.dbSizeInUse // status.dbSize if status.dbSize else 0
        used = [go.size(status.dbSizeInUse), f"{unused}%", go.size(status.dbSizeQuota)]
        downgrade = [status.downgradeInfo.targetVersion, "true" if status.downgradeInfo.enabled else "false"]
        wide.append([*row[:version], status.storageVersion, *row[version:size], *used, *row[size:], *downgrade])
    return columns, wide


def _table(columns: Sequence[str], rows: list[list[str]], style: OutputStyle) -> bytes:
    rows = style.cells(rows)
    broken = [[_broken(cell) for cell in row] for row in rows]
    widths = [
        max([len(columns[i]), *(_width(row[i], cells[i]) for row, cells in zip(rows, broken, strict=True))])
        for i in range(len(columns))
    ]
    kept = fitting(columns, rows, [width + 3 for width in widths], style.width - 1)
    widths = [widths[at] for at in kept]
    frame = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    head = _line([_centred(columns[at], width) for at, width in zip(kept, widths, strict=True)])
    body = [line for cells in broken for line in _row([cells[at] for at in kept], widths)]
    return "".join(f"{line}\n" for line in [frame, head, frame, *body, frame, *dropped_note(columns, kept)]).encode()


def _row(cells: list[list[str]], widths: list[int]) -> Iterator[str]:
    for number in range(max(map(len, cells))):
        yield _line(
            [(cell[number] if number < len(cell) else "").rjust(width) for cell, width in zip(cells, widths, strict=True)]
        )


def _line(cells: list[str]) -> str:
    return "| " + " | ".join(cells) + " |"


def _centred(text: str, width: int) -> str:
    """Centres text. Unlike str.center, an odd blank is always on the right."""
    left = (width - len(text)) // 2
    return " " * left + text.ljust(width - left)


def _width(text: str, lines: list[str]) -> int:
    return max(min(len(text), BREAK_AFTER), *map(len, lines))


def _broken(text: str) -> list[str]:
    """Wraps text into lines of at most BREAK_AFTER characters, except for longer words. Minimizes the sum of the squared trailing
    blanks of all lines but the last (Knuth and Plass).
    """
    if len(text) <= BREAK_AFTER:
        return [text]
    words = text.split(" ")
    limit = max(BREAK_AFTER, *map(len, words))
    best: list[tuple[float, list[str]]] = [(0.0, [])] * (len(words) + 1)
    for first in range(len(words) - 1, -1, -1):
        rest = " ".join(words[first:])
        best[first] = (0.0, [rest]) if len(rest) <= limit else _best_break(words, first, limit, best)
    return best[0][1]


def _best_break(words: list[str], first: int, limit: int, best: list[tuple[float, list[str]]]) -> tuple[float, list[str]]:
    """Returns the best lines from word `first` on, given those for every later word."""
    candidates = []
    for end in range(first + 1, len(words)):
        line = " ".join(words[first:end])
        if len(line) > limit:
            break
        candidates.append(((limit - len(line)) ** 2 + best[end][0], [line, *best[end][1]]))
    return min(candidates, key=lambda candidate: candidate[0])
