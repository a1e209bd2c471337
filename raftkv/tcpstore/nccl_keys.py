"""The two kinds of keys that NCCL's threads use all the time. Neither costs a request for each call, so neither is linearizable.

Polled keys signal an error. The monitor checks `exception_dump` every second, and with TORCH_NCCL_PROPAGATE_ERROR the watchdog of each
group checks `remote_error:GROUP` ten times a second, while it holds a lock that each collective needs. While such a key does not
exist, a watch stands in for the reads.

Trace keys hold the last collective that a rank has started and ended (TORCH_NCCL_DESYNC_DEBUG). They are set for each collective, and
read only after a timeout, when the ranks of that group have long been at rest. So an endpoint keeps the last value of each:

    set -> deferred -> written: after REST_S without a set of the key, or MAX_AGE_S after the oldest deferred set
                                before this endpoint reads any trace key, or changes this one in another way
                                at the end of a connection that has set one

Sources: ProcessGroupNCCL.cpp and TraceUtils.h in torch/csrc/distributed/c10d.
"""

import asyncio
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import structlog

from raftkv.client import Watch
from raftkv.errors import RaftKVError, WatchCompactedError
from raftkv.pb.update import Change, UpdateResponse
from raftkv.tcpstore.batcher import RequestBatch

MAX_NAME_BYTES = 512
"""A longer key is an ordinary one, so the limits on the numbers of keys also limit their bytes."""

POLLED = re.compile(rb"/(exception_dump|remote_error(:[^/]*)?)\Z")
"""The ends of the keys with which a rank signals an error to the others (kStoreDumpKey, kStoreErrorSignalKey)."""
MAX_POLLED = 1024
"""Watches of such keys at one endpoint: one for each group with a rank on the node. Further keys are read."""
UNPOLLED_S = 60.0
"""After this time without a poll, as for a destroyed group, the next new key ends the watch."""
REFUSED_S = 60.0
"""After the cluster has refused a watch of this endpoint, polls are reads for this time."""

TRACE = re.compile(rb"//NCCL_[0-9]+_trace_(?:start|end)\Z")
"""The end of a key such as /default_pg/0//1//cuda//NCCL_7_trace_start. The prefix of a group from `split_group` names no device."""
TRACE_VALUE = re.compile(rb".{8}\w{1,64}\0", re.DOTALL)
"""The sequence number and the name of the collective (traceUpdate)."""
MAX_DEFERRED = 4096
"""Trace keys with a deferred value at one endpoint. Further ones are written at once."""
REST_S = 5.0
MAX_AGE_S = 60.0
EARLY_S = 1.0
"""Values that are due within this time share a log entry with one that is due now."""

log = structlog.get_logger()


class _Absent(NamedTuple):
    watching: asyncio.Task[None]
    polled_at: float


class PolledKeys:
    """The polled keys that do not exist as far as their watches know. `watch_puts` takes a name and the first revision.

    They are not in `KeyWatches`, where so many lasting watches would move every wait to the watch of the round.
    """

    def __init__(self, watch_puts: Callable[[bytes, int], Watch], tasks: asyncio.TaskGroup) -> None:
        self._watch_puts = watch_puts
        self._tasks = tasks
        self._now = asyncio.get_running_loop().time
        self._absent: dict[bytes, _Absent] = {}
        """The least recently polled first."""
        self._paused_until = -math.inf

    def poll(self, name: bytes) -> bool:
        """Returns True if the key is absent, and False if the caller has to read it."""
        absent = self._absent.pop(name, None)
        if absent is None or absent.watching.done():
            return False
        self._absent[name] = _Absent(absent.watching, self._now())
        return True

    def watch(self, name: bytes, revision: int) -> None:
        """Call it when a `check` has not found a key at this revision. Ignores keys that are not in POLLED."""
        if name in self._absent or len(name) > MAX_NAME_BYTES or not POLLED.search(name) or self._now() < self._paused_until:
            return
        while self._absent:
            oldest = next(iter(self._absent))
            if self._now() - self._absent[oldest].polled_at < UNPOLLED_S:
                break
            self._forget(oldest)
        if len(self._absent) < MAX_POLLED:
            self._absent[name] = _Absent(self._tasks.create_task(self._until_put(name, revision)), self._now())

    def on_write(self, name: bytes, batch: RequestBatch[Change, UpdateResponse]) -> None:
        """A poll after a write of this endpoint is a read, because the watch may report that write later than its response."""
        if name in self._absent:
            batch.response.add_done_callback(lambda _: self._forget(name))

    def give_way(self) -> None:
        """Ends all watches for REFUSED_S. Call it when the cluster refuses a watch, because waits need theirs more."""
        self._paused_until = max(self._paused_until, self._now() + REFUSED_S)
        for name in list(self._absent):
            self._forget(name)

    def close(self) -> None:
        self._paused_until = math.inf
        self.give_way()

    def _forget(self, name: bytes) -> None:
        if name in self._absent:
            self._absent.pop(name).watching.cancel()

    async def _until_put(self, name: bytes, revision: int) -> None:
        """Also ends with the watch. The next poll is then a read, which reports a lasting error by itself."""
        try:
            async with self._watch_puts(name, revision + 1) as watch:
                async for batch in watch:
                    if batch.events:
                        return
        except WatchCompactedError:
            pass
        except RaftKVError:
            self.give_way()


