"""Formats the holder of a lock and the waiting clients."""

from collections.abc import Iterator, Sequence

from raftkv.pb.owners import KeyOwner, KeyOwners
from raftkv.recipes.contenders import Contender
from raftkv_cli.formats.printable import Field, Tabular

NAMES = ["STATE", "HOST", "PID", "PROGRAM", "SINCE", "TOKEN", "LEASE", "VALUE"]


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


def _cell(text: str) -> str:
    return text if text.isprintable() else repr(text)
