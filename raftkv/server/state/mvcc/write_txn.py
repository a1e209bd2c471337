"""A write transaction: stages its changes, reads them itself, and commits all of them or none.

    checks on the state before -> operations, each staged -> commit (all) or an error (nothing)

All changes have one main revision and are numbered by `sub`. An operation sees the changes before it and the new revision, as
in etcd (server/storage/mvcc/kvstore_txn.go).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol

from raftkv.errors import KeyNotFoundError
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
)
from raftkv.server.encoding.tags import tag
from raftkv.server.state.mvcc.create_revision_index import CreateRevisionIndexes
from raftkv.server.state.mvcc.index import LiveKeyIndex
from raftkv.server.state.mvcc.layout import (
    CREATE,
    DELETE,
    UPDATE,
    VERSION_OVERHEAD,
    Event,
    bounds,
    encode_revision,
    version_prefix,
)
from raftkv.server.state.mvcc.quota_accounting import TxnUsage
from raftkv.server.state.mvcc.ranges import create_revision_of, read_few, read_key, read_range
from raftkv.server.state.mvcc.read_view import ReadView, Viewable, live_batches
from raftkv.server.state.mvcc.response_data import ResponseData
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Rows, Table
from raftkv.server.storage.overlay import get_many_through
from raftkv.server.threshold import Threshold

_LIVE = Table.LIVE
_PREV_KV, _PREV_KVS = tag(PutResponse, "prev_kv"), tag(DeleteRangeResponse, "prev_kvs")
_UNREAD = b""
"""Stands for the KeyValue of a live key that nothing needs, or that watchers must read from history."""

MAX_PREVIOUS_BYTES: Threshold = 16 * 1024 * 1024
"""Previous KeyValues that the events of one write keep for watchers."""

OLD_READS_PER_SLICE = 8
"""Reads at an old revision in one slice. Each may pass many of RocksDB's tombstones, which cannot be counted."""

LeaseExists = Callable[[int], bool]


class LeaseAttachments(Protocol):
    """Which keys are attached to which leases (raftkv.server.state.lease).

    A key is attached to the lease of its last put, or to none. Most keys have no lease, so they cost one lookup in a dict.
    """

    by_key: Mapping[bytes, int]
    """The lease of each key that is attached to one. The store keeps this mapping, so only the result of `prepare` may replace it."""

    def attach(self, key: bytes, lease: int) -> None:
        """Attaches the key to this lease only; 0 detaches it."""
        ...

    def prepare(self, changes: Sequence[Mapping[bytes, int]]) -> SlicedWork[Callable[[], None]]:
        """Returns a quick function with the effect of `attach` for all these keys and leases. Nothing may change until it is called."""
        ...


class NoLeaseAttachments:
    """For a store without leases."""

    def __init__(self) -> None:
        self.by_key: Mapping[bytes, int] = {}

    def attach(self, key: bytes, lease: int) -> None:
        """No-op."""

    def prepare(self, changes: Sequence[Mapping[bytes, int]]) -> SlicedWork[Callable[[], None]]:  # noqa: ARG002 (see LeaseAttachments)
        """No-op."""
        yield
        return _attach_nothing


def _attach_nothing() -> None:
    pass


def _change_index(index: LiveKeyIndex, changes: list[tuple[bytes, bytes | None, bool]]) -> None:
    for first, end, added in changes:
        if added:
            index.add(first)
        else:
            index.clear(first, end)


def next_version(request: PutRequest, previous: bytes | None, revision: int) -> bytes:
    """The encoded KeyValue that a put stores, for LIVE and HISTORY. `previous`: the key's current KeyValue."""
    if previous is None:
        if request.ignore_value or request.ignore_lease:
            raise KeyNotFoundError
        return KeyValue(
            key=request.key,
            create_revision=revision,
            mod_revision=revision,
            version=1,
            value=request.value,
            lease=request.lease,
        ).SerializeToString()
    kv = KeyValue.FromString(previous)
    kv.mod_revision = revision
    kv.version += 1
    if not request.ignore_value:
        kv.value = request.value
    if not request.ignore_lease:
        kv.lease = request.lease
    return kv.SerializeToString()


