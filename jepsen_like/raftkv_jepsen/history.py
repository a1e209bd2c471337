"""Histories: the operations of clients, in the order in which a single recorder saw them.

A history is a sequence of events. An operation consists of two events of the same process:

    invoke ──► ok     it took place between the two events, and `value` is the response
           ──► fail   it did not take place
           ──► info   unknown: it may take place at any time after its invocation, or never
           ──► end of the history: like info

Three further types have no counterpart: `receive`, a message of a stream such as a watch; `fault`, an action of a nemesis; and
`unrecorded`, with which a recorder states that the history is incomplete. In a file, each event is one line of JSON. Files are only
appended to, with one write per line, so a crash can only cut off the last line.
"""

import codecs
import json
import math
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, Self

from raftkv_jepsen.errors import HistoryError

EventType = Literal["invoke", "ok", "fail", "info", "receive", "fault", "unrecorded"]
EVENT_TYPES = frozenset({"invoke", "ok", "fail", "info", "receive", "fault", "unrecorded"})
LEADER = "leader"
"""The `f` of a `receive` event {"member", "term"}: this member leads from now on. Only the report uses it."""
Process = int | str
MAX_DEPTH = 100
"""Of the values in a file. Comparing and hashing values recurses."""
TOO_DEEP = f"is nested deeper than the limit of {MAX_DEPTH} levels"


class Unknown:
    """The outcome of an operation that took place, but whose response is unknown."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "unknown"

    def __reduce__(self) -> str:
        return "UNKNOWN"


UNKNOWN = Unknown()


@dataclass(frozen=True, slots=True)
class Event:
    """A line of a history. `time` is in seconds; it determines the order of the events only on request (order.py)."""

    type: EventType
    process: Process
    f: str
    value: Any = None
    key: Any = None
    time: float | None = None
    error: str | None = None


@dataclass(frozen=True, slots=True)
class Operation:
    """An invocation and its completion. `call` and `end` are positions in the history; `end` is None if the operation stays open."""

    process: Process
    f: str
    argument: Any
    outcome: Any
    call: int
    end: int | None
    key: Any = None
    call_time: float | None = None
    end_time: float | None = None

    @property
    def is_refused(self) -> bool:
        """For a write: whether its response is false, and not just a repetition of its argument. Then it had no effect."""
        return self.outcome is False and self.argument is not False

    def __str__(self) -> str:
        key = "" if self.key is None else f"{self.key if isinstance(self.key, str) else as_json(self.key)} "
        outcome = "?" if self.end is None else as_json(self.outcome)
        return f"process {self.process}: {self.f} {key}{as_json(self.argument)} -> {outcome}"


@dataclass(frozen=True, slots=True)
class FaultPeriod:
    """A fault between two positions in the history, or until its end."""

    name: str
    begin: int
    end: int | None
    begin_time: float | None = None
    end_time: float | None = None


@dataclass(slots=True)
class History:
    """A history with paired operations, without the failed ones."""

    operations: list[Operation]
    faults: list[FaultPeriod] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    format: str = "raftkv"
    skipped: list[str] = field(default_factory=list)
    """The parts of the files that were not checked, each with the reason."""
    places: list[str] = field(default_factory=list)
    """Of each event in its file, such as "line 3"."""

    def lines(self) -> list[str]:
        """Returns the line of each event, such as "line 3", or its place if the line is not known."""
        return list(map(self.place_of, range(len(self.events))))

    def place_of(self, position: int) -> str:
        return self.places[position] if self.places else f"event {position + 1}"


@dataclass(slots=True)
class LoadedHistory(History):
    """A history from `load_history` or a `Recorder`. These fields are not in `History`, because programs serialize that."""

    find_lines: Callable[[], dict[str, str]] = field(default=dict, compare=False, repr=False)
    """Maps places such as "form 2" to their lines. It parses the file again, so only reports and errors call it."""
    has_chosen_order: bool = False
    """Whether the user has chosen the order of the events, so that times which contradict it do not matter."""

    @classmethod
    def of(cls, history: History) -> Self:
        return cls(history.operations, history.faults, history.events, history.format, history.skipped, history.places)

    def lines(self) -> list[str]:
        lines = self.find_lines()
        return [lines.get(place, place) for place in History.lines(self)]


class FrozenObject(tuple[tuple[str, Any], ...]):
    """The sorted pairs of a JSON object. It equals the plain tuple; only `as_json` distinguishes it from a list of pairs."""

    __slots__ = ()


def freeze(value: Any) -> Any:
    """Converts JSON lists to tuples and objects to sorted pairs, so that values are hashable."""
    if value is None or type(value) is int or type(value) is str:  # most values; saves two slower checks
        return value
    if isinstance(value, (list, tuple)):
        return value if isinstance(value, FrozenObject) else tuple(freeze(item) for item in value)
    if isinstance(value, dict):
        return FrozenObject(sorted((str(name), freeze(item)) for name, item in value.items()))
    return "NaN" if isinstance(value, float) and math.isnan(value) else value  # NaN would differ from itself


def as_json(value: Any) -> str:
    """Formats a frozen value for a message, as the JSON from which it was read. Values that JSON lacks appear as their repr."""
    if isinstance(value, FrozenObject):
        return "{" + ", ".join(f"{as_json(name)}: {as_json(item)}" for name, item in value) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(map(as_json, value)) + "]"
    if value is None or isinstance(value, (str, int, float)):
        text = json.dumps(value, ensure_ascii=False)
        return text if text.isprintable() else json.dumps(value)
    return repr(value)


def count_operations(count: int) -> str:
    """Returns "1 operation" or "2 operations"."""
    return f"{count} operation{'' if count == 1 else 's'}"


class HistoryWriter:
    """Appends events to a file. Each event is written to the operating system before `write` returns."""

    def __init__(self, path: Path) -> None:
        _cut_torn_tail(path)
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)

    def write(self, event: Event) -> None:
        """Writes the event with a single system call, so that a crash of this process cannot cut it off."""
        data = encode(event)
        written = os.write(self._file, data)
        if written != len(data):
            raise OSError(f"short write to the history: {written} of {len(data)} bytes")

    def close(self) -> None:
        """Syncs and closes the file."""
        os.fsync(self._file)
        os.close(self._file)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _cut_torn_tail(path: Path) -> None:
    if not path.exists():
        return
    data = path.read_bytes()
    whole = data.rfind(b"\n") + 1
    if whole != len(data):
        os.truncate(path, whole)


def encode(event: Event) -> bytes:
    """Returns the event's line."""
    fields: dict[str, Any] = {"type": event.type, "process": event.process, "f": event.f, "value": event.value}
    for name in ("key", "time", "error"):
        value = getattr(event, name)
        if value is not None:
            fields[name] = value
    return (json.dumps(fields, separators=(",", ":")) + "\n").encode()


