"""Reads histories of other tools. The meaning of events differs between them and is unified here, so that models need not know
the source.

| source | completed read of nil | :fail | :info |
|---|---|---|---|
| console log of Jepsen | no value was set | cas: the comparison failed; otherwise did not take place | stays open |
| EDN vector, as in Knossos | matches any value: skipped | did not take place: ignored | stays open |
| JSON array, as in elle-cli | either of these, which must give one verdict | did not take place: ignored | stays open |
| EDN lines with keys | get: the empty string | did not take place: ignored | stays open |
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.formats import edn
from raftkv_jepsen.formats.json_events import FIELDS, check_extra_fields, process_of, time_of
from raftkv_jepsen.history import Event, EventType, History, Operation, pair

LOG_LINE = re.compile(r"\bjepsen\.\S+.*?[-:]\s+(\S+)\s+:(invoke|ok|fail|info)\s+:(\S+)(?:[ \t]+(.*))?$")
"""`INFO  jepsen.util - 3<TAB>:invoke<TAB>:cas<TAB>[0 3]`. Later releases have a time before the level and a thread after it."""
LIKE_LOG_LINE = re.compile(r"\bjepsen\.\S+.*?[-:]\s+\d+\s+:|\bjepsen\.util\s*[-:]\s+\d+(?:[\s:]|$)|\s:(?:invoke|ok|fail)\s+:")
"""Matches such a line even if it has a typing error."""
EDN_EVENT = re.compile(r"[\[(]?\s*(?:#\S*\s*)?\{[^{}]*:(?:type|process)\b")
NANOSECONDS = 1e9
CONSOLE_LOG, EDN_VECTOR, EDN_LINES, JSON_ARRAY = "console log of Jepsen", "EDN vector", "EDN lines", "JSON array of Jepsen"
EDN_FORMATS = frozenset({EDN_VECTOR, EDN_LINES})
FORMATS = EDN_FORMATS | {CONSOLE_LOG, JSON_ARRAY}
TYPES: dict[str, EventType] = {"invoke": "invoke", "ok": "ok", "fail": "fail", "info": "info"}


def is_console_log(text: str) -> bool:
    """Returns whether a line is a log line of Jepsen about an operation."""
    return any(LOG_LINE.search(line) for line in text.splitlines())


def read_console_log(text: str) -> History:
    """Reads a console log. Of the other lines, only those about faults are kept."""
    return _history(CONSOLE_LOG, _log_events(text))


def _log_events(text: str) -> Iterator[tuple[str, Event]]:
    """Yields each event with its place in the file."""
    lines = text.split("\n")
    for number, line in enumerate(lines, 1):
        match = LOG_LINE.search(line)
        if match is None:
            if LIKE_LOG_LINE.search(line):
                raise HistoryError(f"line {number} is not an operation with process, type and function: correct or delete it")
            if number == len(lines) and line.strip():
                raise HistoryError(f"line {number} may be a cut or mistyped operation: correct it, or end it with a line feed")
            continue
        process, kind, f, rest = match.groups()
        try:
            forms = list(edn.read_all(rest or ""))
        except HistoryError as error:
            raise HistoryError(str(error).replace("line 1", f"line {number}", 1)) from error
        value = forms[0] if forms else None
        if _is_nemesis(process):
            yield f"line {number}", _fault(f, value, None)
        else:
            client = int(process) if process.isdecimal() else process.lstrip(":")
            yield f"line {number}", _console_event(Event(TYPES[kind], client, f, _plain(value)))


def _console_event(event: Event) -> Event:
    if event.type == "fail" and event.f == "cas" and isinstance(event.value, tuple):
        return Event("ok", event.process, "cas", value=False)
    return event


def is_edn(text: str) -> bool:
    """Returns whether the first form looks like an event, or a collection of events."""
    return EDN_EVENT.match(_without_comments(text)) is not None or _without_comments(text).startswith(("[]", "()"))


def _without_comments(text: str) -> str:
    head = text[:10_000].lstrip("\ufeff")
    return re.sub(r"(?m)\A(?:\s|,|;.*$)+", "", head)


def read_edn(text: str, *, has_chosen_order: bool) -> History:
    """Reads a vector or list of events, or events without a collection.

    Raises:
        HistoryError: the text is not EDN, or a form is not an event.
    """
    forms = list(edn.read_all(text))
    whole = len(forms) == 1 and isinstance(forms[0], tuple)
    maps: Iterable[Any] = forms[0] if whole else forms
    return _history(EDN_VECTOR if whole else EDN_LINES, _events(maps, "form", has_chosen_order=has_chosen_order))


def is_json_event(element: Any) -> bool:
    """Returns whether an element of a JSON array has something that events in raftkv's format lack."""
    return isinstance(element, dict) and (
        "index" in element
        or "f" not in element
        or (element.get("type") == "info" and _is_nemesis(element.get("process")))
        or (element.get("type") == "ok" and element["f"] == "cas" and isinstance(element.get("value"), list))
    )


