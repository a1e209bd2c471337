"""Writes the changes of an entry to jobs twice: as rows, from which replicas restore jobs, and as keys, which clients can read and watch.

All keys of an entry change in one revision. Clients may overwrite or delete the keys as any others; the jobs depend on the rows only.
"""

from collections.abc import Iterator, Sequence

from raftkv.pb.rpc import DeleteRangeRequest, TxnRequest
from raftkv.recipes.requests import prefix_end
from raftkv.server.state.jobs.keys import PREFIX, job_prefix
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, finish
from raftkv.server.state.mvcc.store import WriteResult
from raftkv.server.storage.engine import Rows, Table
from raftkv.server.storage.overlay import Overlay

_ROW = b"rendezvous:"
RULES = "rules"
"""The row of the cluster's JobRules, outside the prefix of any job."""


class JobWriter:
    """Collects the writes of an entry until `flush`."""

    def __init__(self, state: Overlay, store: MvccStore) -> None:
        self._state = state
        self._store = store
        self._puts: dict[str, tuple[str, int]] = {}
        self._deletes: dict[str, None] = {}
        self._removed: list[str] = []
        self._emptied = ""
        """The job whose rows and keys this entry has deleted already."""

    @property
    def revision(self) -> int:
        """The revision that the collected writes will have."""
        return self._store.revision + 1

    @property
    def settled(self) -> int:
        """The current revision of the store."""
        return self._store.revision

    def put(self, key: str, value: str, lease: int = 0) -> None:
        self._deletes.pop(key, None)
        self._puts[key] = (value, lease)

    def put_row(self, key: str, value: str) -> None:
        """Writes only the row, at once; the key keeps its value."""
        self._state.put(Table.STATE, _ROW + key.encode(), value.encode())

    def delete_row(self, key: str) -> None:
        """Deletes a row that has no key, at once."""
        self._state.delete(Table.STATE, _ROW + key.encode())

    def delete(self, key: str) -> None:
        self._puts.pop(key, None)
        self._deletes[key] = None

    def remove_job(self, job: str) -> None:
        """Deletes all keys under a job's prefix, including those that clients have put there."""
        self._removed.append(job)

    def empty_job(self, job: str) -> SlicedWork[Sequence[Event]]:
        """Does the work of `remove_job` in slices, and changes nothing before the last one. `remove_job` and `flush` must follow at once."""
        prefix = job_prefix(job).encode()
        rows: Rows = {}
        size = 0
        for row, _ in self._state.scan(Table.STATE, _ROW + prefix, prefix_end(_ROW + prefix)):
            rows[row] = None
            size += len(row)
            if len(rows) % SLICE_ROWS == 0:
                yield
        deleted = self._store.delete_range(DeleteRangeRequest(key=prefix, range_end=prefix_end(prefix)))
        if not isinstance(deleted, WriteResult):
            deleted = yield from deleted
        self._state.adopt({Table.STATE: rows}, size)
        self._emptied = job
        return deleted.events

    def replace(self, prefix: str, source: str, *, postponed: str) -> SlicedWork[Sequence[Event]]:
        """Replaces the keys under a prefix with those under `source` (empty: with none), in a revision of their own. It changes nothing
        before its last slice. The deletions under the prefix `postponed` wait for `flush`, so a put can still take their place.
        """
        rows: Rows = {}
        request, puts, size, later = TxnRequest(), TxnRequest(), 0, []
        for number, (key, value) in enumerate(self.rows(source) if source else (), start=1):
            put = puts.success.add().request_put
            put.key, put.value = (prefix + key[len(source) :]).encode(), value.encode()
            rows[_ROW + key.encode()], rows[_ROW + put.key] = None, put.value
            size += 2 * len(key) + len(value)
            if number % SLICE_ROWS == 0:
                yield
        if source:
            request.success.add(request_delete_range={"key": source.encode(), "range_end": prefix_end(source.encode())})
        run: DeleteRangeRequest | None = None  # neighbours share a range, because a transaction checks its operations at once
        for number, (key, _) in enumerate(self.rows(prefix), start=1):
            if _ROW + (old := key.encode()) in rows:
                run = None
            elif key.startswith(postponed):
                run = None
                later.append(key)
            else:
                if run is None:
                    run = request.success.add(request_delete_range={"key": old}).request_delete_range
                run.range_end, rows[_ROW + old] = old + b"\0", None
                size += len(old)
            if number % SLICE_ROWS == 0:
                yield
        request.MergeFrom(puts)
        written = self._store.txn(request)
        if not isinstance(written, WriteResult):
            written = yield from written
        self._state.adopt({Table.STATE: rows}, size)
        self._deletes.update(dict.fromkeys(later))
        return written.events

    def flush(self) -> Sequence[Event]:
        """Applies the collected writes; returns their events."""
        if not (self._puts or self._deletes or self._removed):
            return ()
        if len(self._puts) == 1 and not self._deletes and not self._removed:
            return self._put_one(*self._puts.popitem())
        request = TxnRequest()
        for job in self._removed:
            self._remove(job, request)
        for key in self._deletes:
            self._state.delete(Table.STATE, _ROW + key.encode())
            request.success.add().request_delete_range.key = key.encode()
        for key, (value, lease) in self._puts.items():
            data = value.encode()
            self._state.put(Table.STATE, _ROW + key.encode(), data)
            put = request.success.add().request_put
            put.key, put.value, put.lease = key.encode(), data, lease
        self._puts, self._deletes, self._removed, self._emptied = {}, {}, [], ""
        return finish(self._store.txn(request)).events

    def _put_one(self, key: str, written: tuple[str, int]) -> Sequence[Event]:
        """Writes a single key without a transaction, which takes half the time. Most entries write one key, such as joins."""
        name, (value, lease) = key.encode(), written
        data = value.encode()
        self._state.put(Table.STATE, _ROW + name, data)
        return (self._store.put_plain(name, data, lease),)

    def _remove(self, job: str, request: TxnRequest) -> None:
        prefix = job_prefix(job).encode()
        first = _ROW + prefix
        if job != self._emptied:
            for row, _ in list(self._state.scan(Table.STATE, first, prefix_end(first))):
                self._state.delete(Table.STATE, row)
            whole = request.success.add().request_delete_range
            whole.key, whole.range_end = prefix, prefix_end(prefix)
        for kept in (self._puts, self._deletes):
            for key in [key for key in kept if key.startswith(job_prefix(job))]:
                del kept[key]

    def read(self, key: str) -> str | None:
        """Returns the row of a key, or None. Sees the puts of this entry."""
        if key in self._puts:
            return self._puts[key][0]
        row = self._state.get(Table.STATE, _ROW + key.encode())
        return None if row is None else row.decode()

    def exists(self, key: str) -> bool:
        """Whether a key has a row. Sees the puts and deletes of this entry."""
        return key not in self._deletes and self.read(key) is not None

    def take(self, prefix: str) -> list[tuple[str, str]]:
        """Deletes the keys under a prefix, including those of this entry. Returns the rest of their names and their rows, in order."""
        found = {key: value for key, value in self.rows(prefix) if key not in self._deletes}
        found.update({key: value for key, (value, _) in self._puts.items() if key.startswith(prefix)})
        keys = sorted(found)
        for key in keys:
            self.delete(key)
        return [(key[len(prefix) :], found[key]) for key in keys]

    def rows(self, prefix: str = PREFIX, *, after: str = "") -> Iterator[tuple[str, str]]:
        """Yields keys and rows under a prefix, in key order. `after`: only those behind all keys with this prefix."""
        first = _ROW + prefix.encode()
        start = prefix_end(_ROW + after.encode()) if after else first
        for row, value in self._state.scan(Table.STATE, start, prefix_end(first)):
            yield row[len(_ROW) :].decode(), value.decode()
