"""Formats the list of queues, the items of one queue, and one item."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from raftkv._runtime.clock import unix_time
from raftkv.recipes.contenders import Contender
from raftkv.recipes.inventory import QueueItem, Summary
from raftkv_cli.formats.lock import Description, Table, cell, paragraphs, preview, process_of, tables_of, text_of
from raftkv_cli.formats.printable import Field, OutputStyle, Printable, Tabular

QUEUE_NAMES = ["NAME", "DEPTH", "CLAIMED", "WORKERS", "DEAD", "OLDEST"]
ITEM_NAMES = ["ITEM", "ID", "STATE", "PRIORITY", "AGE", "ATTEMPTS", "VALUE"]
DEAD_NAMES = ["DEAD LETTER", "ID", "AGE", "ATTEMPTS", "FAILED", "WORKER", "ERROR", "VALUE"]
_UNITS = (("d", 86_400), ("h", 3600), ("m", 60))

type Record = Mapping[str, object]


@dataclass(frozen=True, slots=True)
class QueueList(Tabular):
    """The result of `raftkv queue list`."""

    queues: Sequence[Summary]

    def value(self) -> object:
        return [_queue_record(one) for one in self.queues]

    def table(self) -> tuple[list[str], Table]:
        return QUEUE_NAMES, [
            [
                *map(_shown, (text_of(one.name), one.items, len(one.holders), len(one.clients), one.dead)),
                _age(one.oldest_put_time),
            ]
            for one in self.queues
        ]

    def fields(self) -> Iterator[Field]:
        return _fields(*map(_queue_record, self.queues))


@dataclass(frozen=True, slots=True)
class QueueDetails(Printable):
    """The result of `raftkv queue show NAME`."""

    queue: Description

    def value(self) -> object:
        return {
            **_queue_record(self.queue.summary),
            "clients": self.queue.client_records(),
            "items": [self._record(one) for one in self.queue.items if one.state != "dead"],
            "dead_letters": [self._record(one) for one in self.queue.items if one.state == "dead"],
        }

    def fields(self) -> Iterator[Field]:
        return _fields(_queue_record(self.queue.summary), *self.queue.client_records(), *map(self._record, self.queue.items))

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        items = [_item_cells(one) for one in self.queue.items if one.state != "dead"]
        dead = [_dead_cells(one) for one in self.queue.items if one.state == "dead"]
        yield from paragraphs(
            tables_of(self.queue, [[names, *rows] for names, rows in ((ITEM_NAMES, items), (DEAD_NAMES, dead)) if rows])
        )

    def _record(self, item: QueueItem) -> Record:
        claims = (each for each in self.queue.clients if each.holds and text_of(each.value) == item.name)
        return _item_record(item, next(claims, None))


@dataclass(frozen=True, slots=True)
class ItemDetails(Printable):
    """The result of `raftkv queue show NAME ITEM`."""

    item: QueueItem
    claim: Contender | None

    def value(self) -> object:
        return _item_record(self.item, self.claim)

    def fields(self) -> Iterator[Field]:
        return _fields(_item_record(self.item, self.claim))

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        """Indents the further lines of an error or a value, so that they cannot be taken for fields."""
        record = {**_item_record(self.item, self.claim), "age_seconds": self.item.put_time and _age(self.item.put_time)}
        for name, value in record.items():
            if value is not None:
                label = name.removesuffix("_seconds").replace("_", " ") + ":"
                text = str(value).removesuffix("\n").replace("\n", "\n" + " " * 12)
                yield from f"{label:12}{text}".encode().split(b"\n")


@dataclass(frozen=True, slots=True)
class Outcome(Printable):
    """The result of a change: a line for people, and a record for scripts."""

    line: str
    record: Record

    def value(self) -> object:
        return self.record

    def fields(self) -> Iterator[Field]:
        return _fields(self.record)

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        yield self.line.encode()


def _queue_record(one: Summary) -> Record:
    return {
        "name": text_of(one.name),
        "depth": one.items,
        "claimed": len(one.holders),
        "workers": len(one.clients),
        "dead": one.dead,
        "oldest_age_seconds": _seconds_since(one.oldest_put_time),
    }


def _item_record(one: QueueItem, claim: Contender | None) -> Record:
    failure = one.failure
    worker = process_of(claim) if claim is not None and claim.host is not None else None
    return {
        "item": one.name,
        "id": one.id,
        "state": one.state,
        "priority": one.priority,
        "put_at": _time(one.put_time),
        "age_seconds": _seconds_since(one.put_time),
        "attempts": one.attempts,
        "token": None if claim is None else claim.token,
        "claimed_at": None if claim is None else _time(claim.since),
        "failed_at": None if failure is None else _time(failure.time),
        "worker": worker if failure is None else failure.worker,
        "error": None if failure is None else failure.error,
        "value": text_of(one.value),
    }


def _item_cells(one: QueueItem) -> list[str]:
    return [*map(_shown, (one.name, one.id, one.state, one.priority, _age(one.put_time), one.attempts)), preview(one.value)]


def _dead_cells(one: QueueItem) -> list[str]:
    last = ["-", "-", "-"]
    if (failure := one.failure) is not None:
        last = [
            f"{_age(failure.time)} ago",
            _shown(failure.worker),
            preview(failure.error.encode()),
        ]
    return [*map(_shown, (one.name, one.id, _age(one.put_time), one.attempts)), *last, preview(one.value)]


def _fields(*records: Record) -> Iterator[Field]:
    for record in records:
        yield from ((name.upper(), _shown(value)) for name, value in record.items())
        yield "", ""


def _shown(value: object) -> str:
    return "-" if value is None else cell(str(value))


def _time(time: datetime | None) -> str | None:
    return None if time is None else time.astimezone().isoformat(timespec="seconds")


def _seconds_since(time: datetime | None) -> int | None:
    """Not negative, although the time is from another machine's clock."""
    return None if time is None else max(0, int(unix_time() - time.timestamp()))


def _age(time: datetime | None) -> str:
    """In the largest unit of which two have passed: 119s, 2m, 47h, 2d."""
    if (seconds := _seconds_since(time)) is None:
        return "-"
    return next((f"{seconds // length}{unit}" for unit, length in _UNITS if seconds >= 2 * length), f"{seconds}s")
