"""Maintenance of a node's disk while it works: backups and defragmentation.

Both take long without delaying requests: a backup is read from a frozen view, one chunk at a time on the storage thread, as
fast as its client reads it; defragmentation runs on a thread of its own.
"""

from asyncio import AbstractEventLoop
from collections.abc import AsyncGenerator, Callable
from itertools import islice

from raftkv.errors import StoppedError, StorageError, TooManyRequestsError
from raftkv.server.replica.backup.etcd_snapshot import etcd_snapshot_blobs
from raftkv.server.replica.components import ReplicaComponents
from raftkv.server.replica.metrics import ReplicaMetrics
from raftkv.server.replica.snapshots import on_storage
from raftkv.server.reply import Reply
from raftkv.server.state.machine import read_snapshot_metadata
from raftkv.server.storage.snapshot_file import Blob, snapshot_file_blobs
from raftkv.server.threshold import Threshold

MAX_ARCHIVES = 4
"""Backups that may be read at once, because each keeps old data on disk. More are rejected."""
BLOBS_AT_ONCE: Threshold = 2
"""Read in one job: 1 to 3 ms on the storage thread, for which log entries may have to wait."""


class DiskMaintenance:
    """Backups and defragmentation of one node."""

    def __init__(
        self,
        components: ReplicaComponents,
        loop: AbstractEventLoop,
        *,
        flush: Callable[[], None],
        failed: Callable[[StorageError], None],
        metrics: ReplicaMetrics,
    ) -> None:
        """`flush` submits all applied changes to the storage thread. `failed` is called if the disk cannot be read."""
        self._failed = failed
        self._engine = components.engine
        self._storage = components.storage
        self._loop = loop
        self._flush = flush
        self._clock = components.clock
        self._metrics = metrics
        self._defragmentation_began = 0.0
        self._archives = 0
        self._defragmenting: list[Reply[None]] = []

    async def archive(self, *, etcd_format: bool = False) -> AsyncGenerator[list[Blob]]:
        """The current state as a file in etcd's format (raftkv.server.replica.backup.etcd_snapshot) or our own
        (raftkv.server.storage.snapshot_file), including every write that was acknowledged before the call.
        """
        if self._archives >= MAX_ARCHIVES:
            raise TooManyRequestsError
        self._archives += 1
        began = self._clock.now()
        try:
            self._flush()
            view = await on_storage(self._storage, self._loop, self._engine.view)
            try:
                if etcd_format:
                    blobs = etcd_snapshot_blobs(view)
                else:
                    point = await on_storage(self._storage, self._loop, lambda: read_snapshot_metadata(view))
                    blobs = snapshot_file_blobs(view, point)
                while some := await on_storage(self._storage, self._loop, lambda: list(islice(blobs, BLOBS_AT_ONCE))):
                    yield [blob for blob in some if blob.data]
                self._metrics.archive_s.observe(self._clock.now() - began)
            finally:
                await on_storage(self._storage, self._loop, view.release)
        except StorageError as error:
            self._failed(error)
            raise StoppedError from error
        finally:
            self._archives -= 1

    @property
    def defragmenting(self) -> bool:
        """Whether a defragmentation is running."""
        return bool(self._defragmenting)

    def defragment(self) -> Reply[None]:
        """Frees disk space. Returns a reply for its end. Calls during a defragmentation wait for that one."""
        reply: Reply[None] = Reply()
        self._defragmenting.append(reply)
        if len(self._defragmenting) == 1:
            self._defragmentation_began = self._clock.now()
            self._flush()  # pending deletions may free much space
            self._storage.submit(lambda: None, self._on_flushed)
        return reply

    def _on_flushed(self, _: object) -> None:
        self._storage.submit_background(self._engine.compact, self._defragmented)

    def _defragmented(self, result: BaseException | None) -> None:
        waiting, self._defragmenting = self._defragmenting, []
        self._metrics.defragment_s.observe(self._clock.now() - self._defragmentation_began)
        for reply in waiting:
            if reply.done():
                continue
            if isinstance(result, BaseException):
                reply.set_exception(result)
            else:
                reply.set_result(None)
