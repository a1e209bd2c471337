"""Copies of the addresses of gloo's groups, so that the cluster sends them once to each endpoint and not once to each rank.

Each rank sets FOLDER/RANK, and then reads the keys of all ranks, in one native call (createAndConnectAllPairs in gloo's
transport/tcp/context.cc). In between it can learn nothing by other means, so any state after its own set is recent enough.

    a client sets a key -> the folder is read in pages, then watched -> that set has arrived: the copy serves that client
                                       |
                                       '-> dropped: a key is overwritten or deleted, or the copy is too old or too large

Without a copy, reads are linearizable as all others. So an endpoint may drop one at any time.
"""

import asyncio
import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from raftkv.client import Client
from raftkv.errors import RaftKVError
from raftkv.pb.kv import KeyValue
from raftkv.tcpstore import protocol

ADDRESS = re.compile(rb"(.*//(?:cpu|cuda)//[0-9]+/)[0-9]+")
"""The key of a rank, such as /default_pg/0//1//cpu//0/7: the group, its type of device, the number of a network device, the rank."""
MAX_AGE_S = 30.0
"""A copy is dropped after one or two such periods without a new address, unless a client waits for one."""
MAX_COPIES = 32
MAX_BYTES = 544 * 1024 * 1024
"""Of all copies: one group of 8,192 ranks. Each rank of it holds as much while it connects."""
MAX_SEEN = 65536
"""After so many addresses, no set is delayed."""
KEY_OVERHEAD = 400
FIRST_PAGE_KEYS = 16
PAGE_BYTES = 1024 * 1024
"""The addresses of a group have one size, so the first page shows how many fit."""


class FolderCopy:
    """The keys of one folder as of `revision`. Each was written once."""

    def __init__(self, folder: bytes) -> None:
        self._folder = folder
        self.revision = 0
        self.size = 0
        self.is_dropped = False
        self.values: dict[bytes, bytes] = {}
        """Encoded for a response, by the names of the keys."""
        self.responses: dict[bytes, bytes] = {}
        """For the bytes of a WAIT or GET of one key, which then need no decoding."""
        self._waiters: dict[asyncio.Future[None], Callable[[], bool]] = {}

    def covers(self, names: Sequence[bytes]) -> bool:
        """Whether all names are those of ranks in this folder."""
        return all(name.startswith(self._folder) and name[len(self._folder) :].isdigit() for name in names)

    def has(self, names: Sequence[bytes], revision: int) -> bool:
        """Whether the copy is at least as recent as `revision`, and has these keys."""
        return not self.is_dropped and self.revision >= revision and all(name in self.values for name in names)

    async def wait(self, names: Sequence[bytes], revision: int) -> bool:
        """Waits until the copy `has` the keys. Returns False if it is dropped."""
        if not self.is_dropped and not self.has(names, revision):
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters[waiter] = lambda: self.has(names, revision)
            try:
                await waiter
            finally:
                del self._waiters[waiter]
        return not self.is_dropped

    @property
    def is_awaited(self) -> bool:
        return bool(self._waiters)

    def add(self, rank: bytes, value: bytes) -> None:
        name = self._folder + rank
        wait, get = protocol.encode_wait_and_get(name)
        self.responses[wait] = protocol.STOP_WAITING
        self.responses[get] = self.values[name] = protocol.encode_bytes(value)
        self.size += 3 * len(name) + len(value) + KEY_OVERHEAD

    def wake(self) -> None:
        """Call it after each change."""
        for waiter, is_ready in self._waiters.items():
            if not waiter.done() and (self.is_dropped or is_ready()):
                waiter.set_result(None)

    def drop(self) -> None:
        """Empties the copy in place, because connections refer to `responses`."""
        self.is_dropped = True
        self.values.clear()
        self.responses.clear()
        self.wake()


