"""Orders the events of histories by their times, and finds times that contradict the order of the lines."""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby, pairwise

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import LEADER, Event, History, LoadedHistory, Process, fault_periods

MAX_JITTER_S = 0.05
"""Jepsen's threads read the clock before they append, so times go back between processes: by about 1 ms in published histories."""
_OF_OPERATIONS = frozenset({"invoke", "ok", "fail", "info"})
"""Other events may be added later: a chaos run appends the deletions of leases when it ends."""


@dataclass(frozen=True, slots=True)
class Contradiction:
    """The first event whose time is earlier than that of the event before it."""

    position: int
    is_concatenation: bool
    """Whether, apart from jitter, time goes back only between blocks of lines that have no process in common."""


def find_contradiction(events: list[Event], *, allow_jitter: bool) -> Contradiction | None:
    """Returns None if the times of the operations never go back, or only by allowed jitter."""
    jumps = list(_jumps(events, 0))
    if not jumps:
        return None
    if _separates_processes(events, jumps):
        return Contradiction(jumps[0], is_concatenation=True)
    large = list(_jumps(events, MAX_JITTER_S))
    if not large:
        return None if allow_jitter else Contradiction(jumps[0], is_concatenation=False)
    return Contradiction(large[0] if allow_jitter else jumps[0], _separates_processes(events, large))


def _jumps(events: list[Event], tolerance_s: float) -> Iterator[int]:
    """Returns the positions at which time goes back by more than the tolerance, or at all within a process."""
    latest = -math.inf
    by_process: dict[Process, float] = {}
    for position, event in enumerate(events):
        time = event.time
        if time is None or event.type not in _OF_OPERATIONS:
            continue
        if time >= latest:
            latest = time
        elif time < latest - tolerance_s or time < by_process.get(event.process, time):
            yield position
            latest = time
        by_process[event.process] = time


def _separates_processes(events: list[Event], jumps: list[int]) -> bool:
    earlier: set[Process] = set()
    for begin, end in pairwise([0, *jumps, len(events)]):
        processes = {event.process for event in events[begin:end] if event.type in _OF_OPERATIONS}
        if processes & earlier:
            return False
        earlier |= processes
    return True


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


def by_time(history: History, *, allow_untimed_faults: bool = False) -> History:
    """Returns the history in the order of its times. The lines still decide which completion belongs to which invocation.

    `allow_untimed_faults` gives such a fault the time of the event before it. That is a guess, and can change a lock's verdict.

    Raises:
        HistoryError: an event has no time, or time goes back within a process.
    """
    times = list(_times(history, allow_untimed_faults=allow_untimed_faults))
    instants = groupby(sorted(range(len(times)), key=times.__getitem__), key=times.__getitem__)
    order = [position for _, positions in instants for position in _concurrent(list(positions), history.events)]
    moved = {old: new for new, old in enumerate(order)}
    operations = [
        replace(each, call=moved[each.call], end=None if each.end is None else moved[each.end]) for each in history.operations
    ]
    operations.sort(key=lambda each: each.call)
    events = [history.events[position] for position in order]
    places = [history.place_of(position) for position in order]
    return replace(history, operations=operations, events=events, places=places, faults=list(fault_periods(events)))


def _times(history: History, *, allow_untimed_faults: bool) -> Iterator[float]:
    latest: dict[Process, float] = {}
    previous = -math.inf
    for position, event in enumerate(history.events):
        if event.time is None and event.type == "fault" and allow_untimed_faults:
            yield previous
            continue
        if event.time is None or isinstance(event.time, bool) or not -math.inf < event.time < math.inf:
            raise HistoryError(f"{history.lines()[position]} has no time: to order by time, each event needs a finite number")
        if event.type in _OF_OPERATIONS:
            if event.time < latest.get(event.process, event.time):
                raise HistoryError(
                    f"{history.lines()[position]}: the time of process {event.process} goes back from {latest[event.process]}"
                    f" to {event.time}: use one monotonic clock, and separate files for clients that share a process name"
                )
            latest[event.process] = event.time
        previous = event.time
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
