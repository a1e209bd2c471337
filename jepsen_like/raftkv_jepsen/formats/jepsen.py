"""Reads histories of other tools. The meaning of events differs between them and is unified here, so that models need not know
the source.

| source | completed read of nil | :fail | :info |
|---|---|---|---|
| console log of Jepsen | no value was set | cas: the comparison failed; otherwise did not take place | stays open |
| EDN vector, as in Knossos | matches any value: ignored | did not take place: ignored | stays open |
| EDN lines with keys | get: the empty string | did not take place: ignored | stays open |
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats import edn
from raftkv_jepsen.history import Event, EventType, History, Operation, Process, pair

LOG_LINE = re.compile(r"\bjepsen\.\S+.*?[-:]\s+(\S+)\s+:(invoke|ok|fail|info)\s+:(\S+)(?:[ \t]+(.*))?$")
"""`INFO  jepsen.util - 3<TAB>:invoke<TAB>:cas<TAB>[0 3]`. Later releases have a time before the level and a thread after it."""
LIKE_LOG_LINE = re.compile(r"\bjepsen\.\S+.*?[-:]\s+\d+\s+:|\s:(?:invoke|ok|fail)\s+:")
"""Matches such a line even if it has a typing error."""
EDN_EVENT = re.compile(r"[\[(]?\s*(?:#\S*\s*)?\{[^{}]*:(?:type|process)\b")
NANOSECONDS = 1e9
TYPES: dict[str, EventType] = {"invoke": "invoke", "ok": "ok", "fail": "fail", "info": "info"}


def is_console_log(text: str) -> bool:
    """Returns whether a line is a log line of Jepsen about an operation."""
    return any(LOG_LINE.search(line) for line in text.splitlines())


def read_console_log(text: str) -> History:
    """Reads a console log. Of the other lines, only those about faults are kept."""
    skipped: list[str] = []
    return _history("console log of Jepsen", _log_events(text, skipped), skipped)


def _log_events(text: str, skipped: list[str]) -> Iterator[tuple[str, Event]]:
    """Yields each event with its place in the file."""
    lines = text.split("\n")
    for number, line in enumerate(lines, 1):
        match = LOG_LINE.search(line)
        if match is None:
            if LIKE_LOG_LINE.search(line) or (number == len(lines) and line.strip()):
                skipped.append(f"line {number}: it is not an operation with process, type and function")
            continue
        process, kind, f, rest = match.groups()
        try:
            forms = list(edn.read_all(rest or ""))
        except HistoryError as error:
            raise HistoryError(str(error).replace("line 1", f"line {number}", 1)) from error
        value = forms[0] if forms else None
        if process.isdigit():
            yield f"line {number}", _console_event(Event(TYPES[kind], int(process), f, _plain(value)))
        else:
            yield f"line {number}", _fault(f, value, None)


def _console_event(event: Event) -> Event:
    if event.type == "fail" and event.f == "cas" and isinstance(event.value, tuple):
        return Event("ok", event.process, "cas", value=False)
    if event.type == "ok" and event.f == "cas":
        return Event("ok", event.process, "cas", value=True)
    return event


def is_edn(text: str) -> bool:
    """Returns whether the first form looks like an event, or a collection of events."""
    return EDN_EVENT.match(_without_comments(text)) is not None or _without_comments(text).startswith(("[]", "()"))


def _without_comments(text: str) -> str:
    head = text[:10_000].lstrip("\ufeff")
    return re.sub(r"(?m)\A(?:\s|,|;.*$)+", "", head)


def read_edn(text: str) -> History:
    """Reads a vector or list of events, or events without a collection.

    Raises:
        HistoryError: the text is not EDN, or a form is not an event.
    """
    forms = list(edn.read_all(text))
    whole = len(forms) == 1 and isinstance(forms[0], tuple)
    maps: Iterable[Any] = forms[0] if whole else forms
    name = "EDN vector" if whole else "EDN lines"
    return _history(name, ((f"form {number}", event) for number, event in enumerate(_edn_events(maps), 1)), [])


def _edn_events(maps: Iterable[Any]) -> Iterator[Event]:
    for number, form in enumerate(maps, 1):
        if not isinstance(form, Mapping):
            raise HistoryError(f"form {number} is not an event: {form!r:.60}")
        fields = {str(name.name): value for name, value in form.items() if isinstance(name, edn.Keyword)}
        kind, process, f = (_plain(fields.get(name)) for name in ("type", "process", "f"))
        if kind not in TYPES or not isinstance(process, (int, str)) or not isinstance(f, str):
            raise HistoryError(f"form {number} is not an event with :type, :process and :f")
        time = fields.get("time")
        seconds = time / NANOSECONDS if isinstance(time, (int, float)) else None
        if isinstance(process, str):
            yield _fault(f, fields.get("value"), seconds)
        else:
            yield Event(TYPES[kind], process, f, _plain(fields.get("value")), _plain(fields.get("key")), seconds)


def _fault(f: str, value: Any, time: float | None) -> Event:
    """Converts an event of the nemesis, which logs each action twice, before and after; the time from the first start to the
    first stop is precise enough.
    """
    begins, ends = f.startswith("start"), f.startswith(("stop", "heal"))
    name = "fault" if begins or ends else f
    return Event("fault", "nemesis", name, "start" if begins else "stop" if ends else str(value), time=time)


def _plain(value: Any) -> Any:
    """Keywords as their names, and collections as hashable values."""
    if isinstance(value, edn.Keyword):
        return str(value.name)
    if isinstance(value, tuple):
        return tuple(_plain(item) for item in value)
    if isinstance(value, frozenset):
        return frozenset(_plain(item) for item in value)
    if isinstance(value, Mapping):
        return tuple((_plain(name), _plain(item)) for name, item in value.items())
    return value


def _history(name: str, events: Iterable[tuple[str, Event]], skipped: list[str]) -> History:
    console = name.startswith("console")
    history = pair(_with_invocations(events, skipped))
    history.format, history.skipped = name, skipped
    history.operations = [kept for operation in history.operations for kept in _normalize(operation, console=console)]
    return history


def _with_invocations(events: Iterable[tuple[str, Event]], skipped: list[str]) -> Iterator[Event]:
    """Drops completions without an invocation, because excerpts may begin in the middle."""
    running: set[Process] = set()
    for place, event in events:
        if event.type == "invoke":
            running.add(event.process)
        elif event.type in TYPES and event.process not in running:
            skipped.append(f"{place}: process {event.process} completes {event.f} without an invocation")
            continue
        elif event.type in TYPES:
            running.discard(event.process)
        yield event


def _normalize(operation: Operation, *, console: bool) -> Iterator[Operation]:
    """Converts the operation to the meaning that the models expect."""
    if operation.end is None:
        yield operation
    elif operation.f == "read" and operation.outcome is None and not console:
        return
    elif operation.f == "cas" and not console:
        yield _with_outcome(operation, outcome=True)
    else:
        yield operation


def _with_outcome(operation: Operation, *, outcome: Any) -> Operation:
    return Operation(
        operation.process,
        operation.f,
        operation.argument,
        outcome,
        operation.call,
        operation.end,
        operation.key,
        operation.call_time,
        operation.end_time,
    )