def read_text(path: Path) -> str:
    """Returns the text of a file in UTF-8, or with a byte order mark. Raises HistoryError."""
    try:
        data = path.read_bytes()
        text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8")
    except OSError as error:
        raise HistoryError(f"{path}: {error.strerror or error}") from error
    except UnicodeDecodeError as error:
        raise HistoryError(f"{path}: not UTF-8 text") from error
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def pair(events: Iterable[Event], places: Sequence[str] = ()) -> History:
    """Pairs events to operations. A process that invokes an operation while another one is open leaves that one open for good.

    Raises:
        HistoryError: a completion has no invocation, or names another function or key.
    """
    history = History([], events=list(events), places=list(places))
    operations = history.operations
    open_calls: dict[Process, tuple[int, Event]] = {}
    for place, event in enumerate(history.events):
        if event.type == "invoke":
            abandoned = open_calls.pop(event.process, None)
            if abandoned is not None:
                operations.append(_operation(*abandoned, None))
            open_calls[event.process] = (place, event)
        elif event.type in {"ok", "fail", "info"}:
            begun = open_calls.pop(event.process, None)
            if begun is None or event.f != begun[1].f or (event.key is not None and event.key != begun[1].key):
                raise _unpaired(history, place, None if begun is None else begun[0])
            if event.type != "fail":
                operations.append(_operation(*begun, (place, event)))
    operations.extend(_operation(*begun, None) for begun in open_calls.values())
    operations.sort(key=lambda operation: operation.call)
    history.faults = list(fault_periods(history.events))
    return history


def _unpaired(history: History, end: int, call: int | None) -> HistoryError:
    def name(event: Event) -> str:
        return f"{as_json(event.f):.60}" + ("" if event.key is None else f" of key {as_json(event.key):.60}")

    event = history.events[end]
    problem = "without an invocation"
    if call is not None:
        problem = f"but has invoked {name(history.events[call])} at {history.place_of(call)}"
    return HistoryError(
        f"{history.place_of(end)}: process {as_json(event.process)} completes {name(event)} {problem}:"
        " correct or delete it, and give concurrent calls different processes"
    )


def _operation(call: int, invoke: Event, completion: tuple[int, Event] | None) -> Operation:
    if completion is None or completion[1].type != "ok":
        # An open operation only has its argument.
        time = None if completion is None else completion[1].time
        return Operation(invoke.process, invoke.f, invoke.value, None, call, None, invoke.key, invoke.time, time)
    end, event = completion
    return Operation(invoke.process, invoke.f, invoke.value, event.value, call, end, invoke.key, invoke.time, event.time)


def message_at(place: int, event: Event) -> Operation:
    """Returns a `receive` event as an operation without duration, so that a finding can refer to it."""
    return Operation(event.process, event.f, event.value, None, place, place, event.key, event.time, event.time)


def fault_periods(events: list[Event]) -> Iterator[FaultPeriod]:
    """Returns the periods between `fault` events with the values "start" and "stop"; any other value is a single event."""
    begun: dict[str, tuple[int, float | None]] = {}
    for place, event in enumerate(events):
        if event.type != "fault":
            continue
        if event.value == "start":
            begun.setdefault(event.f, (place, event.time))
        elif event.value == "stop":
            if event.f in begun:
                begin, time = begun.pop(event.f)
                yield FaultPeriod(event.f, begin, place, time, event.time)
        else:
            yield FaultPeriod(event.f, place, place, event.time, event.time)
    for name, (begin, time) in begun.items():
        yield FaultPeriod(name, begin, None, time, None)