class _Deferred(NamedTuple):
    value: bytes
    set_at: float


class TraceKeys:
    """The deferred values of an endpoint. `submit_set` takes a name and a value; its batches are committed in order."""

    def __init__(self, submit_set: Callable[[bytes, bytes], RequestBatch[Change, UpdateResponse]]) -> None:
        self._submit_set = submit_set
        self._now = asyncio.get_running_loop().time
        self._deferred: dict[bytes, _Deferred] = {}
        self._since = 0.0
        """When `_deferred` was last empty."""
        self._added = asyncio.Event()
        self._last_batch: RequestBatch[Change, UpdateResponse] | None = None
        self._awaited: Counter[bytes] = Counter()
        """The trace keys for which clients of this endpoint wait."""

    def defer(self, name: bytes, value: bytes) -> bool:
        """Takes a set. Returns False if the caller has to write it."""
        if not _is_trace_key(name) or not TRACE_VALUE.fullmatch(value) or name in self._awaited:
            return False
        if name not in self._deferred and len(self._deferred) >= MAX_DEFERRED:
            return False
        if not self._deferred:
            self._since = self._now()
            self._added.set()
        self._deferred[name] = _Deferred(value, self._now())
        return True

    def submit(self, name: bytes) -> None:
        """Submits the deferred value of a key, if it has one. Call it before any other change of that key."""
        if name in self._deferred:
            batch = self._submit_set(name, self._deferred.pop(name).value)
            if batch is not self._last_batch:
                batch.response.add_done_callback(_log_failure)
                self._last_batch = batch

    async def flush(self) -> None:
        """Returns when all values that were set before the call are committed. Raises the error of their write."""
        await self._until_committed()  # so that no values pile up in batches while the cluster is unavailable
        for name in list(self._deferred):
            self.submit(name)
        await self._until_committed()

    async def before_read(self, names: Iterable[bytes]) -> None:
        """Flushes if one of the names is a trace key."""
        if (self._deferred or self._last_batch is not None) and any(map(_is_trace_key, names)):
            await self.flush()

    @contextmanager
    def awaited(self, names: Sequence[bytes]) -> Iterator[None]:
        """No set of these keys is deferred during the block."""
        traces = list(filter(_is_trace_key, names))
        for name in traces:
            self._awaited[name] += 1
        try:
            yield
        finally:
            for name in traces:
                self._awaited[name] -= 1
                if not self._awaited[name]:
                    del self._awaited[name]

    async def run(self) -> None:
        """Writes the values that are due, until it is cancelled."""
        while True:
            while not self._deferred:
                self._added.clear()
                await self._added.wait()
            rested_at = min(each.set_at for each in self._deferred.values()) + REST_S
            await asyncio.sleep(min(rested_at, self._since + MAX_AGE_S) - self._now())
            soon = self._now() + EARLY_S
            for name, deferred in list(self._deferred.items()):
                if min(deferred.set_at + REST_S, self._since + MAX_AGE_S) <= soon:
                    self.submit(name)
            if self._last_batch is not None:
                await asyncio.wait([self._last_batch.response])

    async def _until_committed(self) -> None:
        if self._last_batch is not None and not self._last_batch.response.done():
            await self._last_batch.wait()


def _is_trace_key(name: bytes) -> bool:
    return name.endswith((b"_trace_start", b"_trace_end")) and len(name) <= MAX_NAME_BYTES and bool(TRACE.search(name))


def _log_failure(response: asyncio.Future[UpdateResponse]) -> None:
    """Usually no client waits for the write, and the next collective replaces the values."""
    if not response.cancelled() and isinstance(error := response.exception(), RaftKVError):
        log.warning("store.trace.dropped", error=str(error))
