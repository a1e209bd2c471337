"""Orders the events of histories by their times, and finds times that contradict the order of the lines."""

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import groupby

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import LEADER, Event, History, LoadedHistory, Operation, Process, fault_periods

_OF_OPERATIONS = frozenset({"invoke", "ok", "fail", "info"})
"""Other events may be added later: a chaos run appends the deletions of leases when it ends."""


def find_contradiction(events: list[Event]) -> int | None:
    """Returns the position of the first call or response whose time is earlier than that of one before it."""
    latest = -math.inf
    for position, event in enumerate(events):
        if event.time is not None and event.type in _OF_OPERATIONS:
            if event.time < latest:
                return position
            latest = event.time
    return None


def concatenate(files: Mapping[str, LoadedHistory]) -> History:
    """Joins histories, and prefixes their processes and places with the names of their files. Raises HistoryError."""
    formats = {history.format: name for name, history in files.items()}
    if len(formats) > 1:
        raise HistoryError(
            f"the files must have one format: {', '.join(f'{name} is {each}' for each, name in formats.items())}"
        )
    joined = LoadedHistory([], format=next(iter(formats)), find_lines=partial(_lines_of_files, files))
    for name, history in files.items():
        offset = len(joined.events)
        for each in history.operations:
            end = None if each.end is None else each.end + offset
            joined.operations.append(replace(each, process=f"{name}:{each.process}", call=each.call + offset, end=end))
        for position, event in enumerate(history.events):
            is_of_cluster = event.type == "receive" and event.f == LEADER
            joined.events.append(event if is_of_cluster else replace(event, process=f"{name}:{event.process}"))
            joined.places.append(f"{name}, {history.place_of(position)}")
        joined.skipped += [f"{name}, {each}" for each in history.skipped]
    return joined


def _lines_of_files(files: Mapping[str, LoadedHistory]) -> dict[str, str]:
    return {f"{name}, {place}": f"{name}, {line}" for name, each in files.items() for place, line in each.find_lines().items()}


def by_time(history: History) -> History:
    """Returns the history in the order of its times. The lines still decide which completion belongs to which invocation.

    Raises:
        HistoryError: an event has no time, or time goes back within a process.
    """
    times = list(_times(history))
    instants = groupby(sorted(range(len(times)), key=times.__getitem__), key=times.__getitem__)
    order = [position for _, positions in instants for position in _concurrent(list(positions), history.events)]
    moved = {old: new for new, old in enumerate(order)}
    operations = [_moved(each, moved) for each in history.operations]
    operations.sort(key=lambda each: each.call)
    events = [history.events[position] for position in order]
    places = [history.place_of(position) for position in order]
    return replace(history, operations=operations, events=events, places=places, faults=list(fault_periods(events)))


def _moved(operation: Operation, moved: dict[int, int]) -> Operation:
    call, end = moved[operation.call], None if operation.end is None else moved[operation.end]
    return operation if (call, end) == (operation.call, operation.end) else replace(operation, call=call, end=end)


def _times(history: History) -> Iterator[float]:
    latest: dict[Process, float] = {}
    for position, event in enumerate(history.events):
        if event.time is None or isinstance(event.time, bool) or not -math.inf < event.time < math.inf:
            raise HistoryError(f"{history.lines()[position]} has no time: to order by time, each event needs a finite number")
        if event.type in _OF_OPERATIONS:
            if event.time < latest.get(event.process, event.time):
                raise HistoryError(
                    f"{history.lines()[position]}: the time of process {event.process} goes back from {latest[event.process]}"
                    f" to {event.time}: use one monotonic clock, and separate files for clients that share a process name"
                )
            latest[event.process] = event.time
        yield event.time


def _concurrent(positions: list[int], events: list[Event]) -> list[int]:
    """Orders the events of one instant. Responses come last, so that their operations overlap those that begin now.

    A process that gets a response and calls again keeps that order, between the calls and the responses of the others. Two such
    processes cannot both keep it: one's response would precede the other's call, which could be a false violation. Then neither does.
    """
    if len(positions) == 1:
        return positions
    answered: set[Process] = set()
    continuing: set[Process] = set()
    for event in map(events.__getitem__, positions):
        if event.type == "ok":
            answered.add(event.process)
        elif event.type == "invoke" and event.process in answered:
            continuing.add(event.process)

    def rank(position: int) -> int:
        event = events[position]
        if event.type == "receive" or continuing == {event.process}:
            return 1
        return 2 if event.type == "ok" else 0

    return sorted(positions, key=rank)
