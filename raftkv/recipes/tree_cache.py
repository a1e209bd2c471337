"""A local copy of all keys under a prefix, which follows the cluster.

The copy always shows one revision completely: it starts with a read, and then applies whole revisions. It may be behind the
cluster; `wait_for` waits until it shows a certain write.

After a compaction and in another history, it reads all keys again. After a refusal it reads only what has changed.

In a forked child, the first use reads all keys again and follows them from then on.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping
from contextlib import aclosing, suppress
from functools import partial
from math import isinf
from types import MappingProxyType, TracebackType
from typing import NamedTuple, Self, overload

from raftkv.errors import (
    ClientClosedError,
    CompactedError,
    FutureRevisionError,
    HistoryReplacedError,
    QuotaExceededError,
    RaftKVError,
)
from raftkv.pb import kv, rpc
from raftkv.recipes.arguments import data, optional_seconds
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.protocol import KV, OpenWatch, UnaryKV
from raftkv.recipes.reads import read_in_pages
from raftkv.recipes.requests import get, prefix_end, txn
from raftkv.recipes.session import UNREACHABLE_ERRORS
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import loop_of_child
from raftkv.recipes.states import ChangingMapping, Diff, Readers, take_diff
from raftkv.recipes.trouble import MAX_PAUSE_S, Trouble
from raftkv.recipes.waiters import within

EVENT_WAIT_S = 0.02
"""How long `wait_for` waits for an event before it reads. The event of a write below the prefix usually arrives in that time."""
CONTACT_WAIT_S = 0.25
"""How long `wait_for` of a stale copy tries to connect, before it relies on the revision that the copy has."""
_LOG = ClientLogger("tree_cache", quiet=False)


class Snapshot(NamedTuple):
    """All keys and values of one revision."""

    revision: int
    entries: Mapping[bytes, kv.KeyValue]


class KeysAndValues(ChangingMapping[bytes, bytes]):
    """A mapping from keys to values. Keys may also be given as str."""

    @overload
    def get(self, key: str | bytes, default: None = None) -> bytes | None: ...
    @overload
    def get[Default](self, key: str | bytes, default: bytes | Default) -> bytes | Default: ...
    def get(self, key: str | bytes, default: object = None) -> object:
        """The value of a key, or `default` if the key does not exist."""
        return super().get(as_key(key), default)


class TreeCache(KeysAndValues):
    """Open it with `async with`, then read it like a dict from keys to values. Reading makes no call."""

    def __init__(self, sessions: Sessions, prefix: str | bytes) -> None:
        self.prefix = data(prefix, "a prefix")
        self.revision = 0
        """The revision that the copy shows."""
        self._first, self._end = self.prefix or b"\0", prefix_end(self.prefix)
        self._store: KV = sessions.store
        self._calls: UnaryKV = sessions.calls
        self._entries: dict[bytes, kv.KeyValue] = {}
        self._following: asyncio.Task[None] | None = None
        self._opening = self._closed = False
        self._changed: asyncio.Future[None]
        self._limit = sessions.limit
        self._backoff = sessions.cache_backoff
        self._open_in: int | None = None
        """The id of the process that follows the cluster."""
        self._behind = False
        """Whether the entries are those of the parent process."""
        self._cluster_id = 0
        self._interrupted = sessions.watches_interrupted
        self._is_connected = sessions.is_connected
        self._open_watch: OpenWatch | None = None
        self._watching: asyncio.Timeout | None = None
        """Ends the watch when a read has found another history."""
        self._resumed_at = 0
        """The server's revision when the watch was last continued."""
        self._resuming: asyncio.Task[None] | None = None
        self._wants_progress = False
        self._updates = 0
        """Counts events, and reads in their place."""
        self._readers: Readers[kv.KeyValue] = Readers()
        self._reloading = False
        self._replaced = False
        """Whether the copy is known to be of another history."""
        self._was_refused = False
        """After a refusal, a program may open the cache again, whether or not it has recovered by then."""
        name = self.prefix.decode(errors="backslashreplace")
        self._trouble = Trouble(_LOG, name, failed="the cache is stale", recovered="the cache is current again")

    def __repr__(self) -> str:
        """Includes the number of keys and the revision."""
        state = "not open" if self._following is None else "closed" if self._following.done() else f"revision={self.revision}"
        return f"<{type(self).__name__} {self.prefix.decode(errors='backslashreplace')!r} keys={len(self._entries)} {state}>"

    @property
    def stale(self) -> bool:
        """Whether the copy does not follow the cluster now: it is not open, the cluster refuses it, or it has lost its
        connection and not caught up yet.
        """
        if self._following is None or self._following.done() or self._open_in != os.getpid():
            return True
        watch = self._open_watch
        if self._interrupted() or (watch is not None and not watch.live):
            return True
        return self._behind or self._reloading or self._trouble.error is not None or self.revision < self._resumed_at

    async def open(self) -> None:
        """Reads all keys, and starts to follow the changes. Raises ConnectError, DeadlineExceededError if the cluster is
        unreachable.
        """
        former = None if self._following is None or self._following.done() else self._following
        if self._opening or (former is not None and not self._was_refused):
            raise RuntimeError("the cache is open")
        loop = asyncio.get_running_loop()
        if former is None or former.get_loop() is not loop:
            former, self._changed = None, loop.create_future()
        self._opening, self._closed = True, False
        try:
            await self._read(self._calls)
        finally:
            self._opening = False
        if former is not None:
            former.cancel()
            self._notify()
        self._was_refused = False
        self._trouble.end()
        self._following = loop.create_task(self._follow())
        self._open_in = os.getpid()
        if self._closed:  # during the read
            await self.close()

    def _followed(self) -> dict[bytes, kv.KeyValue]:
        """Returns the entries; starts to follow them in a forked child. Raises InheritedError if that has no running event loop."""
        if self._open_in is not None and self._open_in != os.getpid():
            loop = loop_of_child("the cache", self._following)
            self._open_in, self._behind, self._changed = os.getpid(), True, loop.create_future()
            self._open_watch = self._watching = self._resuming = None
            self._following = loop.create_task(self._follow())
        return self._entries

    async def _catch_up(self) -> None:
        """In a forked child: waits until the keys are read again, at most for the client's timeout."""
        self._followed()
        if self._behind:
            await asyncio.wait([self._changed], timeout=None if isinf(self._limit) else self._limit)

    async def close(self) -> None:
        """Stops following the changes in this process; the copy stays."""
        self._open_in, self._behind, self._closed = None, False, True
        if self._following is not None and self._following.get_loop() is asyncio.get_running_loop():
            self._following.cancel()
            await asyncio.wait([self._following])

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __getitem__(self, key: bytes | str) -> bytes:
        return self._followed()[as_key(key)].value

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes | str) and as_key(key) in self._followed()

    def __iter__(self) -> Iterator[bytes]:
        return iter(sorted(self._followed()))

    def __len__(self) -> int:
        return len(self._followed())

    def _pairs(self) -> Iterable[tuple[bytes, bytes]]:
        return [(key, entry.value) for key, entry in sorted(self._followed().items())]

    def entry(self, key: bytes | str) -> kv.KeyValue | None:
        """A key-value pair with its revisions and lease; None: the key does not exist."""
        return self._followed().get(as_key(key))

    def snapshot(self) -> Snapshot:
        """An immutable copy of the current state."""
        return Snapshot(self.revision, MappingProxyType(dict(self._followed())))

    async def wait_for(self, revision: int, *, timeout: float | None = None) -> None:
        """Returns when the copy shows the writes of that revision, which may be that of any response.

        Raises:
            TimeoutError: It does not show them within `timeout` seconds.
            RequestError: The cluster refuses to let the cache follow it.
            RuntimeError: The cache is closed.
        """
        try:
            await self._wait_for(revision, optional_seconds("timeout", timeout))
        except TimeoutError:  # a busy event loop may reach the timeout before the check of the history has given up
            if not (self._shows(revision) and self._is_cut_off()):
                raise

    async def _wait_for(self, revision: int, timeout: float | None) -> None:
        async with within(timeout, lambda: f"the copy has not reached revision {revision}"):
            if self.revision >= revision:
                if self._open_in != os.getpid():
                    return
                await self._check_history(CONTACT_WAIT_S if timeout is None else min(CONTACT_WAIT_S, timeout / 2))
            confirming = asyncio.get_running_loop().create_task(self._confirm_until(revision, patience_s=2 * EVENT_WAIT_S))
            try:
                while not self._shows(revision):
                    if not await self._wait_for_change():
                        raise RuntimeError("the cache is closed")
            finally:
                confirming.cancel()

    def _shows(self, revision: int) -> bool:
        return self.revision >= revision and not self._replaced

    def _is_cut_off(self) -> bool:
        return self._refusal is not None or not self._is_connected()

    async def _check_history(self, contact_wait_s: float) -> None:
        """After a restore, a new write may have a revision that a stale copy has passed. During an outage, the copy counts."""
        if not self.stale or self._replaced:
            return
        if not contact_wait_s and self._is_cut_off():
            return  # otherwise a program that polls would fail for as long as that lasts
        comparing = asyncio.get_running_loop().create_task(self._compare_history())
        try:
            await asyncio.wait([comparing], timeout=contact_wait_s)
            while self._is_connected() and not comparing.done():
                await asyncio.wait([comparing], timeout=CONTACT_WAIT_S)
        finally:
            comparing.cancel()

    async def _compare_history(self) -> None:
        entries, revision = self._entries, self.revision
        with suppress(RaftKVError):
            header = await self._newest(self._calls)
            if entries is self._entries and (header.cluster_id != self._cluster_id or header.revision < revision):
                self._replaced = self._reloading = True
                if self._watching is not None and not self._watching.expired():
                    self._watching.reschedule(0)

    async def _newest(self, calls: UnaryKV, known_revision: int = 0) -> rpc.ResponseHeader:
        """Raises CompactedError or FutureRevisionError if the cluster lacks the known revision."""
        return (await calls.range(rpc.RangeRequest(key=self._first, count_only=True, revision=known_revision))).header

    async def _confirm_until(self, revision: int, *, patience_s: float = MAX_PAUSE_S) -> None:
        """No event reports a revision that has changed other keys. A progress notification does, but older etcd sends it ahead
        of events, and a slow watch of the same client delays it. A read is certain on every server, but scans the prefix.

        It reads once a notification is `patience_s` late. Beside a watch from a future revision, none arrives at all.
        """
        pause_s = EVENT_WAIT_S
        while not self._shows(revision):
            await asyncio.sleep(pause_s)
            self._wants_progress = self._open_watch is not None and self._open_watch.request_progress()
            must_read = not self._wants_progress or pause_s >= patience_s
            pause_s = min(2 * pause_s, MAX_PAUSE_S)
            if must_read and self.revision < revision and not self._reloading:
                with suppress(RaftKVError):  # the watch reports what lasts
                    if (await self._newest(self._calls)).revision >= revision:
                        await self._confirm()

    async def _confirm(self) -> None:
        """Advances the revision if the cluster has as many keys as the copy, and none of them is newer."""
        entries, revision = self._entries, self.revision
        count = rpc.RangeRequest(key=self._first, range_end=self._end, count_only=True)
        newer = rpc.RangeRequest(key=self._first, range_end=self._end, min_mod_revision=revision + 1, keys_only=True, limit=1)
        response = await self._calls.txn(txn([], [get(count), get(newer)]))
        counted, found = (each.response_range for each in response.responses)
        is_same_copy = entries is self._entries and revision == self.revision and response.header.cluster_id == self._cluster_id
        if is_same_copy and counted.count == len(entries) and not found.kvs and not self._closed:
            self.revision = max(revision, response.header.revision)
            self._notify()

    async def changes(self) -> AsyncGenerator[Snapshot]:
        """Yields the current state, and that after each change, until the cache is closed. A slow reader gets only the newest. Close
        it after use (`contextlib.aclosing`). Raises RequestError while the cluster refuses to let the cache follow it.
        """
        async with aclosing(self._states(raises_refusal=True)) as states:
            async for snapshot in states:
                yield snapshot

    async def diffs(self) -> AsyncGenerator[Diff[kv.KeyValue]]:
        """Yields the entries that were added, changed and removed since the last result, until the cache is closed.

        In the first result, all entries are added. It waits while the cache is `stale`. Close it after use (`contextlib.aclosing`).
        """
        with self._readers.reading(self._followed()) as unread:
            while True:
                yield take_diff(unread, self._entries)
                while not unread:
                    if not await self._wait_for_change(raises_refusal=False):
                        return

    async def _states(self, *, raises_refusal: bool) -> AsyncGenerator[Snapshot]:
        """Counts updates, not revisions: another history may have the same revision, and a new one may concern other keys."""
        while True:
            seen = self._updates
            yield self.snapshot()
            while seen == self._updates:
                if not await self._wait_for_change(raises_refusal=raises_refusal):
                    return

    @property
    def _refusal(self) -> RaftKVError | None:
        """The error that keeps the cache from following the cluster, unless every call outlasts such an error."""
        error = self._trouble.error
        return None if error is None or error.retryable or isinstance(error, UNREACHABLE_ERRORS) else error

    async def _wait_for_change(self, *, raises_refusal: bool = True) -> bool:
        """Waits for the next change, refusal or the end. Returns False if the cache was closed before."""
        self._followed()
        if self._following is None:
            raise RuntimeError("the cache is not open: use it in its `with` block")
        if self._following.cancelled():
            return False
        if self._following.done():
            self._following.result()  # raises
        if raises_refusal and self._refusal is not None:
            raise self._refusal.with_traceback(None)
        await asyncio.wait([self._changed, self._following], return_when=asyncio.FIRST_COMPLETED)
        return True

    async def _follow(self) -> None:
        self._reloading = self._behind
        while True:
            try:
                if self._reloading:
                    await self._read(self._store)
                    self._behind = False
                    self._notify()
                elif self._trouble.error is not None:
                    await self._refresh()
                await self._watch()
            except (CompactedError, FutureRevisionError) as error:
                self._reloading = True
                self._replaced |= isinstance(error, HistoryReplacedError | FutureRevisionError)
                if self._replaced:  # endpoints of different clusters would repeat this without end
                    await self._trouble.pause()
            except ClientClosedError:
                assert self._following is not None
                self._following.add_done_callback(asyncio.Task.exception)  # an orderly end, which asyncio must not log
                self._notify()
                raise
            except RaftKVError as error:
                self._trouble.report(error)
                self._was_refused |= self._refusal is not None
                self._notify()
                if self._refusal is None:
                    await self._trouble.pause()
                else:
                    await self._backoff.pause(self._trouble.next_pause_s())

    async def _watch(self) -> None:
        """Returns when all keys must be read again."""
        if self._reloading:
            return
        request = rpc.WatchCreateRequest(key=self._first, range_end=self._end, start_revision=self.revision + 1)
        watching = self._watching = asyncio.timeout(None)
        try:
            async with watching, aclosing(self._store.watch(request, created=self._on_created)) as responses:
                async for response in responses:
                    self._apply(response.events)
        except TimeoutError:
            if not watching.expired():
                raise
        finally:
            if self._watching is watching:  # otherwise the cache was opened again
                self._open_watch = self._watching = None
                self._stop_resuming()

    def _apply(self, events: Iterable[kv.Event]) -> None:
        shown = self.revision  # after `_confirm`, the copy is ahead of the watch
        for event in events:
            if event.kv.mod_revision > shown:
                self._set(event.kv.key, None if event.type == kv.Event.DELETE else event.kv)
                self.revision = event.kv.mod_revision
        self._updates += 1
        self._notify()

    def _set(self, key: bytes, entry: kv.KeyValue | None) -> None:
        self._readers.changed(key, self._entries.get(key), entry)
        if entry is None:
            self._entries.pop(key, None)
        else:
            self._entries[key] = entry

    def _on_created(self, watch: OpenWatch) -> None:
        if watch.cluster_id != self._cluster_id:
            raise HistoryReplacedError("the keys were read from another cluster")
        self._open_watch = watch
        watch.report(resumed=self._on_resumed, progressed=self._on_progress)
        if self.revision < self._resumed_at:
            self._on_resumed(self._resumed_at)
        self._trouble.end()

    def _on_resumed(self, revision: int) -> None:
        self._stop_resuming()
        self._resumed_at = revision
        self._resuming = asyncio.get_running_loop().create_task(self._confirm_until(revision))

    def _stop_resuming(self) -> None:
        if self._resuming is not None and not self._resuming.get_loop().is_closed():
            self._resuming.cancel()

    def _on_progress(self, revision: int) -> None:
        if self._wants_progress and revision > self.revision:
            self._wants_progress = False
            self.revision = revision
            self._notify()

    async def _read(self, calls: UnaryKV) -> None:
        whole = rpc.RangeRequest(key=self._first, range_end=self._end)
        while True:
            with suppress(CompactedError):
                header, entries = await read_in_pages(calls.range, whole)
                break
            await self._trouble.pause()
        self._readers.replaced(self._entries, entries)
        self._entries = entries
        self.revision = self._resumed_at = header.revision
        self._cluster_id = header.cluster_id
        self._replaced = self._reloading = False
        self._updates += 1

    async def _refresh(self) -> None:
        """Takes the place of a watch that has failed."""
        header = await self._newest(self._store, self.revision)
        if header.cluster_id != self._cluster_id:
            raise HistoryReplacedError("the keys were read from another cluster")
        self._resumed_at = header.revision
        if header.revision > self.revision:
            with suppress(QuotaExceededError):  # a watch may still be allowed, and gets the same from the history
                await self._read_changes()

    async def _read_changes(self) -> None:
        """Reads the values that are newer than the copy, and the names of all keys only if some were deleted."""
        read = self._store.range
        request = partial(rpc.RangeRequest, key=self._first, range_end=self._end)
        header, newer = await read_in_pages(read, request(min_mod_revision=self.revision + 1))
        count = (await read(request(revision=header.revision, count_only=True))).count
        deleted = []
        if count != len(self._entries) + sum(key not in self._entries for key in newer):
            present = await read_in_pages(read, request(revision=header.revision, keys_only=True))
            deleted = [key for key in self._entries if key not in present.entries]
        if header.revision > self.revision:  # `_confirm` may have passed it
            for key in (*deleted, *newer):
                self._set(key, newer.get(key))
            self.revision = header.revision
        self._updates += 1
        self._notify()

    def _notify(self) -> None:
        changed, self._changed = self._changed, asyncio.get_running_loop().create_future()
        changed.set_result(None)


def as_key(key: bytes | str) -> bytes:
    """The bytes of a key."""
    return key.encode() if isinstance(key, str) else key
