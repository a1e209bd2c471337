"""Records the calls of a test as a history."""

import heapq
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import Any

from raftkv.clock import Clock, SystemClock
from raftkv_jepsen.history import Event, EventType, History, HistoryWriter, LoadedHistory, freeze, pair


@dataclass(slots=True)
class Call:
    """The outcome of an operation, which the body of its `with` block sets."""

    result: Any = None
    """The response, such as the value that a read returned."""
    no_effect: bool = False
    """Set it if the operation certainly did not take place, and never will."""


class Recorder:
    """Records operations in memory. Any number of threads and asyncio tasks may share one.

    Times come from `clock`, by default the machine's monotonic clock, so the files of several processes on one machine can be merged.
    """

    def __init__(self, *, clock: Clock | None = None) -> None:
        self._clock = clock or SystemClock()
        self._lock = threading.Lock()
        self._events: list[Event] = []
        self._new_processes = count()
        self._idle_processes: list[int] = []
        """A heap. A process whose operation has an unknown outcome never becomes idle, as in Jepsen."""

    @contextmanager
    def call(
        self,
        f: str,
        value: Any = None,
        *,
        key: Any = None,
        no_effect: type[BaseException] | tuple[type[BaseException], ...] = (),
    ) -> Iterator[Call]:
        """Records the block as the operation `f` with the argument `value`, under the lowest idle process number.

        An exception propagates, and leaves the outcome unknown unless it is one of `no_effect` or `Call.no_effect` is set.
        Values are copied as JSON: bytes become Latin-1 strings, and sets become lists. Other types raise TypeError.
        """
        isinstance(None, no_effect)  # raises TypeError now, not at the first failure
        value, key = _copy(value), _copy(key)
        with self._lock:
            process = heapq.heappop(self._idle_processes) if self._idle_processes else next(self._new_processes)
            invocation = Event("invoke", process, f, value, key, self._clock.now())
            self._events.append(invocation)
        call = Call()
        try:
            yield call
        except BaseException as error:
            has_failed = call.no_effect or isinstance(error, no_effect)
            self._complete(invocation, "fail" if has_failed else "info", value, repr(error))
            raise
        if call.no_effect:
            self._complete(invocation, "fail", value)
        else:
            self._complete(invocation, "ok", _copy(call.result))

    def _complete(self, invocation: Event, kind: EventType, value: Any, error: str | None = None) -> None:
        with self._lock:
            self._events.append(replace(invocation, type=kind, value=value, time=self._clock.now(), error=error))
            if kind != "info":
                heapq.heappush(self._idle_processes, int(invocation.process))

    def history(self) -> History:
        """Returns the operations so far, with the line numbers that `save` gives them. Running ones have an unknown outcome."""
        with self._lock:
            events = list(self._events)
        history = LoadedHistory.of(pair(replace(each, value=freeze(each.value), key=freeze(each.key)) for each in events))
        return replace(history, places=[f"line {number}" for number in range(1, len(events) + 1)], has_chosen_order=True)

    def save(self, path: str | Path) -> None:
        """Writes the operations so far as JSON lines, replacing the file's content."""
        with self._lock:
            events = list(self._events)
        Path(path).write_bytes(b"")
        with HistoryWriter(Path(path)) as writer:
            for event in events:
                writer.write(event)


def _copy(value: Any) -> Any:
    """The caller may change its value later, and a saved history must get the same verdict as the one in memory."""
    return json.loads(json.dumps(value, default=_to_json))


def _to_json(value: object) -> object:
    if isinstance(value, (bytes, bytearray)):
        return value.decode("latin-1")
    if isinstance(value, (set, frozenset)):
        return sorted(value, key=repr)
    raise TypeError(f"cannot record {value!r:.100}: convert it to JSON values, bytes or sets")