def read_json(elements: list[Any], *, has_chosen_order: bool) -> History:
    """Reads events that were converted from EDN. Raises HistoryError."""
    return _history(JSON_ARRAY, _events(elements, "element", has_chosen_order=has_chosen_order))


def _events(maps: Iterable[Any], unit: str, *, has_chosen_order: bool) -> Iterator[tuple[str, Event]]:
    latest_index = -1.0
    for number, form in enumerate(maps, 1):
        place = f"{unit} {number}"
        if not isinstance(form, Mapping):
            raise HistoryError(f"{place} is not an event: {form!r:.60}")
        fields = {_plain(name): value for name, value in form.items()}
        if not has_chosen_order and (index := _number(fields.get("index"))) is not None:
            if index < latest_index:
                raise HistoryError(
                    f"the index goes back at {place}: sort the events by it, pass --order lines if they are in real-time order,"
                    " or pass --order time if all times come from one clock"
                )
            latest_index = index
        try:
            yield place, _event(fields)
        except HistoryError as error:
            raise HistoryError(f"{place}: {error}") from None


def _number(field: Any) -> float | None:
    try:
        return time_of(field)
    except HistoryError:
        return None


def _event(fields: dict[Any, Any]) -> Event:
    kind, process, f, value, key = map(_plain, map(fields.get, ("type", "process", "f", "value", "key")))
    if f is None and isinstance(value, tuple):
        f = "txn"  # Elle needs no name
    if kind not in TYPES or process is None or not isinstance(f, str):
        raise HistoryError("not an event with :type, :process and :f")
    if _is_nemesis(process):
        time = _number(fields.get("time"))
        return _fault(f, fields.get("value"), None if time is None else time / NANOSECONDS)
    if not FIELDS.issuperset(fields):
        check_extra_fields(kind, fields)
    time, error = time_of(fields.get("time")), fields.get("error")
    seconds = None if time is None else time / NANOSECONDS
    return Event(TYPES[kind], process_of(process), f, value, key, seconds, None if error is None else str(error))


def _is_nemesis(process: object) -> bool:
    return isinstance(process, str) and "nemesis" in process


def _fault(f: str, value: Any, time: float | None) -> Event:
    """Converts an event of the nemesis, which logs each action twice, before and after; the time from the first start to the
    first stop is precise enough.
    """
    begins, ends = f.startswith("start"), f.startswith(("stop", "heal"))
    name = "fault" if begins or ends else f
    return Event("fault", "nemesis", name, "start" if begins else "stop" if ends else str(value), time=time)


def _plain(value: Any) -> Any:
    """Keywords as their names, and collections as hashable values."""
    if value is None or type(value) is int:  # saves the slower checks
        return value
    if isinstance(value, edn.Keyword):
        return value.name
    if isinstance(value, tuple | list):
        return tuple(_plain(item) for item in value)
    if isinstance(value, frozenset):
        return frozenset(_plain(item) for item in value)
    if isinstance(value, Mapping):
        return tuple(sorted(((_plain(name), _plain(item)) for name, item in value.items()), key=lambda each: str(each[0])))
    return value


def _history(name: str, events: Iterable[tuple[str, Event]]) -> History:
    placed = list(events)
    history = pair([event for _, event in placed], [place for place, _ in placed])
    history.format = name
    history.operations = [
        replace(each, outcome=_has_swapped(each)) if each.f == "cas" and each.end is not None else each
        for each in history.operations
    ]
    return without_nil_reads(history) if name in EDN_FORMATS else history


def _has_swapped(cas: Operation) -> bool:
    """Jepsen's response repeats the argument. With independent keys, false comes as `[key false]`."""
    if isinstance(cas.outcome, tuple) and cas.outcome and cas.outcome != cas.argument:
        return not any(each is False for each in cas.outcome)
    return cas.outcome is not False


def without_nil_reads(history: History) -> History:
    """Skips completed reads of nil, for the formats in which they match any value."""
    kept = [each for each in history.operations if each.f != "read" or each.end is None or each.outcome is not None]
    count = len(history.operations) - len(kept)
    if not count:
        return history
    reason = f"{count} of read: nil matches any value, as in Knossos"
    return replace(history, operations=kept, skipped=[*history.skipped, reason])
