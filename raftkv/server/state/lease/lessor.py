"""The leases and the keys that are attached to them.

    LEASES       id u64              -> granted TTL i64, remaining TTL i64 (seconds), one further byte if it is frozen
    LEASE_KEYS   id u64, key         -> empty

    id is in LEASES            <=> it is in `leases`
    (id, key) is in LEASE_KEYS <=> by_key[key] == id <=> key is in leases[id].keys
    the KeyValue of a key in by_key has this lease; that of any other key has none

The remaining TTL is that of the last checkpoint. 0 means the full TTL: the lease was granted or renewed since. As in etcd an id
may be negative; its row sorts after the others.

A restore freezes all leases, because their clients may have released keys since the backup. A frozen lease only expires: it cannot be
renewed or revoked, and gets no further keys.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import chain, islice
from struct import Struct
from types import MappingProxyType
from typing import Protocol

from raftkv.errors import LeaseExistsError, LeaseNotFoundError
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import Overlay
from raftkv.server.threshold import Threshold

MAX_UNORDERED_KEYS: Threshold = 32
"""A lease with more keys also has them in order. Most leases have one or two."""

_pack_id = Struct(">q").pack
_unpack_id = Struct(">q").unpack
_times = Struct(">qq")
_ID_BYTES = 8
_FROZEN = b"\1"


class Lease:
    """A lease and the keys that are attached to it."""

    __slots__ = ("frozen", "id", "keys", "ordered", "remaining_s", "ttl_s")

    def __init__(self, identifier: int, ttl_s: int, remaining_s: int = 0, *, frozen: bool = False) -> None:
        self.id = identifier
        self.frozen = frozen
        self.ttl_s = ttl_s
        """The granted TTL."""
        self.remaining_s = remaining_s
        """The remaining TTL at the last checkpoint; 0: the full TTL."""
        self.keys: set[bytes] = set()
        self.ordered: LiveKeyIndex | None = None
        """The same keys, if and only if there are more than MAX_UNORDERED_KEYS."""

    def add(self, key: bytes) -> None:
        self.keys.add(key)
        if self.ordered is not None:
            self.ordered.add(key)
        elif len(self.keys) > MAX_UNORDERED_KEYS:
            self.ordered = LiveKeyIndex()
            self.ordered.extend(sorted(self.keys), [0] * len(self.keys))

    def discard(self, key: bytes) -> None:
        self.keys.discard(key)
        if len(self.keys) <= MAX_UNORDERED_KEYS:
            self.ordered = None
        elif self.ordered is not None:
            self.ordered.clear(key, key + b"\0")

    def copy(self) -> Lease:
        copied = Lease(self.id, self.ttl_s, self.remaining_s, frozen=self.frozen)
        copied.keys = self.keys.copy()
        copied.ordered = None if self.ordered is None else self.ordered.fork()
        return copied


class LeaseObserver(Protocol):
    """Gets notified when leases are granted and revoked. It must not change replicated state."""

    def granted(self, lease: Lease) -> None:
        """Called after a lease was granted."""
        ...

    def revoked(self, lease_id: int) -> None:
        """Called after a lease was revoked or expired."""
        ...


class _NoLeaseObserver:
    """For a state machine without an observer."""

    def granted(self, lease: Lease) -> None:
        """No-op."""

    def revoked(self, lease_id: int) -> None:
        """No-op."""


class Lessor:
    """The leases. Call `load` before anything else, and again after a snapshot was installed."""

    def __init__(self, state: Overlay) -> None:
        self._state = state
        self._leases: dict[int, Lease] = {}
        self._by_key: dict[bytes, int] = {}
        self.by_key: Mapping[bytes, int] = MappingProxyType(self._by_key)
        """The lease of each key that is attached to one."""
        self.frozen: set[int] = set()
        """The ids of the frozen leases. Read-only."""
        self.observer: LeaseObserver = _NoLeaseObserver()

    @property
    def leases(self) -> Mapping[int, Lease]:
        """All leases by id, in the order in which they were granted or loaded. Read-only."""
        return self._leases

    def exists(self, lease_id: int) -> bool:
        """Returns whether the lease exists."""
        return lease_id in self._leases

    def is_usable(self, lease_id: int) -> bool:
        """Returns whether the lease exists, and is not frozen."""
        return lease_id in self._leases and lease_id not in self.frozen

    def keys(self, lease_id: int) -> list[bytes]:
        """Returns the keys that are attached to a lease, sorted; none if the lease does not exist."""
        lease = self._leases.get(lease_id)
        return [] if lease is None else sorted(lease.keys)

    def sorted_keys(self, lease_id: int) -> SlicedWork[list[bytes]]:
        """As `keys`, in slices."""
        lease = self._leases.get(lease_id)
        if lease is None or lease.ordered is None or len(lease.keys) <= SLICE_ROWS:
            return self.keys(lease_id)
        keys: list[bytes] = []
        remaining = lease.ordered.copy().keys(b"", None)
        while some := list(islice(remaining, SLICE_ROWS)):
            keys += some
            yield
        return keys

    def load(self) -> SlicedWork[None]:
        """Reads the leases from the tables in slices, then replaces the current ones at once."""
        leases: dict[int, Lease] = {}
        by_key: dict[bytes, int] = {}
        frozen: set[int] = set()
        for number, (row, value) in enumerate(self._state.scan(Table.LEASES), start=1):
            lease_id = _unpack_id(row)[0]
            ttl_s, remaining_s = _times.unpack_from(value)
            leases[lease_id] = Lease(lease_id, ttl_s, remaining_s, frozen=value[_times.size :] == _FROZEN)
            if leases[lease_id].frozen:
                frozen.add(lease_id)
            if number % SLICE_ROWS == 0:
                yield
        for number, (row, _) in enumerate(self._state.scan(Table.LEASE_KEYS), start=1):
            lease_id, key = _unpack_id(row[:_ID_BYTES])[0], row[_ID_BYTES:]
            leases[lease_id].add(key)
            by_key[key] = lease_id
            if number % SLICE_ROWS == 0:
                yield
        self._leases, self.frozen = leases, frozen
        self._by_key.clear()  # the store has a view of it
        self._by_key.update(by_key)

    def grant(self, lease_id: int, ttl_s: int) -> Lease:
        """Adds a lease.

        Raises:
            LeaseExistsError: the id is in use.
        """
        if lease_id in self._leases:
            raise LeaseExistsError
        lease = self._leases[lease_id] = Lease(lease_id, ttl_s)
        self._store(lease)
        self.observer.granted(lease)
        return lease

    def checkpoint(self, lease_id: int, remaining_s: int) -> None:
        """Stores the remaining TTL of a lease, if it still exists."""
        lease = self._leases.get(lease_id)
        if lease is not None and lease.remaining_s != remaining_s:
            lease.remaining_s = remaining_s
            self._store(lease)

    def freeze(self, lease_id: int) -> None:
        """Freezes a lease, and gives it its full TTL, which a renewal after the backup may have promised."""
        lease = self._leases[lease_id]
        lease.frozen, lease.remaining_s = True, 0
        self.frozen.add(lease_id)
        self._store(lease)

    def remove(self, lease_id: int) -> None:
        """Removes a lease without keys.

        Raises:
            LeaseNotFoundError: the lease does not exist.
        """
        lease = self._leases.pop(lease_id, None)
        if lease is None:
            raise LeaseNotFoundError
        assert not lease.keys, "a removed lease has keys"
        self.frozen.discard(lease_id)
        self._state.delete(Table.LEASES, _pack_id(lease_id))
        self.observer.revoked(lease_id)

    def attach(self, key: bytes, lease: int) -> None:
        """As LeaseAttachments (raftkv.server.state.mvcc.write_txn)."""
        before = self._by_key.get(key, 0)
        if before == lease:
            return
        if before:
            del self._by_key[key]
            self._leases[before].discard(key)
            self._state.delete(Table.LEASE_KEYS, _pack_id(before) + key)
        if lease:
            self._by_key[key] = lease
            self._leases[lease].add(key)
            self._state.put(Table.LEASE_KEYS, _pack_id(lease) + key, b"")

    def prepare(self, changes: Sequence[Mapping[bytes, int]]) -> SlicedWork[Callable[[], None]]:
        """As LeaseAttachments. The changes are made in a second lessor, which has copies of the leases that they concern."""
        if not changes:
            return lambda: None
        rows = Overlay(self._state)
        draft = Lessor(rows)
        draft._by_key = self._by_key.copy()
        for number, (key, lease) in enumerate(chain.from_iterable(each.items() for each in changes)):
            if number % SLICE_ROWS == 0:
                yield
            for lease_id in (draft._by_key.get(key, 0), lease):
                if lease_id and lease_id not in draft._leases:
                    draft._leases[lease_id] = self._leases[lease_id].copy()
            draft.attach(key, lease)

        def replace() -> None:
            for changed in draft._leases.values():
                kept = self._leases[changed.id]  # the leader recognizes a lease by this object
                kept.keys, kept.ordered = changed.keys, changed.ordered
            self._by_key, self.by_key = draft._by_key, MappingProxyType(draft._by_key)
            self._state.adopt(rows.seal(), rows.pending_bytes)

        return replace

    def _store(self, lease: Lease) -> None:
        times = _times.pack(lease.ttl_s, lease.remaining_s)
        self._state.put(Table.LEASES, _pack_id(lease.id), times + _FROZEN if lease.frozen else times)
