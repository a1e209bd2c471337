"""A simulated disk with injected failures, and the storage thread that uses it.

Every failure keeps the promises of the in-memory engine: batches are atomic, synced ones survive, and of the others a prefix
does. Reading a corrupted row raises an error, as RocksDB's checksums do. Only entries of the log really change, because raftkv
has its own checksums there.

The invariants need to know which entries and which hard state are durable, so the disk tracks them.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from sortedcontainers import SortedDict

from raftkv.errors import StorageError
from raftkv.pb import raft as pb
from raftkv.server.raft.messages import HardState
from raftkv.server.state.mvcc.layout import decode_key
from raftkv.server.storage.engine import Batch, Rows, Table
from raftkv.server.storage.memory import MemoryEngine, MemoryView
from raftkv.server.storage.thread import DEFAULT_LIMIT, result_or_exception
from raftkv_chaos.sim.machine.machine_time import MachineTime

MAX_BACKGROUND_S = 2.0
"""The longest duration of a defragmentation, which has a thread of its own."""

_HARD_STATE, _LOG_START = b"hard_state", b"log_start"
_TERM = slice(4, 12)
"""The position of the term in a row of the table LOG (raftkv.server.storage.log)."""
_LOG_TABLES = frozenset({Table.LOG, Table.META})


class DurableLog:
    """The part of the Raft log that would survive a power loss."""

    def __init__(self) -> None:
        self.terms: dict[int, int] = {}
        """The term of each entry, by index."""
        self.start = 0
        self.hard_state = HardState()
        self.last = 0

    def add(self, batch: Batch) -> None:
        """Called when a batch is synced."""
        for table, first, end in batch.truncations:
            if table is Table.LOG:
                self._truncate(int.from_bytes(first), int.from_bytes(end[:8]))
        for key, row in batch.rows.get(Table.LOG, {}).items():
            if row is not None:
                self.last = int.from_bytes(key)
                self.terms[self.last] = int.from_bytes(row[_TERM])
        meta = batch.rows.get(Table.META)
        if meta is not None:
            self._read_meta(meta)

    def _read_meta(self, rows: Rows) -> None:
        if (row := rows.get(_HARD_STATE)) is not None:
            message = pb.HardState.FromString(row)
            self.hard_state = HardState(message.term, message.vote, message.commit)
        if (row := rows.get(_LOG_START)) is not None:
            self.start = pb.LogStart.FromString(row).index
            self.last = max(self.last, self.start)

    def _truncate(self, first: int, end: int) -> None:
        for index in range(first, min(end, self.last + 1)):
            self.terms.pop(index, None)
        if end > self.last:
            self.last = max(first - 1, self.start)

    def holds(self, index: int, term: int) -> bool:
        """Returns whether an entry is on this disk or was compacted."""
        return index <= self.start or self.terms.get(index) == term


class _CountedView(MemoryView):
    """A view that reports the size of each row that it reads."""

    on_row: Callable[[int], None]
    has_tombstones: bool

    def get(self, table: Table, key: bytes) -> bytes | None:
        if (value := super().get(table, key)) is not None:
            self.on_row(len(value))
        return value

    def scan(
        self, table: Table, first: bytes = b"", end: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        if self.has_tombstones and table is Table.LIVE:  # RocksDB steps over those of deleted keys
            for key in {decode_key(row) for row in self._tables[Table.HISTORY]}.difference(self._tables[table]):
                if key >= first and (end is None or key < end):
                    self.on_row(0)
        return map(self._count, super().scan(table, first, end, reverse=reverse))

    def _count(self, row: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
        self.on_row(len(row[1]))
        return row


class SimEngine(MemoryEngine):
    """The storage engine of a simulated node."""

    def __init__(self) -> None:
        super().__init__()
        self.at: Callable[[str], None] = no_failpoint
        """Called at each failpoint; may raise PowerLossError."""
        self.on_row: Callable[[int], None] | None = None
        """Called with the size of each row that is read by sliced work: in a view, or while a snapshot is loaded."""
        self._metered: list[int] | None = None
        self.is_loading: Callable[[], bool] = bool
        self.full = False
        self.torn = False
        """Power is lost during the next write."""
        self.unreadable: set[tuple[Table, bytes]] = set()
        """Corrupted rows."""
        self.durable = DurableLog()
        self._unsynced_log: list[Batch] = []

    # --- reading ---------------------------------------------------------------------------------------------------

    def get(self, table: Table, key: bytes) -> bytes | None:
        if self.unreadable and (table, key) in self.unreadable:
            raise StorageError(f"checksum mismatch in {table.name}")
        value = super().get(table, key)
        if self._metered is not None and value is not None:
            self._metered.append(len(value))
        return value

    @contextmanager
    def metered(self) -> Iterator[list[int]]:
        """Collects the size of every row that is read within the block. That takes no virtual time."""
        sizes: list[int] = []
        on_row, self.on_row, self._metered = self.on_row, sizes.append, sizes
        try:
            yield sizes
        finally:
            self.on_row, self._metered = on_row, None

    def scan(
        self, table: Table, first: bytes = b"", end: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        if self.unreadable:
            for damaged, key in self.unreadable:
                if damaged is table and key >= first and (end is None or key < end):
                    raise StorageError(f"checksum mismatch in {table.name}")
        if self.is_loading() or self._metered is not None:
            return self.view().scan(table, first, end, reverse=reverse)
        on_row, self.on_row = self.on_row, None  # a long scan has a view of its own
        try:
            return super().scan(table, first, end, reverse=reverse)
        finally:
            self.on_row = on_row

    def view(self) -> MemoryView:
        if self.unreadable:
            raise StorageError("checksum mismatch")
        if self.on_row is None:
            return super().view()
        self._check_open()
        view = _CountedView(dict(self._tables))
        view.on_row, view.has_tombstones = self.on_row, self._metered is not None
        self._views.add(view)
        return view

    # --- writing ---------------------------------------------------------------------------------------------------

    def write(self, batch: Batch, *, sync: bool) -> None:
        if self.full:
            raise StorageError("no space left on device")
        before, after = _failpoints(batch)
        for failpoint in before:
            self.at(failpoint)
        if self.torn:
            self.torn = False
            super().write(batch, sync=False)
            self._track_durability(batch, sync=False)
            self.at("")
        super().write(batch, sync=sync)
        self._track_durability(batch, sync=sync)
        for failpoint in after:
            self.at(failpoint)

    def replace_state(self, staged: dict[Table, SortedDict], batch: Batch) -> None:
        if self.full:
            raise StorageError("no space left on device")
        self.at("raftBeforeApplySnap")
        super().replace_state(staged, batch)
        self._track_durability(batch, sync=True)
        self.unreadable.clear()
        self.at("raftAfterApplySnap")

    def _track_durability(self, batch: Batch, *, sync: bool) -> None:
        if self.unreadable:
            self.unreadable -= {(table, key) for table, rows in batch.rows.items() for key in rows}
        if batch.truncations or not _LOG_TABLES.isdisjoint(batch.rows):
            self._unsynced_log.append(batch)
        if sync and self._unsynced_log:
            for written in self._unsynced_log:
                self.durable.add(written)
            self._unsynced_log = []

    # --- restart -----------------------------------------------------------------------------------

    def prepared(self) -> SimEngine:
        """Returns the engine for the node's first start, after this one has initialized the disk."""
        return self._successor()

    def copy(self) -> SimEngine:
        """Returns a snapshot of the volume."""
        copy = SimEngine()
        copy.write(Batch({table: dict(rows) for table, rows in self._tables.items()}), sync=True)
        return copy.prepared()

    def _successor(self) -> SimEngine:
        """Returns the engine after a restart. Unsynced writes that survived are durable from now on, because the node starts
        from them.
        """
        successor = SimEngine()
        successor._tables, successor._unsynced, successor._size = self._tables, self._unsynced, self._size
        successor.unreadable = self.unreadable
        successor.durable.add(Batch(rows={table: dict(self._tables[table]) for table in (Table.META, Table.LOG)}))
        return successor

    # --- corruption -----------------------------------------------------------------------------------------------------

    def flip_a_bit(self, rng: random.Random) -> bool:
        """Corrupts a random row. Returns False if there is none."""
        log = self._tables[Table.LOG]
        if log and rng.random() < 0.6:
            self.corrupt(Table.LOG, rng.choice(log.keys()), rng)
            return True
        tables = [table for table in Table if table is not Table.LOG and self._tables[table]]
        if not tables:
            return False
        table = rng.choice(tables)
        self.unreadable.add((table, rng.choice(self._tables[table].keys())))
        return True

    def misdirect(self, rng: random.Random) -> bool:
        """Replaces an entry of the log with another one, as if its write had gone to the wrong place."""
        log = self._tables[Table.LOG]
        if len(log) < 2:
            return False
        here, there = rng.sample(list(log.keys()), 2)
        log[here] = log[there]
        return True


