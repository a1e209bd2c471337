"""The blocking versions of leases, watches and tree caches."""

import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Self

from raftkv.client import forked, threads
from raftkv.client.blocking_methods import BlockingBlock, blocking, closing, direct, on_loop
from raftkv.client.blocking_recipes import BlockingStream
from raftkv.client.exit_handlers import HELD_LEASES
from raftkv.client.lease import HeldLease, Observer
from raftkv.client.loop_thread import ThreadedCallback, close_on_loop, run_on_loop
from raftkv.client.transport.subscription import WatchBatch
from raftkv.client.watch import Watch
from raftkv.errors import LeaseLostError
from raftkv.pb import kv
from raftkv.recipes.lease_term import LeaseState
from raftkv.recipes.states import Diff
from raftkv.recipes.tree_cache import KeysAndValues, Snapshot, TreeCache


class BlockingWatch(BlockingBlock[Watch]):
    """As `Watch`, for `with` and `for`. Waits without a timeout, except for the one that `next` takes.

    with client.watch("job/7/", prefix=True) as watch:
        for batch in watch: ...

    Only one thread may read it. Any other thread may close it, which ends the reader's iteration.
    """

    def __init__(self, watch: Watch) -> None:
        super().__init__(watch)

    open = blocking(Watch.open)
    close = closing(Watch.close)
    request_progress = on_loop(Watch.request_progress)

    @property
    def revision(self) -> int:
        """All changes up to this revision have been read from the watch; a new watch can continue from the next one."""
        return self._inner.revision

    def next(self, *, timeout: float | None = None) -> WatchBatch | None:
        """Returns the next batch, or None if the watch was closed. Raises TimeoutError if none arrives within `timeout` seconds."""
        return self._run(self._inner.next(timeout=timeout))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> WatchBatch:
        batch = self.next()
        if batch is None:
            raise StopIteration
        return batch

    def events(self) -> Iterator[kv.Event]:
        """Iterates over single events instead of batches."""
        for batch in self:
            yield from self._inner._opened().one_by_one(batch)


class BlockingLease(BlockingBlock[HeldLease]):
    """A lease that is granted at the start of its `with` block, renewed by the client's thread, and revoked at the end of the
    block.

    with client.lease(10) as lease:
        client.put("worker/3", "10.0.0.3", lease=lease.id)
        while lease.alive: ...

    `at_risk`, `lost` and `ended` are events with `is_set()` and `wait(timeout)`. If the program holds Python's global interpreter
    lock for longer than the TTL, the lease expires, and `alive` is False.
    """

    def __init__(self, lease: HeldLease) -> None:
        super().__init__(lease)
        self.at_risk: threading.Event = threads.Event(lease.at_risk.is_set)
        """Set while the lease has not been renewed for two thirds of its TTL."""
        self.lost: threading.Event = threads.Event(lease.lost.is_set)
        """Set when the lease is lost, which is final; not set when it is revoked by this client."""
        self.ended: threading.Event = threads.Event(lease.ended.is_set)
        """Set when the lease is lost or revoked."""
        lease.observe(self._on_state)
        HELD_LEASES.handle_signals()

    def __repr__(self) -> str:
        return repr(self._inner).replace("<Held", "<Blocking", 1)

    def open(self) -> None:
        """Grants the lease, or renews the adopted one, and starts to keep it alive. Raises LeaseLostError, RequestError."""
        run_on_loop(self._inner.open(), lambda _: self._inner.close())

    def close(self, *, timeout: float | None = None) -> None:
        """Stops the renewals and revokes the lease, which deletes its keys. Leaving the `with` block does the same.

        If the cluster cannot be reached, the lease expires by itself and no error is raised. In a forked child this does nothing,
        because the lease belongs to the parent.
        """
        if not self._inner.inherited:
            close_on_loop(self._inner.close(timeout=timeout))

    @property
    def id(self) -> int:
        """The id, for `lease=`. 0 until the lease is granted, unless the caller chose an id."""
        return self._inner.id

    @property
    def ttl(self) -> int:
        """The TTL in seconds: the granted one, or the requested one before the lease is granted."""
        return self._inner.ttl

    @property
    def state(self) -> LeaseState:
        """The current state, by the clock."""
        return self._inner.state

    @property
    def alive(self) -> bool:
        """Whether the cluster certainly keeps the lease."""
        return self._inner.alive

    @property
    def remaining(self) -> float:
        """The seconds for which the lease lives at least, even if no further renewal succeeds; 0 if it is not alive."""
        return self._inner.remaining

    @property
    def loss(self) -> LeaseLostError | None:
        """The reason of the loss, once the lease is lost."""
        return self._inner.loss

    check = direct(HeldLease.check)

    def wait_lost(self, timeout: float | None = None) -> LeaseLostError | None:
        """Waits until the lease is lost and returns the reason; None if it is not lost within `timeout` seconds."""
        return self._inner.loss if self.lost.wait(timeout) else None

    def observe(self, observer: Observer) -> Callable[[], None]:
        """Calls `observer` with each new state (at risk, alive again, lost, revoked). Returns a function that stops this.

        `observer` runs on a thread of its own, so it may block and call the client.
        """
        return self._inner.observe(ThreadedCallback(observer))

    def _on_state(self, state: LeaseState) -> None:
        if state is LeaseState.LOST:
            self.lost.set()
        if state in {LeaseState.LOST, LeaseState.REVOKED}:
            self.ended.set()
        if state is LeaseState.AT_RISK:
            self.at_risk.set()
        else:
            self.at_risk.clear()


class BlockingTreeCache(BlockingBlock[TreeCache], KeysAndValues):
    """As `TreeCache`. A snapshot shows one revision; consecutive reads may show different ones."""

    def __init__(self, inner: TreeCache) -> None:
        super().__init__(inner)
        self._generation = forked.generation()

    open = blocking(TreeCache.open)
    close = closing(TreeCache.close)
    wait_for = blocking(TreeCache.wait_for)

    def entry(self, key: bytes | str) -> kv.KeyValue | None:
        """A key-value pair with its revisions and lease; None: the key does not exist."""
        return self._cache().entry(key)

    def snapshot(self) -> Snapshot:
        """An immutable copy of the current state."""

        async def take(cache: TreeCache) -> Snapshot:
            return cache.snapshot()

        return self._run(take(self._cache()))

    def __getitem__(self, key: bytes | str) -> bytes:
        return self._cache()[key]

    def __contains__(self, key: object) -> bool:
        return key in self._cache()

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.snapshot().entries)

    def _pairs(self) -> Iterable[tuple[bytes, bytes]]:
        return [(key, entry.value) for key, entry in self.snapshot().entries.items()]

    def __len__(self) -> int:
        return len(self._cache())

    @property
    def revision(self) -> int:
        """The revision that the cache shows."""
        return self._cache().revision

    @property
    def stale(self) -> bool:
        """Whether the copy does not follow the cluster now; see `TreeCache.stale`."""
        return self._cache().stale

    def diffs(self) -> BlockingStream[Diff[kv.KeyValue]]:
        """Iterates over the entries that were added, changed and removed; see `TreeCache.diffs`."""
        return BlockingStream(self._cache().diffs())

    def changes(self) -> BlockingStream[Snapshot]:
        """Iterates over the current state and each later one. A slow reader gets only the newest."""
        return BlockingStream(self._cache().changes())

    def _cache(self) -> TreeCache:
        """The first read in a forked child waits for the current keys."""
        if self._generation != forked.generation():
            close_on_loop(self._inner._catch_up())
            self._generation = forked.generation()
        return self._inner