class WriteTxn(ReadView):
    """A read view with staged changes."""

    __slots__ = (
        "_attachments",
        "_changes",
        "_index_changes",
        "_live",
        "_staged_index",
        "_staged_index_changes",
        "events",
        "keeps_previous",
        "leases",
        "previous_bytes",
        "size",
        "txn_usage",
    )

    def __init__(
        self, state: Viewable, index: LiveKeyIndex, base_revision: int, compact_revision: int, attachments: Mapping[bytes, int]
    ) -> None:
        """`attachments`: the lease of each key that is attached to one."""
        super().__init__(state, index, base_revision, compact_revision)
        self.txn_usage: TxnUsage | None = None
        """Records each change for the quotas, if there are any."""
        self._attachments = attachments
        self.leases: dict[bytes, int] = {}
        """The new lease of each key whose lease may have changed; 0: none."""
        self.events: list[Event] = []
        self.size = 0
        """By how many bytes the retained versions grow."""
        self._live: Rows = {}
        self._changes: list[bytes] = []
        """For each event, the value of its row in REVISIONS."""
        self._index_changes: list[tuple[bytes, bytes | None, bool]] = []
        """In order: (key, _, True) adds the key, (first, end, False) removes the range."""
        self._staged_index: LiveKeyIndex | None = None
        """A copy of `index` with the first `_staged_index_changes` of `_index_changes`, if an operation has needed one."""
        self._staged_index_changes = 0
        self.keeps_previous = True
        """False: the events lack the previous KeyValues, so the values of a deleted range need not fit into memory."""
        self.previous_bytes = 0
        """The size of those that the events have."""

    @property
    def revision(self) -> int:
        """One more than `base_revision` after the first change."""
        return self.base_revision + 1 if self.events else self.base_revision

    def history_rows(self, start: int, stop: int) -> Rows:
        """The rows of HISTORY for these events."""
        rows: Rows = {}
        for sub in range(start, min(stop, len(self.events))):
            event = self.events[sub]
            rows[version_prefix(event.key) + encode_revision(event.revision, sub)] = event.encoded or b""
        return rows

    def revision_rows(self, start: int, stop: int) -> Rows:
        """The rows of REVISIONS for these events."""
        rows: Rows = {}
        for sub in range(start, min(stop, len(self.events))):
            rows[encode_revision(self.events[sub].revision, sub)] = self._changes[sub]
        return rows

    def get(self, key: bytes) -> bytes | None:
        """The KeyValue of a key, with the staged changes."""
        if key in self._live:
            return self._live[key]
        return self._reader.get(_LIVE, key)

    def get_many(self, keys: list[bytes], *, reverse: bool) -> Iterator[bytes]:
        return get_many_through([self._live], self._reader, _LIVE, keys, reverse=reverse)

    def live_keys(self) -> LiveKeyIndex:
        """The live keys, with the staged changes."""
        if not self._index_changes:
            return self.index
        if self._staged_index is None:
            self._staged_index = self.index.copy()
        self.update_index(self._staged_index, self._staged_index_changes)
        self._staged_index_changes = len(self._index_changes)
        return self._staged_index

    def update_index(self, index: LiveKeyIndex, start: int = 0) -> None:
        """Applies the staged changes to an index that has those before `start`."""
        _change_index(index, self._index_changes[start:])

    def move_index_changes(self, index: LiveKeyIndex) -> SlicedWork[None]:
        """As `update_index`, in slices that also free the changes. The transaction cannot read afterwards."""
        changes = self._index_changes
        changes.reverse()
        while changes:
            _change_index(index, changes[-SLICE_ROWS:][::-1])
            del changes[-SLICE_ROWS:]
            yield

    def update_create_revision_indexes(self, indexes: CreateRevisionIndexes) -> None:
        """Applies the staged changes to the indexes by create revision."""
        for key, encoded in self._live.items():
            if indexes.covers(key):
                indexes.update(key, create_revision_of(encoded))

    @property
    def staged(self) -> Rows:
        return self._live

    def range(self, request: RangeRequest, response: RangeResponse, data: ResponseData) -> SlicedWork[None]:
        """Reads, with the staged changes."""
        if data.exceeded:
            response.SetInParent()
            return
        if request.revision > 0:
            self.charge(SLICE_ROWS // OLD_READS_PER_SLICE)
        if not request.range_end:
            read_key(self, request, response, data)
        elif not read_few(self, request, response, data):
            yield from read_range(self, request, response, data)

    def put(self, request: PutRequest, response: PutResponse, data: ResponseData) -> None:
        """Stages a put."""
        key = request.key
        if (request.lease or key in self._attachments or key in self.leases) and not request.ignore_lease:
            self.leases[key] = request.lease
        previous = self.get(key)
        encoded = next_version(request, previous, self.base_revision + 1)
        if previous is None:
            self._index_changes.append((key, None, True))
        self._stage(key, encoded, previous)
        response.header.revision = self.base_revision + 1
        self.charge(0, len(encoded) + len(previous or b""))
        if previous is not None and request.prev_kv:
            data.add(response, _PREV_KV, [previous])

    def delete_range(self, request: DeleteRangeRequest, response: DeleteRangeResponse, data: ResponseData) -> SlicedWork[None]:
        """Stages the deletion of all keys of a range. It reads their values only if something needs them."""
        first, end = bounds(request.key, request.range_end)
        count = self.count(first, end) if request.range_end else int(self._exists(first))
        response.deleted = count
        if request.prev_kv:
            data.expect(count)
        rest = first
        while count:
            keys, values = self._next_to_delete(
                rest, end, single=not request.range_end, read=request.prev_kv and not data.exceeded
            )
            deleted = zip(keys, values, strict=True)
            for key, previous in deleted:
                self._stage(key, None, previous)
            if request.prev_kv and not data.exceeded:
                data.add(response, _PREV_KVS, values)
            count -= len(keys)
            rest = keys[-1] + b"\0"
            self.charge(2 * len(keys), sum(map(len, keys)))
            if self.slice_exhausted:
                yield from self.pause()
        if response.deleted:
            self._index_changes.append((first, end, False))
        response.header.revision = self.revision

    def _next_to_delete(self, first: bytes, end: bytes | None, *, single: bool, read: bool) -> tuple[list[bytes], list[bytes]]:
        """The first keys of a range that has some, and their KeyValues."""
        if single:
            return [first], [self._previous(first, read=read)]
        size = max(1, SLICE_ROWS // 2)
        if read or self._reads_previous:
            return next(live_batches(self, first, end, wanted=size))
        keys = self.live_keys().take(first, end, size)
        return keys, [_UNREAD] * len(keys)

    def delete_keys(self, keys: Sequence[bytes]) -> SlicedWork[None]:
        """Stages the deletion of single keys, in this order."""
        for key in keys:
            assert self._exists(key), "a key that is attached to a lease does not exist"
            self._index_changes.append((key, key + b"\0", False))
            self._stage(key, None, self._previous(key, read=False))
            self.charge(1, len(key))
            if self.slice_exhausted:
                yield from self.pause()

    def _exists(self, key: bytes) -> bool:
        return self._live[key] is not None if key in self._live else key in self.index

    @property
    def _reads_previous(self) -> bool:
        return (self.keeps_previous and self.previous_bytes < MAX_PREVIOUS_BYTES) or self.txn_usage is not None

    def _previous(self, key: bytes, *, read: bool) -> bytes:
        """The KeyValue of a live key that is about to be deleted."""
        if not read and not self._reads_previous:
            return _UNREAD
        previous = self.get(key)
        assert previous is not None, f"key {key!r} is in the index, but not in the table"
        self.charge(0, len(previous))
        return previous

    def _stage(self, key: bytes, encoded: bytes | None, previous: bytes | None) -> None:
        if encoded is None and (key in self._attachments or key in self.leases):
            self.leases[key] = 0
        if self.txn_usage is not None:
            self.txn_usage.record(key, encoded, previous)
        main = self.base_revision + 1
        kind = DELETE if encoded is None else UPDATE if previous is not None else CREATE
        # A creation has no previous KeyValue, even if this request deleted the key. Events that are read from HISTORY agree.
        before = None if kind == CREATE else self._reader.get(_LIVE, key) if key in self._live else previous
        self._live[key] = encoded
        self._changes.append(kind + key)
        self.size += len(key) + len(encoded or b"") + VERSION_OVERHEAD
        self.events.append(Event(key, main, encoded, self._kept(before)))

    def _kept(self, previous: bytes | None) -> bytes | None:
        """Returns the previous KeyValue as an event keeps it."""
        if previous is None or not self.keeps_previous:
            return None
        if self.previous_bytes >= MAX_PREVIOUS_BYTES:
            return _UNREAD
        self.previous_bytes += len(previous)
        return previous
