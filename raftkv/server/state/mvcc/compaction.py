"""Deletes compacted versions in small steps.

    compact(R)           reads below R fail from then on              at once, in log order
    garbage collection   deletes versions that are unreadable         in the background, each replica at its own pace

What remains: the newest version at or below R of every live key, every change at R (a watch may start there; etcd once lost tombstones
at R: etcd#19179), and everything above R. There are two ways to find the other versions:

    walk     visits the changes in REVISIONS from the cursor up to R, and looks up the previous version of each changed key. The
             cost depends on the changes since the last compaction, not on the size of the store.
    sweep    reads the whole HISTORY in key order. Reading a row costs a small part of a lookup, so this is cheaper if there were many
             changes.

The walk needs no memory: when it reaches a change, at most one earlier version of the key is left. It deletes that version, unless it is at
R itself, and the change if it is a tombstone below R. The cursor is stored with the deletions of each step. After a crash the walk
continues there, and a sweep starts again; visiting a version twice is harmless. The next walk starts with the changes at R, because this one
had to keep them, so the stored cursor never passes the first of them.
"""

from collections.abc import Iterator

from raftkv.server.state.mvcc.layout import (
    CREATE,
    DELETE,
    REVISION_BYTES,
    VERSION_OVERHEAD,
    decode_key,
    decode_revision,
    encode_revision,
    version_prefix,
)
from raftkv.server.state.mvcc.read_view import ReadView, read_batches, take_rows
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SlicedWork
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import Overlay
from raftkv.server.threshold import Threshold

STEP_CHANGES: Threshold = 1000
"""Changes visited in one step."""

STEP_LOOKUPS: Threshold = 60
"""Changes of one step whose previous version must be looked up. At 25 us each, a step takes 1.5 ms."""

MIN_SWEEP_LOOKUPS: Threshold = 1000
"""With fewer lookups a sweep is never considered."""

LOOKUP_COST = 15
"""Cost of a lookup, in rows of a scan. It is the cost in memory: a lookup that reads the disk takes far longer."""

_HISTORY, _REVISIONS = Table.HISTORY, Table.REVISIONS


def gc_step(state: Overlay, cursor: tuple[int, int], target: int) -> tuple[tuple[int, int] | None, int]:
    """One step of the walk up to revision `target`. Returns the new cursor (None: the walk is complete) and the number of bytes
    freed.
    """
    visited = _next_changes(state, encode_revision(*cursor), encode_revision(target + 1, 0))
    # All lookups come before the first deletion, which would make the overlay sort its pending rows again for each lookup. The lookups
    # are independent, because no two changes of a key have the same previous version.
    versions: list[tuple[bytes, int]] = []
    last, length = b"", 0
    for last, change in visited:
        for version in _deletable_versions(state, last, change, target):
            versions.append(version)
            length += version[1]
        if length >= SLICE_BYTES:  # a lookup reads the value
            break
    freed = sum([_delete_version(state, row, size) for row, size in versions])
    if not visited:
        return None, 0
    main, sub = decode_revision(last)
    return (main, sub + 1), freed


def _next_changes(state: Overlay, first: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    visited = []
    lookups = length = 0
    for row, change in state.scan(_REVISIONS, first, end):
        visited.append((row, change))
        lookups += change[:1] != CREATE
        length += len(change)
        if lookups == STEP_LOOKUPS or len(visited) == STEP_CHANGES or length >= SLICE_BYTES:
            break
    return visited


def _deletable_versions(state: Overlay, row: bytes, change: bytes, target: int) -> Iterator[tuple[bytes, int]]:
    """The versions that can be deleted because of a change: HISTORY row, and the length of the value."""
    kind, key = change[:1], change[1:]
    versions = version_prefix(key)
    # A creation has no previous version, or a tombstone, which is deleted when the walk visits it.
    if kind != CREATE:
        before = state.first_row(_HISTORY, versions, versions + row, reverse=True)
        if before is not None and decode_revision(before[0])[0] < target:
            yield before[0], len(before[1])
    if kind == DELETE and decode_revision(row)[0] < target:
        yield versions + row, 0


def is_sweep_cheaper(state: Overlay, cursor: tuple[int, int], target: int, sweep_cost: int) -> SlicedWork[bool]:
    """Whether reading the whole history, `sweep_cost` rows, costs less than the lookups of a walk up to `target`."""
    lookups, limit = 0, max(MIN_SWEEP_LOOKUPS, sweep_cost // LOOKUP_COST)
    first, end = encode_revision(*cursor), encode_revision(target + 1, 0)
    while True:
        changes, length = take_rows(state.scan(_REVISIONS, first, end), STEP_CHANGES)
        lookups += sum([change[:1] != CREATE for _, change in changes])
        if lookups > limit:
            return True
        if len(changes) < STEP_CHANGES and length < SLICE_BYTES:
            return False
        first = changes[-1][0] + b"\0"
        yield


def sweep(state: Overlay, read_view: ReadView, target: int) -> Iterator[int]:
    """Deletes the compacted versions of all keys. Yields the number of bytes freed after each slice of work."""
    compacted = encode_revision(target, 0)
    after = encode_revision(target + 1, 0)
    older, older_size = b"", 0  # the newest version below `target` of the current key so far
    for batch in read_batches(read_view, _HISTORY, b"", None):
        freed = 0
        for row, value in batch:
            revision = row[-REVISION_BYTES:]
            if revision >= after:
                continue
            if older and older[:-REVISION_BYTES] == row[:-REVISION_BYTES]:
                freed += _delete_version(state, older, older_size)
            older, older_size = (row, len(value)) if revision < compacted else (b"", 0)
            if older and not value:
                freed += _delete_version(state, row, 0)
                older = b""
        yield freed


def _delete_version(state: Overlay, row: bytes, size: int) -> int:
    state.delete(_HISTORY, row)
    state.delete(_REVISIONS, row[-REVISION_BYTES:])
    return len(decode_key(row)) + size + VERSION_OVERHEAD
