"""Formats the holder of a lock and the waiting clients, the list of all recipes, and the details of one."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from raftkv.pb.owners import KeyOwner, KeyOwners
from raftkv.recipes.contenders import Contender
from raftkv.recipes.inventory import QueueItem, Summary
from raftkv.recipes.key_names import DOUBLE_BARRIER, ELECTION, PARTY, QUEUE
from raftkv_cli.formats.printable import Field, OutputStyle, Printable, Tabular, columns

NAMES = ["STATE", "HOST", "PID", "PROGRAM", "SINCE", "TOKEN", "LEASE", "VALUE"]
SUMMARY_NAMES = ["NAME", "KIND", "HOLDERS", "WAITING", "ITEMS", "DEAD", "LEADER"]
ITEM_NAMES = ["ID", "STATE", "PRIORITY", "ATTEMPTS", "VALUE"]
HOLDERS = {ELECTION: "leading", PARTY: "members", QUEUE: "claimed", DOUBLE_BARRIER: "inside"}
VALUE_NAMES = {ELECTION: "PROPOSAL", PARTY: "DATA", QUEUE: "ITEM"}
PREVIEW_CHARACTERS = 60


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
        return [_record(NAMES, _row(one)) for one in self._contenders]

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


def _summary_row(one: Summary) -> list[object]:
    return [_text(one.name), one.kind, len(one.holders), one.waiting, one.items, one.dead, _text(one.leader)]


@dataclass(frozen=True, slots=True)
class LockList(Tabular):
    """The result of `raftkv locks`."""

    summaries: Sequence[Summary]

    def value(self) -> object:
        return [_record(SUMMARY_NAMES, _summary_row(one)) for one in self.summaries]

    def table(self) -> tuple[list[str], list[list[str]]]:
        return SUMMARY_NAMES, [
            ["-" if value is None else _cell(str(value)) for value in _summary_row(one)] for one in self.summaries
        ]

    def fields(self) -> Iterator[Field]:
        for row in self.table()[1]:
            yield from zip(SUMMARY_NAMES, row, strict=True)
            yield "", ""


class Description(NamedTuple):
    """A recipe with its first clients and items."""

    summary: Summary
    clients: Sequence[Contender]
    items: Sequence[QueueItem]
    stopping_for: Mapping[bytes, str]
    """The work for which holders that are stopping wait, by key."""

    def client_records(self) -> list[dict[str, object]]:
        """The clients, for scripts."""
        return [self._client_record(one) for one in self.clients]

    def _client_record(self, one: Contender) -> dict[str, object]:
        """A holder that is stopping keeps its `state`, by which scripts find the owner of the key."""
        record = _record(NAMES, _row(one)) | {"state": self.summary.state_of(one)}
        if one.key in self.stopping_for:
            record["stopping_for"] = self.stopping_for[one.key]
        return record

    def item_records(self) -> list[dict[str, object]]:
        """The items and dead letters, for scripts."""
        return [_record(ITEM_NAMES, [one.id, one.state, one.priority, one.attempts, _text(one.value)]) for one in self.items]


@dataclass(frozen=True, slots=True)
class DescriptionList(Printable):
    """The result of `raftkv describe`."""

    found: Sequence[Description]

    def value(self) -> object:
        return [
            _record(SUMMARY_NAMES, _summary_row(one.summary)) | {"clients": one.client_records(), "queue": one.item_records()}
            for one in self.found
        ]

    def fields(self) -> Iterator[Field]:
        for one in self.found:
            yield from LockList([one.summary]).fields()
            for record in (*one.client_records(), *one.item_records()):
                yield from ((name.upper(), "-" if value is None else str(value)) for name, value in record.items())
                yield "", ""

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        yield b"\n\n".join(b"\n".join(columns(table)) for one in self.found for table in _tables(one))


def _tables(one: Description) -> Iterator[list[list[str]]]:
    summary = one.summary
    counts = {
        "items": summary.items,
        HOLDERS.get(summary.kind, "holding"): len(summary.holders),
        "dead letters": summary.dead,
        "waiting": None if summary.kind == PARTY else summary.waiting,
    }
    known = ", ".join(f"{what}: {count}" for what, count in counts.items() if count is not None)
    yield [[f"{summary.kind} {preview(summary.name)} ({known})"]]
    if one.clients:
        names = ["STATE", "TOKEN", "PROCESS", "SINCE", VALUE_NAMES.get(summary.kind, "")]
        yield [names, *(_client_cells(one, client) for client in one.clients)]
    if stopping := [client for client in one.clients if client.key in one.stopping_for]:
        yield [[f"token {client.token} is stopping, and waits for {one.stopping_for[client.key]}"] for client in stopping]
    if one.items:
        yield [ITEM_NAMES, *map(_item_cells, one.items)]
    if more := len(summary.clients) + (summary.items or 0) + (summary.dead or 0) - len(one.clients) - len(one.items):
        yield [[f"{more} more; raise --limit to see them"]]


def _client_cells(recipe: Description, one: Contender) -> list[str]:
    since = "-" if one.since is None else f"{one.since.astimezone():%Y-%m-%d %H:%M:%S}"
    state = "stopping" if one.key in recipe.stopping_for else recipe.summary.state_of(one)
    return [state, str(one.token), process_of(one), since, preview(one.value)]


def _item_cells(one: QueueItem) -> list[str]:
    return [_cell(one.id), one.state, str(one.priority), "-" if one.attempts is None else str(one.attempts), preview(one.value)]


def process_of(one: Contender) -> str:
    """Returns host, program and process id as one cell."""
    return "-" if one.host is None else _cell(f"{one.host} {one.program}, pid {one.pid}")


def preview(value: bytes | None) -> str:
    """Returns the beginning of a value as one cell."""
    text = _text(value) or ""
    return _cell(text[:PREVIEW_CHARACTERS]) + ("..." if len(text) > PREVIEW_CHARACTERS else "")


def _record(names: Sequence[str], values: Sequence[object]) -> dict[str, object]:
    return dict(zip(map(str.lower, names), values, strict=True))


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode(errors="backslashreplace")


def _cell(text: str) -> str:
    return text if text.isprintable() else repr(text)
