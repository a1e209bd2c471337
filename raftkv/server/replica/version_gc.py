"""Deletes compacted versions, in small steps between all other work.

A compaction takes effect at once on all replicas; each replica deletes the rows when it has time.
"""

from asyncio import AbstractEventLoop, Future, TimerHandle
from collections.abc import Callable, Generator

from raftkv.errors import RequestError
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.state.mvcc.store import MvccStore
from raftkv.server.storage.overlay import Overlay
from raftkv.server.threshold import Threshold

PAUSE_S = 0.002
"""The shortest pause between two steps, which take about a millisecond: a million versions are thousands of steps."""
PAUSE_FACTOR = 3
"""A pause is this many times as long as the step before it. Where other programs use the processors, a step takes ten times as long, and a
request, which needs several turns of the event loop, would wait for a step in each of them.
"""
MAX_PAUSE_S = 0.1
"""The longest pause, also after the whole process was suspended."""
MAX_PENDING_ROWS: Threshold = 20_000
"""The number of rows waiting for the disk above which deletion pauses."""
MAX_PENDING_BYTES: Threshold = 16 * 1024 * 1024
"""The same for their size, because a key may be large."""


class VersionGC:
    """Deletes the compacted versions of one store."""

    def __init__(
        self,
        store: MvccStore,
        overlay: Overlay,
        loop: AbstractEventLoop,
        *,
        changed: Callable[[], None],
        failed: Callable[[BaseException], None],
        metrics: ReplicaMetrics,
    ) -> None:
        """`changed` is called after each step, because there are rows to write. `failed` is called if a step fails."""
        self._store = store
        self._overlay = overlay
        self._loop = loop
        self._changed = changed
        self._failed = failed
        self._metrics = metrics
        self._steps: Generator[None] | None = None
        self._began: float | None = None
        """The time at which the current deletion began."""
        self._pause_s = PAUSE_S
        """The pause before the next step."""
        self._timer: TimerHandle | None = None
        self._waiting: list[Future[None]] = []
        self._rejection: Callable[[], RequestError] | None = None

    @property
    def running(self) -> bool:
        """Whether versions are being deleted."""
        return self._timer is not None

    def wake(self) -> None:
        """There may be versions to delete."""
        if self._timer is None and self._store.gc_pending and self._rejection is None:
            self._timer = self._loop.call_later(min(self._pause_s, MAX_PAUSE_S), self._step)

    async def done(self) -> None:
        """Returns when all compacted versions are deleted."""
        if self._rejection is not None:
            raise self._rejection()
        if self._store.gc_pending:
            future: Future[None] = self._loop.create_future()
            self._waiting.append(future)
            self.wake()
            await future

    def stop(self, rejection: Callable[[], RequestError]) -> None:
        """Stops for good: `done` raises that error. The next VersionGC of these tables deletes the rest."""
        self._rejection = rejection
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._steps = None
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            if not future.done():
                future.set_exception(rejection())

    def _step(self) -> None:
        self._timer = None
        if self._overlay.pending_rows < MAX_PENDING_ROWS and self._overlay.pending_bytes < MAX_PENDING_BYTES:
            try:
                self._advance()
            except BaseException as error:  # noqa: BLE001 (a broken disk or a bug: the node must stop)
                self._failed(error)
                return
        else:
            self._pause_s += PAUSE_S  # the disk may hang for long
        self.wake()

    def _advance(self) -> None:
        began = self._loop.time()
        if self._steps is None:
            self._steps = self._store.collect_garbage()
        try:
            next(self._steps)
        except StopIteration:
            self._steps = None
        now = self._loop.time()
        self._pause_s = max(PAUSE_S, PAUSE_FACTOR * (now - began))
        self._metrics.gc_step_s.observe(now - began)
        self._began = began if self._began is None else self._began
        self._changed()
        if not self._store.gc_pending:
            self._metrics.gc_s.observe(now - self._began)
            self._began = None
            waiting, self._waiting = self._waiting, []
            for future in waiting:
                if not future.done():
                    future.set_result(None)
