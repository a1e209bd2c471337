"""Reads the history of one key with etcd's API.

    versions of the live key   one read for each, at the revision before the next newer one
    all changes                a watch from the oldest revision, up to the revision of a first read

A watch has no end. If the key exists, the event of its current version is the last one. Otherwise only a progress notification shows
that nothing follows, and only on servers that send it after all earlier events.
"""

import re
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from functools import partial
from math import ceil
from tempfile import SpooledTemporaryFile
from typing import IO

from raftkv.client import Client, Watch, WatchBatch
from raftkv.errors import CompactedError, PermissionDeniedError, WatchCompactedError
from raftkv.pb import kv
from raftkv_cli.rate_quota import within_rate_quota

RELIABLE_ETCD = (3, 5, 18)
"""Older ones notify of progress too early, or never, or lose a deletion at the compacted revision (etcd's pull request 19249)."""
PROGRESS_INTERVAL_S = 0.05
OLD_ETCD_WAIT_S = 1.0
"""etcd sends past events every 100 ms. After ten rounds without one, more are unlikely."""
MEMORY_BYTES = 1 << 20
"""A longer history waits in a temporary file, because a watch delivers the newest event last."""
_LENGTH_BYTES = 4


class KeyHistory:
    """Yields events, the newest first. The attributes are final after the last event."""

    def __init__(self, client: Client, key: bytes, progress: Callable[[int, int], None], *, timeout_s: float) -> None:
        """`progress` gets the work that is done, and its total. `timeout_s`: the wait for a progress notification."""
        self.revision = 0
        """The history includes no later change."""
        self.compacted = False
        """Whether compaction has ended the history."""
        self.confirmed = True
        """False: the newest changes may be missing."""
        self._client = client
        self._key = key
        self._progress = progress
        self._timeout_s = timeout_s

    async def versions(self) -> AsyncIterator[kv.Event]:
        """The versions since the key was last created; none if it does not exist."""
        pair = await self._current()
        total = pair.version if pair else 0
        while pair is not None:
            yield kv.Event(kv=pair)
            if pair.mod_revision == pair.create_revision:
                return
            self._progress(total - pair.version + 1, total)
            try:
                pair = await self._at(pair.mod_revision - 1)
            except CompactedError:
                pair = None
        self.compacted = total > 0

    async def changes(self) -> AsyncIterator[kv.Event]:
        """All puts and deletions that the cluster still has."""
        start = 1
        with SpooledTemporaryFile(MEMORY_BYTES) as file:
            while True:
                try:
                    async for event in self._oldest_first(start):
                        _append(file, event)
                    break
                except CompactedError as error:
                    start = max(1, error.compact_revision) if isinstance(error, WatchCompactedError) else 1
                    file.seek(0)
                    file.truncate()
            self.compacted = start > 1
            for event in _backwards(file):
                yield event

    async def _oldest_first(self, start: int) -> AsyncIterator[kv.Event]:
        current = await self._current()
        last = await self._at(start) if start > 1 else None
        if last is not None and last.mod_revision < start:  # compaction has kept it, but a watch does not report it
            yield kv.Event(kv=last)
        end = current.mod_revision if current else self.revision
        if end >= start:
            async with self._client.watch(self._key, start_revision=start) as watch:
                async for event in self._until(watch, end, exists=current is not None, existed=last is not None):
                    self._progress(event.kv.mod_revision - start, end - start)
                    yield event

    async def _until(self, watch: Watch, end: int, *, exists: bool, existed: bool) -> AsyncIterator[kv.Event]:
        """The events up to revision `end`. `existed` and `exists`: whether the key is live at the start and at the end."""
        uses_progress = not exists and await self._has_reliable_progress()
        is_event_due = exists or existed
        while watch.revision < end:
            wait_s = self._timeout_s if uses_progress or is_event_due else OLD_ETCD_WAIT_S
            batch = await _next_batch(watch, wait_s, request_progress=uses_progress)
            if batch is None:
                await self._at(0)  # raises if the cluster has failed, whereas a watch waits for it
                if is_event_due:
                    continue
                self.confirmed = False
                return
            for event in batch.events:
                if event.kv.mod_revision <= end:
                    is_event_due = exists or event.type == kv.Event.PUT
                    yield event
            if batch.revision >= end:
                return

    async def _current(self) -> kv.KeyValue | None:
        response = await self._client.range(self._key)
        self.revision = response.header.revision
        return response.kvs[0] if response.kvs else None

    async def _at(self, revision: int) -> kv.KeyValue | None:
        return await within_rate_quota(partial(self._client.get, self._key, revision=revision))

    async def _has_reliable_progress(self) -> bool:
        try:
            version = (await self._client.status()).version
        except PermissionDeniedError:  # some releases of etcd show it only to root
            return False
        return tuple(map(int, re.findall(r"\d+", version)[:3])) >= RELIABLE_ETCD


async def _next_batch(watch: Watch, wait_s: float, *, request_progress: bool) -> WatchBatch | None:
    """None: nothing has arrived in time. Repeats the request, because a server ignores it while the watch catches up."""
    for _ in range(ceil(wait_s / PROGRESS_INTERVAL_S)):
        with suppress(TimeoutError):
            return await watch.next(timeout=PROGRESS_INTERVAL_S)
        if request_progress:
            watch.request_progress()
    return None


def _append(file: IO[bytes], event: kv.Event) -> None:
    encoded = event.SerializeToString()
    file.write(encoded + len(encoded).to_bytes(_LENGTH_BYTES))


def _backwards(file: IO[bytes]) -> Iterator[kv.Event]:
    position = file.tell()
    while position:
        file.seek(position - _LENGTH_BYTES)
        length = int.from_bytes(file.read(_LENGTH_BYTES))
        position = file.seek(position - _LENGTH_BYTES - length)
        yield kv.Event.FromString(file.read(length))
