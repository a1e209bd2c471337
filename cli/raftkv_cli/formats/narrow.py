"""Chooses the columns of a table that fit a terminal."""

from collections.abc import Sequence

DROPPED_FIRST = (
    *("DOWNGRADE ENABLED", "DOWNGRADE TARGET VERSION", "STORAGE VERSION", "PERCENTAGE NOT IN USE", "IN USE", "QUOTA"),
    *("RAFT APPLIED INDEX", "IS LEARNER", "PEER ADDRS", "VERSION", "DB SIZE", "ID"),
    *("files", "term", "applied", "watches"),
)
NEVER_DROPPED = ("ERROR", "ERRORS")


def fitting(names: Sequence[str], rows: Sequence[Sequence[str]], widths: Sequence[int], room: int) -> list[int]:
    """Returns the indexes of the columns to keep. `widths` include the separators.

    Drops empty columns, then DROPPED_FIRST, then from the right. The first column and one more always stay.
    """
    kept = list(range(len(names)))
    empty = [at for at in kept if not any(row[at] for row in rows)][::-1]
    minor = [names.index(name) for name in DROPPED_FIRST if name in names]
    rest = [at for at in reversed(kept) if names[at] not in NEVER_DROPPED]
    for at in dict.fromkeys([*empty, *minor, *rest]):
        if at and len(kept) > 2 and sum(widths[column] for column in kept) > room:
            kept.remove(at)
    return kept


def dropped_note(names: Sequence[str], kept: Sequence[int]) -> list[str]:
    """Returns the line below a table that lacks columns, or no line."""
    return [f"{len(kept)} of {len(names)} columns; for all, widen the terminal or pipe to less -S"] * (len(kept) < len(names))
