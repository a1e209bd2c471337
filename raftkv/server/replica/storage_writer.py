"""Decides when data is written to disk, and what is written together.

Raft's entries and the rows changed by applied entries are written in one batch with one sync. A change of only the commit index
waits for the next batch, because nothing depends on it. Rows wait up to LINGER_S, and need no sync, because the log can reproduce
them. A few rows stay out of a batch that a request waits for: each table in it delays the sync.

    persist with entries or votes   -> written at once and synced, with the pending rows unless they are few and not due
    persist of the commit index     -> kept for the next batch
    pending rows                    -> written after LINGER_S, not synced

Batches are written in order, by the one storage thread. So the state on disk is never ahead of its log, and a power failure
truncates both at the same point.
"""

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from math import inf

from raftkv._runtime.clock import Clock
from raftkv.server.raft.messages import HardState
from raftkv.server.raft.ready import Persist
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.storage.engine import Batch, Engine
from raftkv.server.storage.log import LogStore
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.snapshot import SnapshotReceiver
from raftkv.server.storage.thread import StorageExecutor
from raftkv.server.threshold import Threshold

LINGER_S = 0.1
"""The time for which rows wait."""
FEW_BYTES: Threshold = 32 * 1024
"""Pending rows up to this size stay out of a synced batch."""
MAX_LINGERING_ROWS: Threshold = 2000
"""Above this number rows do not wait: writing a batch holds the interpreter's lock for about 1 us a row."""


class StorageWriter:
    """Batches writes on the event loop. The storage thread writes the batches."""

    def __init__(
        self,
        engine: Engine,
        log: LogStore,
        overlay: Overlay,
        storage: StorageExecutor,
        loop: AbstractEventLoop,
        *,
        clock: Clock,
        metrics: ReplicaMetrics,
        synced: Callable[[Persist], None],
        written: Callable[[], None],
        failed: Callable[[BaseException], None],
    ) -> None:
        """`synced` is called on the event loop when its argument is on disk, `written` after every batch, `failed` if the disk fails."""
        self._engine = engine
        self._log = log
        self._overlay = overlay
        self._storage = storage
        self._loop = loop
        self._clock = clock
        self._metrics = metrics
        self._synced = synced
        self._written = written
        self._failed = failed
        self._hard_state: HardState | None = None  # a commit index that waits for a batch
        self._compact_to = 0  # the next batch compacts the log up to here
        self._due = inf  # when the pending rows must be written
        self._timer: TimerHandle | None = None  # runs on when a batch takes the rows, because most rows meet one
        self._under_way = 0  # batches submitted to the storage thread
        self._installing = False

    def persist(self, persist: Persist) -> bool:
        """Writes a persist of Raft. Returns False if it waits for the next batch and counts as done."""
        if not persist.must_sync and not persist.entries:
            self._hard_state = persist.hard_state or self._hard_state
            self.linger()
            return False
        with_rows = self._overlay.pending_bytes > FEW_BYTES or self._compact_to > 0 or self._loop.time() >= self._due
        batch = self._seal() if with_rows else Batch()
        self._log.save(batch, persist.hard_state or self._hard_state, persist.entries)
        self._hard_state = None

        def saved() -> None:
            if with_rows:
                self._overlay.written()
            self._log.saved()
            self._synced(persist)

        if persist.entries:
            self._metrics.batch_entries.observe(len(persist.entries))
            self._metrics.log_bytes += sum([len(entry.data) for entry in persist.entries])
        self._submit(lambda: self._write(batch, sync=True), saved)
        return True

    def install(self, persist: Persist, snapshot: SnapshotReceiver, done: Callable[[], None]) -> None:
        """Replaces the state by a received snapshot, and starts the log after it.

        Pending rows belong to the old state, and must not be written to the new one.
        """
        assert persist.snapshot is not None
        self._installing = True
        self._due = inf
        hard_state, self._hard_state = persist.hard_state or self._hard_state, None
        self._compact_to = 0
        batch = Batch()
        self._log.reset(batch, persist.snapshot)
        self._log.save(batch, hard_state, persist.entries)

        def saved() -> None:
            self._installing = False
            self._overlay.clear()
            self._log.saved()
            done()

        self._submit(lambda: snapshot.commit(batch), saved)

    def compact_log(self, index: int) -> None:
        """Compacts the log up to `index` with the next batch."""
        self._compact_to = index
        self.linger()

    def flush(self) -> None:
        """Submits everything that waits to the storage thread, so that later jobs find it on disk."""
        if not self._installing:
            self._write_alone(sync=True)

    def linger(self) -> None:
        """Something waits for a batch: writes one after LINGER_S if no other comes before."""
        if self._installing:
            return
        if self._due == inf:
            self._due = self._loop.time() + LINGER_S
        if self._timer is None:
            self._timer = self._loop.call_later(LINGER_S, self._on_timer)
        if self._overlay.pending_rows > MAX_LINGERING_ROWS:
            self.hurry()

    def hurry(self) -> None:
        """Writes the pending rows now, unless the disk is busy."""
        if not self._under_way:
            self._write_alone(sync=False)

    def stop(self, *, flush: bool) -> None:
        """Stops. With `flush`, writes and syncs what waits, unless a snapshot is about to replace it."""
        if self._timer is not None:
            self._timer.cancel()
        if flush and not self._installing:
            self._write_alone(sync=True)

    def _on_timer(self) -> None:
        self._timer = None
        if self._due == inf:
            return
        left = self._due - self._loop.time()
        if left > LINGER_S / 100:  # a shorter rest would not be worth another timer
            self._timer = self._loop.call_later(left, self._on_timer)
        elif self._under_way:  # the disk is slow: collect more for one batch
            self.linger()
        else:
            self._write_alone(sync=False)

    def _write_alone(self, *, sync: bool) -> None:
        batch = self._seal()
        if self._hard_state is not None:
            self._log.save(batch, self._hard_state, ())
            self._hard_state = None
        self._submit(lambda: self._write(batch, sync=sync), self._overlay.written)

    def _write(self, batch: Batch, *, sync: bool) -> None:
        """Runs on the storage thread."""
        began = self._clock.now()
        self._engine.write(batch, sync=sync)
        took = self._clock.now() - began
        if sync:
            self._metrics.sync_s.observe(took)
        self._metrics.commit_s.observe(took)

    def _seal(self) -> Batch:
        """A batch with the pending rows, and the compaction of the log, which must not be ahead of them."""
        self._due = inf
        batch = Batch(rows=self._overlay.seal())
        if self._compact_to:
            self._log.compact(batch, self._compact_to)
            self._compact_to = 0
        return batch

    def _submit(self, job: Callable[[], None], then: Callable[[], None]) -> None:
        self._under_way += 1

        def done(result: object) -> None:
            self._under_way -= 1
            if isinstance(result, BaseException):
                self._failed(result)
            else:
                then()
                self._written()

        self._storage.submit(job, done)
