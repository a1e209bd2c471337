"""A state machine with its disk and the rows that are not written yet."""

import random
from collections.abc import Sequence
from typing import Any

from raftkv.server.raft.messages import Entry
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc import finish, read_view, sliced_work
from raftkv.server.storage.engine import Batch
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay


def small_slices(*, tiny: bool) -> None:
    """Sets the size of slices: a few rows, or the default."""
    rows = 2 if tiny else 500
    read_view.SLICE_ROWS = sliced_work.SLICE_ROWS = rows  # type: ignore[attr-defined] # each module has its own copy
    read_view.FIRST_BATCH = min(16, rows)
    read_view.POINT_READS = min(4, rows // 2)


class StateReplica:
    """One state machine."""

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        self._load()

    def _load(self) -> None:
        self.overlay = Overlay(self.engine)
        self.machine = StateMachine(self.overlay)
        finish(self.machine.load())
        self._sealed: Batch | None = None
        self._garbage_collection = self.machine.store.collect_garbage()

    def apply(self, entry: Entry) -> Any:
        """Applies an entry completely."""
        return self.record_applied(finish(self.machine.apply(entry)))

    def record_applied(self, outcome: Any) -> Any:
        """Called after an entry was applied."""
        self.machine.record_progress()
        return outcome

    # --- the disk ---------------------------------------------------------------------------------------------------------

    def seal(self) -> None:
        """Begins to write a batch."""
        if self._sealed is None:
            self._sealed = Batch(rows=self.overlay.seal())

    def flush(self, *, sync: bool = False) -> None:
        """Completes the batch."""
        if self._sealed is not None:
            self.engine.write(self._sealed, sync=sync)
            self.overlay.written()
            self._sealed = None

    def restart(self) -> None:
        """Restarts the process gracefully; all counts must stay the same."""
        before = self.counts()
        self.machine.record_progress()
        self.flush(sync=True)
        self.seal()
        self.flush(sync=True)
        self.engine = self.engine.reopen()
        self._load()
        assert self.counts() == before, f"a restart changes the counts from {before} to {self.counts()}"

    def crash(self, rng: random.Random, log: Sequence[Entry]) -> Sequence[Entry]:
        """The machine loses power. Returns the entries that must be applied again."""
        size = self.machine.store.revision
        if rng.random() < 0.5:
            self.flush()
        self.engine = self.engine.crash(rng)
        self._load()
        assert self.machine.store.revision <= size, "a crash increases the revision"
        return log[self.machine.applied_index :]

    def counts(self) -> tuple[int, ...]:
        """Returns the indexes and counts that a restart must preserve."""
        store = self.machine.store
        return self.machine.applied_index, store.revision, store.compact_revision, store.size_in_use, store.key_count

    # --- garbage collection --------------------------------------------------------------------------------------------------

    def collect_garbage(self, count: int) -> None:
        """Runs some steps of the deletion of compacted versions."""
        for _ in range(count):
            if next(self._garbage_collection, "done") == "done":
                self._garbage_collection = self.machine.store.collect_garbage()

    def collect_all_garbage(self) -> None:
        """Deletes all compacted versions."""
        finish(self._garbage_collection)
        finish(self.machine.store.collect_garbage())

    def hash_all(self) -> int:
        """Returns the checksum of all rows."""
        return finish(self.machine.store.hash_all())
