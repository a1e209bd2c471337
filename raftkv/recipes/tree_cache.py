"""A local copy of all keys under a prefix, which follows the cluster.

The copy always shows one revision completely: it starts with a read, and then applies whole revisions. It may be behind the
cluster; `wait_for` waits until it shows a certain write.

After a compaction, in another history, and after a refusal, it reads all keys again.

In a forked child, the first use reads all keys again and follows them from then on.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping
from contextlib import aclosing, suppress
from math import isinf
from types import MappingProxyType, TracebackType
from typing import NamedTuple, Self, TypeVar, overload

from raftkv.errors import ClientClosedError, CompactedError, ConnectError, HistoryReplacedError, RaftKVError
from raftkv.pb import kv, rpc
from raftkv.recipes.arguments import data, optional_seconds
from raftkv.recipes.log import ClientLogger
from raftkv.recipes.protocol import KV, UnaryKV
from raftkv.recipes.requests import get, prefix_end, txn
from raftkv.recipes.session import UNREACHABLE_ERRORS
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import loop_of_child
from raftkv.recipes.states import ChangingMapping, Diff, diff
from raftkv.recipes.trouble import MAX_PAUSE_S, Trouble
from raftkv.recipes.waiters import within

Default = TypeVar("Default")

EVENT_WAIT_S = 0.02
"""How long `wait_for` waits for an event before it reads. The event of a write below the prefix usually arrives in that time."""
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
    def get(self, key: str | bytes, default: bytes | Default) -> bytes | Default: ...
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
        self._open_in: int | None = None
        """The id of the process that follows the cluster."""
        self._behind = False
        """Whether the entries are those of the parent process."""
        self._cluster_id = 0
        self._interrupted = sessions.watches_interrupted
        self._reloading = False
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
        """Whether the copy does not follow the cluster now: it is not open, the connection is lost, or the cluster refuses it."""
        if self._following is None or self._following.done() or self._open_in != os.getpid():
            return True
        return self._behind or self._reloading or self._trouble.error is not None or self._interrupted()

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
        async with within(optional_seconds("timeout", timeout), lambda: f"the copy has not reached revision {revision}"):
            confirming = asyncio.get_running_loop().create_task(self._confirm_until(revision))
            try:
                while self.revision < revision:
                    if not await self._wait_for_change():
                        raise RuntimeError("the cache is closed")
            finally:
                confirming.cancel()

    async def _confirm_until(self, revision: int) -> None:
        """No event reports a revision that has changed other keys. Progress notifications would, but older etcd sends them
        ahead of events. A read is certain on every server.
        """
        pause_s = EVENT_WAIT_S
        while self.revision < revision:
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_PAUSE_S)
            with suppress(RaftKVError):  # the watch reports what lasts
                newest = await self._calls.range(rpc.RangeRequest(key=self._first, count_only=True))
                if newest.header.revision >= revision:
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

    async def changes(self) -> AsyncGenerator[Snapshot, None]:
        """Yields the current state, and that after each change, until the cache is closed. A slow reader gets only the newest. Close
        it after use (`contextlib.aclosing`). Raises RequestError while the cluster refuses to let the cache follow it.
        """
        async with aclosing(self._states(raises_refusal=True)) as states:
            async for snapshot in states:
                yield snapshot

    async def diffs(self) -> AsyncGenerator[Diff[kv.KeyValue], None]:
        """Yields the entries that were added, changed and removed since the last result, until the cache is closed.

        In the first result, all entries are added. It waits while the cache is `stale`. Close it after use (`contextlib.aclosing`).
        """
        seen: Mapping[bytes, kv.KeyValue] = {}
        async with aclosing(self._states(raises_refusal=False)) as states:
            async for snapshot in states:
                yield diff(seen, snapshot.entries)
                seen = snapshot.entries

    async def _states(self, *, raises_refusal: bool) -> AsyncGenerator[Snapshot, None]:
        """Compares entries, not revisions: another history may have the same revision, and a new one may change nothing."""
        while True:
            seen = self.snapshot()
            yield seen
            while seen.entries == self._entries:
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
                    self._behind = self._reloading = False
                    self._notify()
                await self._watch()
            except CompactedError as error:
                self._reloading = True
                if isinstance(error, HistoryReplacedError):  # endpoints of different clusters would repeat this without end
                    await self._trouble.pause()
            except ClientClosedError:
                assert self._following is not None
                self._following.add_done_callback(asyncio.Task.exception)  # an orderly end, which asyncio must not log
                self._notify()
                raise
            except RaftKVError as error:
                # A client that does not wait for the cluster raises ConnectError, and then the watch continues from history.
                self._reloading |= not isinstance(error, ConnectError)
                self._trouble.report(error)
                self._was_refused |= self._refusal is not None
                self._notify()
                await self._trouble.pause()

    async def _watch(self) -> None:
        request = rpc.WatchCreateRequest(key=self._first, range_end=self._end, start_revision=self.revision + 1)
        async with aclosing(self._store.watch(request, created=self._on_created)) as responses:
            async for response in responses:
                shown = self.revision  # after `_confirm`, the copy is ahead of the watch
                for event in [event for event in response.events if event.kv.mod_revision > shown]:
                    if event.type == kv.Event.DELETE:
                        self._entries.pop(event.kv.key, None)
                    else:
                        self._entries[event.kv.key] = event.kv
                    self.revision = event.kv.mod_revision
                self._notify()

    def _on_created(self, cluster_id: int) -> None:
        if cluster_id != self._cluster_id:
            raise HistoryReplacedError("the keys were read from another cluster")
        self._trouble.end()

    async def _read(self, calls: UnaryKV) -> None:
        response = await calls.range(rpc.RangeRequest(key=self._first, range_end=self._end))
        self._entries = {each.key: each for each in response.kvs}
        self.revision = response.header.revision
        self._cluster_id = response.header.cluster_id

    def _notify(self) -> None:
        changed, self._changed = self._changed, asyncio.get_running_loop().create_future()
        changed.set_result(None)


def as_key(key: bytes | str) -> bytes:
    """The bytes of a key."""
    return key.encode() if isinstance(key, str) else key
