"""Formats the holder of a lock and the waiting clients, and the list of all locks."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from raftkv.pb.owners import KeyOwner, KeyOwners
from raftkv.recipes.contenders import Contender
from raftkv_cli.formats.printable import Field, Tabular

NAMES = ["STATE", "HOST", "PID", "PROGRAM", "SINCE", "TOKEN", "LEASE", "VALUE"]
SUMMARY_NAMES = ["NAME", "KIND", "HOLDERS", "WAITING", "ITEMS", "DEAD", "LEADER"]


class ContenderList(Tabular):
    """The contenders in their order."""

    def __init__(self, contenders: Sequence[Contender]) -> None:
        self._contenders = contenders
        self.message = KeyOwners(
            owners=[
                KeyOwner(key=one.key, host=one.host, pid=one.pid, program=one.program, holds=one.holds) for one in contenders
            ]
        )

    def value(self) -> object:
        return [dict(zip(map(str.lower, NAMES), _row(one), strict=True)) for one in self._contenders]

    def table(self) -> tuple[list[str], list[list[str]]]:
        return NAMES, [[_cell(str(value or "-")) for value in _row(one)] for one in self._contenders]

    def fields(self) -> Iterator[Field]:
        for row in self.table()[1]:
            yield from zip(NAMES, row, strict=True)
            yield "", ""


def _row(one: Contender) -> list[object]:
    since = None if one.since is None else one.since.astimezone().isoformat(timespec="seconds")
    value = one.value.decode(errors="backslashreplace")
    return ["holds" if one.holds else "waits", one.host, one.pid, one.program, since, one.token, f"{one.lease:x}", value]


@dataclass(frozen=True, slots=True)
class LockSummary:
    """A lock, election, semaphore or queue. The holders of a queue are its claimed items."""

    name: bytes
    kind: str
    holders: int
    waiting: int
    items: int | None = None
    dead: int | None = None
    leader: bytes | None = None

    def row(self) -> list[object]:
        """The values for SUMMARY_NAMES."""
        name, leader = (text and text.decode(errors="backslashreplace") for text in (self.name, self.leader))
        return [name or "", self.kind, self.holders, self.waiting, self.items, self.dead, leader]


@dataclass(frozen=True, slots=True)
class LockList(Tabular):
    """The result of `raftkv locks`."""

    summaries: Sequence[LockSummary]

    def value(self) -> object:
        return [dict(zip(map(str.lower, SUMMARY_NAMES), one.row(), strict=True)) for one in self.summaries]

    def table(self) -> tuple[list[str], list[list[str]]]:
        return SUMMARY_NAMES, [["-" if value is None else _cell(str(value)) for value in one.row()] for one in self.summaries]

    def fields(self) -> Iterator[Field]:
        for row in self.table()[1]:
            yield from zip(SUMMARY_NAMES, row, strict=True)
            yield "", ""


def _cell(text: str) -> str:
    return text if text.isprintable() else repr(text)
