"""Writes the histories of a run: one file for each check, with a common clock.

`store` has all requests to the key-value store. The others have the operations of a workload as its checker expects them.
`raftkv-jepsen check` reads all of them.
"""

from collections import Counter
from pathlib import Path
from typing import Any

from raftkv._runtime.clock import Clock
from raftkv_jepsen.history import LEADER, Event, EventType, HistoryWriter, Process

STORE = "store"
LEASE = "lease"


class HistoryRecorder:
    """Writes events at once. Times are seconds since the recorder was created."""

    def __init__(self, folder: Path, clock: Clock) -> None:
        self._folder = folder
        self._clock = clock
        self._begun = clock.now()
        self._writers: dict[str, HistoryWriter] = {}
        self._term = 0
        self._standing: dict[str, Event] = {}
        """The leader and the open faults, with which a new history begins."""
        self.counts: Counter[str] = Counter()
        """The events of `store` by their type."""

    def now(self) -> float:
        """Returns the seconds since the start."""
        return self._clock.now() - self._begun

    def path(self, history: str) -> Path:
        """Returns the file of a history."""
        return self._folder / f"{history}.jsonl"

    def note(
        self,
        history: str,
        kind: EventType,
        process: Process,
        f: str,
        value: Any = None,
        *,
        key: Any = None,
        error: str | None = None,
    ) -> float:
        """Writes an event and returns its time."""
        time = round(self.now(), 6)
        writer = self._writers.get(history)
        if writer is None:
            self._folder.mkdir(parents=True, exist_ok=True)
            writer = self._writers[history] = HistoryWriter(self.path(history))
            for event in self._standing.values():
                writer.write(event)
        self.counts[kind] += history == STORE
        writer.write(Event(kind, process, f, value, key, time, error))
        return time

    def fault(self, name: str, value: str) -> float:
        """Writes the start or stop of a fault into all histories, and returns its time."""
        return self._note_in_all(Event("fault", "nemesis", name, value, time=round(self.now(), 6)))

    def leader(self, member: str, term: int) -> None:
        """Writes a new leader into all histories."""
        self._note_in_all(Event("receive", "cluster", LEADER, {"member": member, "term": term}, time=round(self.now(), 6)))

    def _note_in_all(self, event: Event) -> float:
        for writer in self._writers.values():
            writer.write(event)
        self._standing.pop(event.f, None)
        if event.value != "stop":
            self._standing[event.f] = event
        return event.time or 0.0

    def saw_term(self, term: int) -> None:
        """Records an election if the term is new, because an election extends leases."""
        if term > self._term:
            self._term = term
            if LEASE in self._writers:
                self.note(LEASE, "receive", "elections", "election", {"term": term})

    def close(self) -> None:
        """Closes all files."""
        for writer in self._writers.values():
            writer.close()
