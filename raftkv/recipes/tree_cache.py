"""A local copy of all keys under a prefix, which follows the cluster.

The copy always shows one revision completely: it starts with a read, and then applies whole revisions. It may be behind the
cluster; `wait_for` waits until it shows a certain write.

In a forked child, the first use reads all keys again and follows them from then on.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Iterator, Mapping
from contextlib import aclosing
from math import isinf
from types import MappingProxyType, TracebackType
from typing import NamedTuple, Self, TypeVar, overload

from raftkv.errors import ClientClosedError, CompactedError, ConnectError, RaftKVError
from raftkv.pb import kv, rpc
from raftkv.recipes.arguments import data, optional_seconds
from raftkv.recipes.protocol import KV, UnaryKV
from raftkv.recipes.requests import prefix_end, under
from raftkv.recipes.session import RETRY_INTERVAL_S, retry_until_known
from raftkv.recipes.sessions import Sessions
from raftkv.recipes.signal import loop_of_child
from raftkv.recipes.waiters import within

Default = TypeVar("Default")


class Snapshot(NamedTuple):
    """All keys and values of one revision."""

    revision: int
    entries: Mapping[bytes, kv.KeyValue]


class KeysAndValues(Mapping[bytes, bytes]):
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

    def __repr__(self) -> str:
        """Includes the number of keys and the revision."""
        state = "not open" if self._following is None else "closed" if self._following.done() else f"revision={self.revision}"
        return f"<{type(self).__name__} {self.prefix.decode(errors='backslashreplace')!r} keys={len(self._entries)} {state}>"

    async def open(self) -> None:
        """Reads all keys, and starts to follow the changes. Raises ConnectError, DeadlineExceededError if the cluster is
        unreachable.
        """
        if self._opening or (self._following is not None and not self._following.done()):
            raise RuntimeError("the cache is open")
        loop = asyncio.get_running_loop()
        self._changed, self._opening, self._closed = loop.create_future(), True, False
        try:
            await self._read(self._calls)
        finally:
            self._opening = False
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

    def entry(self, key: bytes | str) -> kv.KeyValue | None:
        """A key-value pair with its revisions and lease; None: the key does not exist."""
        return self._followed().get(as_key(key))

    def snapshot(self) -> Snapshot:
        """An immutable copy of the current state."""
        return Snapshot(self.revision, MappingProxyType(dict(self._followed())))

    async def wait_for(self, revision: int, *, timeout: float | None = None) -> None:
        """Returns when the copy shows the writes of that revision. Raises TimeoutError; RuntimeError if the cache is closed."""
        async with within(optional_seconds("timeout", timeout), lambda: f"the copy has not reached revision {revision}"):
            while self.revision < revision:
                if not await self._wait_for_change():
                    raise RuntimeError("the cache is closed")

    async def changes(self) -> AsyncGenerator[Snapshot, None]:
        """Yields the current state, and that after each change, until the cache is closed. A slow reader gets only the newest. Close
        it after use (`contextlib.aclosing`).
        """
        while True:
            seen = self.revision
            yield self.snapshot()
            while self.revision == seen:
                if not await self._wait_for_change():
                    return

    async def _wait_for_change(self) -> bool:
        """Waits for the next change or the end. Returns False if the cache was closed before. Raises the error that has ended the watch."""
        self._followed()
        if self._following is None:
            raise RuntimeError("the cache is not open: use it in its `with` block")
        if self._following.cancelled():
            return False
        if self._following.done():
            self._following.result()  # raises
        await asyncio.wait([self._changed, self._following], return_when=asyncio.FIRST_COMPLETED)
        return True

    async def _follow(self) -> None:
        try:
            if self._behind:
                await self._read(self._store)
                self._behind = False
                self._notify()
            while True:
                try:
                    await self._watch()
                except CompactedError:
                    await retry_until_known(lambda: self._read(self._store))
                    self._notify()
                except ConnectError:  # of a client that does not wait for the cluster
                    await asyncio.sleep(RETRY_INTERVAL_S)
        except RaftKVError as error:
            if isinstance(error, ClientClosedError) and self._following is not None:
                self._following.add_done_callback(asyncio.Task.exception)  # an orderly end, which asyncio must not log
            self._notify()
            raise

    async def _watch(self) -> None:
        request = rpc.WatchCreateRequest(
            key=self.prefix or b"\0", range_end=prefix_end(self.prefix), start_revision=self.revision + 1
        )
        async with aclosing(self._store.watch(request)) as responses:
            async for response in responses:
                for event in response.events:
                    if event.type == kv.Event.DELETE:
                        self._entries.pop(event.kv.key, None)
                    else:
                        self._entries[event.kv.key] = event.kv
                    self.revision = event.kv.mod_revision
                self._notify()

    async def _read(self, calls: UnaryKV) -> None:
        request = under(self.prefix) if self.prefix else rpc.RangeRequest(key=b"\0", range_end=b"\0")
        response = await calls.range(request)
        self._entries = {each.key: each for each in response.kvs}
        self.revision = response.header.revision

    def _notify(self) -> None:
        changed, self._changed = self._changed, asyncio.get_running_loop().create_future()
        changed.set_result(None)


def as_key(key: bytes | str) -> bytes:
    """The bytes of a key."""
    return key.encode() if isinstance(key, str) else key