class GlooAddresses:
    """The copies of one endpoint. `key_of` returns the key in the cluster for a name."""

    def __init__(self, client: Client, key_of: Callable[[bytes], bytes], tasks: asyncio.TaskGroup) -> None:
        self._client = client
        self._key_of = key_of
        self._tasks = tasks
        self._copies: dict[bytes, FolderCopy] = {}
        """By folder, the oldest first."""
        self._followers: dict[bytes, asyncio.Task[None]] = {}
        self._seen: set[int] | None = set()
        """Hashes of the names that were set here. They outlive the copies. None: one was set twice, or there are too many."""
        self._is_closed = False

    def copy_for(self, name: bytes) -> FolderCopy | None:
        """Call it when a client sets a key. None: that is no address."""
        if (address := ADDRESS.fullmatch(name)) is None or self._is_closed:
            return None
        folder = address[1]
        if folder not in self._copies:
            self._copies[folder] = FolderCopy(folder)
            self._followers[folder] = self._tasks.create_task(self._follow(folder, self._copies[folder]))
            self._keep_limits()
        return self._copies[folder]

    def may_delay(self, name: bytes) -> bool:
        """Call it for each set of an address. A program that creates its groups again gets no further delay, because during it
        other ranks would read the old addresses.
        """
        if self._seen is None or hash(name) in self._seen or len(self._seen) >= MAX_SEEN:
            self._seen = None
            return False
        self._seen.add(hash(name))
        return True

    def close(self) -> None:
        self._is_closed = True
        self.drop_all()

    def drop_all(self) -> None:
        for folder in list(self._copies):
            self._drop(folder)

    async def _follow(self, folder: bytes, copy: FolderCopy) -> None:
        """The linearizable path reports a lasting error by itself."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def expire(size: int) -> None:
            nonlocal timer
            if copy.size > size or copy.is_awaited:
                timer = loop.call_later(MAX_AGE_S, expire, copy.size)
            elif not copy.is_dropped:
                self._drop(folder)

        timer = loop.call_later(MAX_AGE_S, expire, 0)
        try:
            with suppress(RaftKVError):
                await self._read_and_watch(self._key_of(folder), copy)
        finally:
            timer.cancel()
            if not copy.is_dropped:
                del self._copies[folder], self._followers[folder]
                copy.drop()

    async def _read_and_watch(self, prefix: bytes, copy: FolderCopy) -> None:
        first, end, limit, revision = prefix, prefix[:-1] + b"0", FIRST_PAGE_KEYS, 0
        while True:
            page = await self._client.range(first, end, limit=limit, revision=revision)
            revision = revision or page.header.revision
            if not self._add(copy, prefix, page.kvs):
                return
            if not page.more:
                break
            first = page.kvs[-1].key + b"\0"
            limit = max(1, PAGE_BYTES * len(copy.values) // copy.size)
        copy.revision = revision
        copy.wake()
        async with self._client.watch(prefix, end, start_revision=revision + 1) as watch:
            async for batch in watch:
                if not self._add(copy, prefix, [event.kv for event in batch.events]):
                    return
                copy.revision = max([copy.revision, *(event.kv.mod_revision for event in batch.events)])
                copy.wake()

    def _add(self, copy: FolderCopy, prefix: bytes, changes: Iterable[KeyValue]) -> bool:
        """Returns False if the copy cannot go on. A deletion has version 0, and the item of a queue has a longer key."""
        for kv in changes:
            rank = kv.key.removeprefix(prefix)
            if kv.version != 1 or not rank.isdigit() or copy.is_dropped:
                return False
            copy.add(rank, kv.value)
        self._keep_limits()
        return not copy.is_dropped

    def _keep_limits(self) -> None:
        while len(self._copies) > MAX_COPIES or sum(copy.size for copy in self._copies.values()) > MAX_BYTES:
            self._drop(next(iter(self._copies)))

    def _drop(self, folder: bytes) -> None:
        self._copies.pop(folder).drop()
        self._followers.pop(folder).cancel()
