"""Checksums for comparing replicas: equal state has an equal checksum, however much of the compacted history each replica has
deleted.

    compact(R)           every replica rejects reads below R from the same log entry on
    garbage collection   each replica deletes the versions that are no longer readable, at its own pace

So a checksum covers only the versions that garbage collection keeps (raftkv.server.state.mvcc.compaction has the rule): of the
versions of a key below R only the newest, unless it is a tombstone or there is a change at R.

Ranges read LIVE, and watches REVISIONS. Both follow from HISTORY, so each replica compares them with its own. Only a difference
changes the checksum, so sound replicas agree with those of earlier versions.
"""

from collections.abc import Iterable
from typing import NamedTuple

from zlib_ng.zlib_ng import crc32

from raftkv.server.state.mvcc.layout import REVISION_BYTES, version_prefix
from raftkv.server.state.mvcc.read_view import ReadView, read_batches
from raftkv.server.state.mvcc.sliced_work import SlicedWork
from raftkv.server.storage.engine import Row, Table

_LENGTH_BYTES = 4
_MAIN_BYTES = 8


class KeyValueHash(NamedTuple):
    """A checksum of the retained versions up to `revision`."""

    checksum: int
    revision: int
    compact_revision: int
    is_consistent: bool = True
    """Whether the other tables of this replica agree with its history."""


def hash_history(read_view: ReadView, revision: int) -> SlicedWork[KeyValueHash]:
    """The checksum of the versions up to `revision` that every replica has."""
    kept = _RetainedVersions(max(read_view.compact_revision, 0), revision)
    derived = _DerivedTables(max(read_view.compact_revision, 0))
    checksum = 0
    for rows in read_batches(read_view, Table.HISTORY, b"", None):
        checksum = _add(checksum, kept.filter(rows))
        derived.add_history(rows)
        if read_view.slice_exhausted:
            yield from read_view.pause()
    checksum = _add(checksum, kept.rest())
    for table in (Table.LIVE, Table.REVISIONS):
        for rows in read_batches(read_view, table, b"", None):
            derived.subtract(table, rows)
            if read_view.slice_exhausted:
                yield from read_view.pause()
    difference = derived.difference()
    return KeyValueHash(checksum ^ difference, revision, read_view.compact_revision, not difference)


def hash_tables(read_view: ReadView) -> SlicedWork[int]:
    """The checksum of all replicated rows as this node has them now."""
    checksum = 0
    for table in Table:
        if not table.replicated:
            continue
        for rows in read_batches(read_view, table, b"", None):
            checksum = _add(checksum, rows)
            if read_view.slice_exhausted:
                yield from read_view.pause()
    return checksum


class _DerivedTables:
    """Adds the checksums of the rows that HISTORY implies, and subtracts those of the rows that exist. A sum needs no order."""

    def __init__(self, compacted: int) -> None:
        self._first_kept = (compacted + 1).to_bytes(_MAIN_BYTES, "big")
        self._sum = 0
        self._prefix = b""
        self._newest = b""
        """The last version with that prefix so far; empty for a tombstone."""

    def add_history(self, rows: list[Row]) -> None:
        for name, value in rows:
            prefix = name[:-REVISION_BYTES]
            if prefix != self._prefix:
                self._sum += self._live_checksum()
                self._prefix = prefix
            self._newest = value
            if name[-REVISION_BYTES:] >= self._first_kept:
                self._sum += crc32(name)

    def subtract(self, table: Table, rows: list[Row]) -> None:
        for name, value in rows:
            if table == Table.LIVE:
                self._sum -= crc32(value, crc32(version_prefix(name)))
            elif name >= self._first_kept:
                self._sum -= crc32(version_prefix(value[1:]) + name)

    def difference(self) -> int:
        return (self._sum + self._live_checksum()) & 0xFFFFFFFF

    def _live_checksum(self) -> int:
        return crc32(self._newest, crc32(self._prefix)) if self._newest else 0


class _RetainedVersions:
    """Selects the versions that garbage collection keeps, in order."""

    def __init__(self, compacted: int, revision: int) -> None:
        self._low = compacted.to_bytes(_MAIN_BYTES, "big")
        self._end = (revision + 1).to_bytes(_MAIN_BYTES, "big")
        self._key = b""
        self._older: Row | None = None
        """The newest version of the current key below the compacted revision. It counts unless there is a change at that
        revision.
        """

    def filter(self, rows: Iterable[Row]) -> list[Row]:
        """The rows to include. `rows` continues where the previous call ended."""
        passed: list[Row] = []
        for row in rows:
            name = row[0]
            key, main = name[:-REVISION_BYTES], name[-REVISION_BYTES : -REVISION_BYTES + _MAIN_BYTES]
            if key != self._key:
                passed += self.rest()
                self._key = key
            if main >= self._end:
                continue
            if main < self._low:
                self._older = row if row[1] else None  # garbage collection deletes a tombstone and everything before it
            else:
                if main > self._low:
                    passed += self.rest()
                self._older = None
                passed.append(row)
        return passed

    def rest(self) -> list[Row]:
        """The pending version of the current key, after its last row."""
        older, self._older = self._older, None
        return [] if older is None else [older]


def _add(checksum: int, rows: Iterable[Row]) -> int:
    pieces: list[bytes] = []
    for name, value in rows:
        pieces += (name, len(value).to_bytes(_LENGTH_BYTES, "big"), value)
    return crc32(b"".join(pieces), checksum)
