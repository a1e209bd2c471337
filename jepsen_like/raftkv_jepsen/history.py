"""Histories: the operations of clients, in the order in which a single recorder saw them.

A history is a sequence of events. An operation consists of two events of the same process:

    invoke ──► ok     it took place between the two events, and `value` is the response
           ──► fail   it did not take place
           ──► info   unknown: it may take place at any time after its invocation, or never
           ──► end of the history: like info

Two further types have no counterpart: `receive`, a message of a stream such as a watch, and `fault`, an action of a nemesis. In a file,
each event is one line of JSON. Files are only appended to, with one write per line, so a crash can only cut off the last line,
which readers ignore and writers remove.
"""

import codecs
import json
import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, Self

from raftkv_jepsen.errors import HistoryError

EventType = Literal["invoke", "ok", "fail", "info", "receive", "fault"]
EVENT_TYPES = frozenset({"invoke", "ok", "fail", "info", "receive", "fault"})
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
    """Whether the user has chosen the order of the events, so that times which contradict it need no warning."""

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
    return value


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
        line = json.dumps(_fields(event), separators=(",", ":")) + "\n"
        data = line.encode()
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


def _fields(event: Event) -> dict[str, Any]:
    fields: dict[str, Any] = {"type": event.type, "process": event.process, "f": event.f, "value": event.value}
    for name in ("key", "time", "error"):
        value = getattr(event, name)
        if value is not None:
            fields[name] = value
    return fields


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


def read_events(text: str, skipped: list[str] | None = None) -> list[Event]:
    """Returns the events of a file in raftkv's format. Raises HistoryError. `skipped`: see `read_json_lines`."""
    return read_json_lines(text, event_from_json, [] if skipped is None else skipped)


def read_json_lines[T](text: str, convert: Callable[[Any, int], T], skipped: list[str]) -> list[T]:
    """Converts the value of each line, with the line's number.

    A crash of the writer can leave a last line that has no line feed and is not JSON. It is reported in `skipped`.

    Raises:
        HistoryError: another line is not JSON, a line exceeds MAX_DEPTH, or `convert` rejects one.
    """
    lines = text.split("\n")
    converted = []
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            value = json.loads(line)
        except RecursionError:
            raise HistoryError(f"line {number} {TOO_DEEP}") from None
        except ValueError as error:
            if number < len(lines):
                raise HistoryError(f"line {number} is not JSON") from error
            skipped.append(f"line {number}: the last line is incomplete, or not JSON")
            continue
        if line.count("[") + line.count("{") > MAX_DEPTH and _is_too_deep(value):
            raise HistoryError(f"line {number} {TOO_DEEP}")
        converted.append(convert(value, number))
    return converted


def read_json_array(text: str) -> list[Any]:
    """Returns the elements. Raises HistoryError."""
    try:
        elements: list[Any] = json.loads(text)
    except RecursionError:
        raise HistoryError(f"the array {TOO_DEEP}") from None
    except ValueError as error:
        raise HistoryError(f"not a JSON array: {error}") from error
    if any(map(_is_too_deep, elements)):
        raise HistoryError(f"the array {TOO_DEEP}")
    return elements


def _is_too_deep(value: Any) -> bool:
    level = [value] if isinstance(value, dict | list) else []
    for _ in range(MAX_DEPTH):
        inner = (each for outer in level for each in (outer.values() if isinstance(outer, dict) else outer))
        level = [each for each in inner if isinstance(each, dict | list)]
    return bool(level)


def event_from_json(fields: Any, number: int, unit: str = "line") -> Event:
    """Raises HistoryError, which names the unit and its number."""
    if not isinstance(fields, dict) or not fields.keys() >= {"type", "process", "f"}:
        raise HistoryError(f"{unit} {number} is not an event with type, process and f")
    if str(fields["type"]) not in EVENT_TYPES:
        raise HistoryError(f"{unit} {number} is not an event: its type must be one of {', '.join(sorted(EVENT_TYPES))}")
    if not isinstance(fields["process"], (int, str)) or not isinstance(fields["f"], str):
        raise HistoryError(f"{unit} {number}: process must be a number without a decimal point or a string, f a string")
    time = fields.get("time")
    if time is not None and not isinstance(time, (int, float)):
        raise HistoryError(f"{unit} {number}: time must be a number")
    value, key = freeze(fields.get("value")), freeze(fields.get("key"))
    error = None if fields.get("error") is None else str(fields["error"])
    return Event(fields["type"], fields["process"], fields["f"], value, key, time, error)  # keywords are slower


def pair(events: Iterable[Event]) -> History:
    """Pairs events to operations. A process that invokes an operation while another one is open leaves that one open for good.

    Raises:
        HistoryError: a completion without an invocation.
    """
    kept = list(events)
    operations: list[Operation] = []
    open_calls: dict[Process, tuple[int, Event]] = {}
    for place, event in enumerate(kept):
        if event.type == "invoke":
            abandoned = open_calls.pop(event.process, None)
            if abandoned is not None:
                operations.append(_operation(*abandoned, None))
            open_calls[event.process] = (place, event)
        elif event.type in {"ok", "fail", "info"}:
            begun = open_calls.pop(event.process, None)
            if begun is None:
                raise HistoryError(f"event {place + 1}: process {event.process} completes {event.f} without an invocation")
            if event.type != "fail":
                operations.append(_operation(*begun, (place, event)))
    operations.extend(_operation(*begun, None) for begun in open_calls.values())
    operations.sort(key=lambda operation: operation.call)
    return History(operations, list(fault_periods(kept)), kept)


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
