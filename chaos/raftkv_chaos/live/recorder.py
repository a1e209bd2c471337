"""Writes the histories of a run: one file for each check, with a common clock.

`store` has all requests to the key-value store. The others have the operations of a workload as its checker expects them.
`raftkv-jepsen check` reads all of them.
"""

from pathlib import Path
from typing import Any

from raftkv.clock import Clock
from raftkv_jepsen.history import Event, EventType, HistoryWriter, Process

STORE = "store"
LEASE = "lease"


class HistoryRecorder:
    """Writes events at once. Times are seconds since the recorder was created."""

    def __init__(self, folder: Path, clock: Clock) -> None:
        folder.mkdir(parents=True)
        self._folder = folder
        self._clock = clock
        self._begun = clock.now()
        self._writers: dict[str, HistoryWriter] = {}
        self._term = 0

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
            writer = self._writers[history] = HistoryWriter(self.path(history))
        writer.write(Event(kind, process, f, value, key, time, error))
        return time

    def fault(self, name: str, value: str) -> float:
        """Writes the start or stop of a fault into all histories, and returns its time."""
        time = self.now()
        for history in self._writers:
            time = self.note(history, "fault", "nemesis", name, value)
        return time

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
