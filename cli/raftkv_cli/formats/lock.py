"""Formats the holder of a lock and the waiting clients, the list of all recipes, and the details of one."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from raftkv.pb.owners import KeyOwner, KeyOwners
from raftkv.recipes.contenders import Contender
from raftkv.recipes.inventory import QueueItem, Summary
from raftkv.recipes.key_names import DOUBLE_BARRIER, ELECTION, PARTY, QUEUE, SEMAPHORE
from raftkv_cli.formats.printable import Field, OutputStyle, Printable, Tabular, columns

NAMES = ["STATE", "HOST", "PID", "PROGRAM", "SINCE", "TOKEN", "LEASE", "VALUE"]
SUMMARY_NAMES = ["NAME", "KIND", "HOLDERS", "WAITING", "ITEMS", "DEAD", "LEADER"]
ITEM_NAMES = ["ID", "STATE", "PRIORITY", "ATTEMPTS", "VALUE"]
HOLDERS = {ELECTION: "leading", PARTY: "members", QUEUE: "claimed", DOUBLE_BARRIER: "inside"}
VALUE_NAMES = {ELECTION: "PROPOSAL", PARTY: "DATA", QUEUE: "ITEM", SEMAPHORE: "LABEL"}
PREVIEW_CHARACTERS = 60

type Table = list[list[str]]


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
        return NAMES, [[cell(str(value or "-")) for value in _row(one)] for one in self._contenders]

    def fields(self) -> Iterator[Field]:
        for row in self.table()[1]:
            yield from zip(NAMES, row, strict=True)
            yield "", ""


def _row(one: Contender) -> list[object]:
    since = None if one.since is None else one.since.astimezone().isoformat(timespec="seconds")
    value = one.value.decode(errors="backslashreplace")
    return ["holds" if one.holds else "waits", one.host, one.pid, one.program, since, one.token, f"{one.lease:x}", value]


def _summary_row(one: Summary) -> list[object]:
    return [text_of(one.name), one.kind, len(one.holders), one.waiting, one.items, one.dead, text_of(one.leader)]


def _summary_record(one: Summary) -> dict[str, object]:
    record = _record(SUMMARY_NAMES, _summary_row(one))
    if one.slots is not None:
        record |= {"slots_held": one.slots.held, "limit": one.slots.limit, "limit_stored": one.slots.is_stored}
    return record


@dataclass(frozen=True, slots=True)
class LockList(Tabular):
    """The result of `raftkv locks`."""

    summaries: Sequence[Summary]
    with_slots: bool = True
    """Whether the table has a last column for the semaphores, if there are any."""

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        """Scripts get the same columns for all recipes."""
        return Tabular.lines(replace(self, with_slots=style.at_terminal), style)

    def value(self) -> object:
        return [_summary_record(one) for one in self.summaries]

    def table(self) -> tuple[list[str], list[list[str]]]:
        rows = [["-" if value is None else cell(str(value)) for value in _summary_row(one)] for one in self.summaries]
        if not self.with_slots or all(one.slots is None for one in self.summaries):
            return SUMMARY_NAMES, rows
        usage = ["-" if one.slots is None else one.slots.usage for one in self.summaries]
        return [*SUMMARY_NAMES, "SLOTS"], [[*row, slots] for row, slots in zip(rows, usage, strict=True)]

    def fields(self) -> Iterator[Field]:
        names, rows = self.table()
        for row in rows:
            yield from zip(names, row, strict=True)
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
        if self.summary.slots is not None:
            holder = self.summary.slots.of(one)
            record |= {"count": holder.size, "slots": list(holder.slots), "label": text_of(one.value)}
        if one.key in self.stopping_for:
            record["stopping_for"] = self.stopping_for[one.key]
        return record

    def item_records(self) -> list[dict[str, object]]:
        """The items and dead letters, for scripts."""
        return [
            _record(ITEM_NAMES, [one.name, one.state, one.priority, one.attempts, text_of(one.value)]) for one in self.items
        ]


@dataclass(frozen=True, slots=True)
class DescriptionList(Printable):
    """The result of `raftkv describe`."""

    found: Sequence[Description]

    def value(self) -> object:
        return [
            _summary_record(one.summary) | {"clients": one.client_records(), "queue": one.item_records()} for one in self.found
        ]

    def fields(self) -> Iterator[Field]:
        for one in self.found:
            yield from LockList([one.summary]).fields()
            for record in (*one.client_records(), *one.item_records()):
                yield from ((name.upper(), "-" if value is None else str(value)) for name, value in record.items())
                yield "", ""

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        yield from paragraphs(
            table for one in self.found for table in tables_of(one, [_item_table(one.items)] if one.items else [])
        )


def paragraphs(tables: Iterable[Table]) -> Iterator[bytes]:
    """Aligns each table, and separates them by empty lines."""
    for number, table in enumerate(tables):
        if number:
            yield b""
        yield from columns(table)


def tables_of(one: Description, item_tables: Iterable[Table]) -> Iterator[Table]:
    """Yields a heading, the clients, `item_tables`, and a note about the omitted rows."""
    summary = one.summary
    counts = {
        "items": summary.items,
        HOLDERS.get(summary.kind, "holding"): len(summary.holders),
        "dead letters": summary.dead,
        "waiting": None if summary.kind == PARTY else summary.waiting,
        "slots": None if summary.slots is None else summary.slots.usage,
    }
    known = ", ".join(f"{what}: {count}" for what, count in counts.items() if count is not None)
    yield [[f"{summary.kind} {preview(summary.name)} ({known})"]]
    if one.clients:
        names = [
            "STATE",
            "TOKEN",
            "PROCESS",
            "SINCE",
            *([] if summary.slots is None else ["SLOTS"]),
            VALUE_NAMES.get(summary.kind, ""),
        ]
        yield [names, *(_client_cells(one, client) for client in one.clients)]
    if stopping := [client for client in one.clients if client.key in one.stopping_for]:
        yield [[f"token {client.token} is stopping, and waits for {one.stopping_for[client.key]}"] for client in stopping]
    yield from item_tables
    if more := len(summary.clients) + (summary.items or 0) + (summary.dead or 0) - len(one.clients) - len(one.items):
        yield [[f"{more} more; raise --limit to see them"]]


def _client_cells(recipe: Description, one: Contender) -> list[str]:
    since = "-" if one.since is None else f"{one.since.astimezone():%Y-%m-%d %H:%M:%S}"
    state = "stopping" if one.key in recipe.stopping_for else recipe.summary.state_of(one)
    slots = [] if recipe.summary.slots is None else [recipe.summary.slots.text_of(one)]
    value = cell(text_of(one.value) or "") if recipe.summary.kind == QUEUE else preview(one.value)  # commands take an item name
    return [state, str(one.token), process_of(one), since, *slots, value]


def _item_table(items: Sequence[QueueItem]) -> Table:
    return [ITEM_NAMES, *map(_item_cells, items)]


def _item_cells(one: QueueItem) -> list[str]:
    return [
        cell(one.name),
        one.state,
        str(one.priority),
        "-" if one.attempts is None else str(one.attempts),
        preview(one.value),
    ]


def process_of(one: Contender) -> str:
    """Returns host, program and process id as one cell."""
    return "-" if one.host is None else cell(f"{one.host} {one.program}, pid {one.pid}")


def preview(value: bytes | None) -> str:
    """Returns the beginning of a value as one cell."""
    text = text_of(value) or ""
    return cell(text[:PREVIEW_CHARACTERS]) + ("..." if len(text) > PREVIEW_CHARACTERS else "")


def _record(names: Sequence[str], values: Sequence[object]) -> dict[str, object]:
    return dict(zip(map(str.lower, names), values, strict=True))


def text_of(value: bytes | None) -> str | None:
    """Bytes that are not UTF-8 become escapes."""
    return None if value is None else value.decode(errors="backslashreplace")


def cell(text: str) -> str:
    """Quotes text that has control characters."""
    return text if text.isprintable() else repr(text)