def no_failpoint(_point: str) -> None:
    """No-op: no failpoint is active."""


def _failpoints(batch: Batch) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the failpoints before and after a write."""
    saves = Table.LOG in batch.rows or _HARD_STATE in batch.rows.get(Table.META, ())
    before, after = ("raftBeforeSave", "raftAfterSave") if saves else ("beforeCommit", "afterCommit")
    if _LOG_START in batch.rows.get(Table.META, ()):
        return (before, "raftBeforeWALRelease"), (after, "raftAfterWALRelease")
    history = batch.rows.get(Table.HISTORY)
    if history and None in history.values():
        return (before, "compactBeforeCommitBatch"), (after, "compactAfterCommitBatch")
    return (before,), (after,)


class SimStorage:
    """Simulates the storage thread: one job at a time, each with a latency."""

    def __init__(self, loop: asyncio.AbstractEventLoop, time: MachineTime, rng: random.Random, latency_s: float) -> None:
        self._loop = loop
        self._time = time
        self._rng = rng
        self._latency_s = latency_s
        self._jobs: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()
        self._stopped = False
        self.in_job = False
        self.delay_s = 0.0
        """Additional latency, as a fault."""
        self.hung = False
        """Whether jobs hang."""
        self.stall_s = 0.0
        """Additional latency of the next job."""
        self._delayed = False

    @property
    def impaired(self) -> bool:
        """Whether the disk has a fault, or is still busy with a job from the time of one."""
        return bool(self.hung or self.delay_s or self.stall_s or (self._delayed and self._jobs))

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        if self._stopped:
            raise asyncio.CancelledError
        assert not self.full(), "the caller must check full()"
        self._jobs.append((job, done))
        if len(self._jobs) == 1:
            self._work()

    def submit_background[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        self._time.call_later(MAX_BACKGROUND_S * self._rng.random(), done, result_or_exception(job))

    def full(self) -> bool:
        return len(self._jobs) >= DEFAULT_LIMIT

    async def stop(self) -> None:
        """No-op: the simulator uses kill()."""

    def kill(self, *, finish: int = 0) -> None:
        """Stops the thread. The disk still completes the first `finish` waiting jobs, without notifying the node."""
        self._stopped = True
        if not self.in_job:
            for job, _ in list(self._jobs)[:finish]:
                result_or_exception(job)
        self._jobs.clear()

    def _work(self) -> None:
        self._delayed = bool(self.delay_s or self.stall_s)
        took = self._latency_s * self._rng.random() + self.delay_s + self.stall_s
        self.stall_s = 0.0
        self._loop.call_later(took, self._finish)

    def _finish(self) -> None:
        if self._stopped or self.hung:
            return
        job, done = self._jobs[0]
        self.in_job = True
        result = result_or_exception(job)
        self.in_job = False
        if not self._jobs:  # the node was stopped during the job
            return
        self._jobs.popleft()
        if self._jobs:
            self._work()
        self._time.deliver(done, result)
