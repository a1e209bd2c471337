"""Reads a range at an old revision, at a cost that does not grow with the number of versions.

    few changes since the revision    the live rows, and a lookup in HISTORY for each key that has changed
    many                              the range in HISTORY; where keys have many versions, two lookups for each key replace the scan

The pages of a list are of the first kind: their revision is that of the first page.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import NamedTuple

from raftkv.server.state.mvcc.layout import CREATE, DELETE, REVISION_BYTES, escape, version_prefix
from raftkv.server.state.mvcc.read_view import ReadView, after, get_at_revision, read_batches, take_rows
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SLICE_ROWS, SlicedWork
from raftkv.server.storage.engine import Table
from raftkv.server.threshold import Threshold

CHANGES_PER_KEY: Threshold = 4
"""Changes that are read for each key of the range, before HISTORY is the cheaper way."""
LOOKUP_ROWS = 8
"""The work of a lookup in HISTORY, in rows of a scan."""
MANY_LOOKUPS: Threshold = 32
"""From so many lookups on, a frozen view pays: its lookups share one iterator."""
MANY_VERSIONS: Threshold = 16
"""From so many versions of a key on, a lookup and a new scan cost less than reading them."""
PROBE_ROWS: Threshold = 4
"""Rows of HISTORY that show whether the next keys have many versions."""

_LAST_REVISION = b"\xff" * REVISION_BYTES


class Changes(NamedTuple):
    """The changes of a range since a revision."""

    existed: dict[bytes, bool]
    """For each changed key, whether it existed at the revision."""
    deleted: list[bytes]
    """The keys that existed then and do not now, in order."""
    keys: int
    """The number of keys at the revision."""


def read_changes(read_view: ReadView, first: bytes, end: bytes | None, revision: int) -> SlicedWork[Changes | None]:
    """The changes of [first, end) after a revision. None: the store has had too many."""
    count = read_view.index.count(first, end)
    left = CHANGES_PER_KEY * count + SLICE_ROWS
    if read_view.base_revision - revision > left:
        return None
    existed: dict[bytes, bool] = {}
    deleted: dict[bytes, None] = {}
    oldest, newest = [(number + 1).to_bytes(8, "big") for number in (revision, read_view.base_revision)]
    for batch in read_batches(read_view, Table.REVISIONS, oldest, newest):
        left -= len(batch)
        if left < 0:  # a revision may have any number of changes
            return None
        for _, change in batch:
            kind, key = change[:1], change[1:]
            if key >= first and (end is None or key < end):
                count += (kind == DELETE) - (kind == CREATE)
                if existed.setdefault(key, kind != CREATE) and kind == DELETE:
                    deleted[key] = None
                else:
                    deleted.pop(key, None)
        if read_view.slice_exhausted:
            yield from read_view.pause()
    return Changes(existed, sorted(deleted), count)


def rows_before_changes(
    read_view: ReadView, first: bytes, end: bytes | None, revision: int, changes: Changes, *, reverse: bool, wanted: int
) -> Iterator[list[bytes]]:
    """The KeyValues of a range at a revision, in key order, in lists that may be empty. `wanted`: as for `live_batches`."""
    existed = changes.existed
    if min(len(existed), wanted or len(existed)) >= MANY_LOOKUPS:
        read_view.pin()
    size = min(wanted or SLICE_ROWS, SLICE_ROWS)
    while keys := _next_keys(read_view, changes.deleted, first, end, size, reverse=reverse):
        reader = read_view.reader()
        unchanged = reader.get_many(Table.LIVE, [key for key in keys if key not in existed], reverse=reverse)
        found: list[bytes] = []
        work = length = 0
        for key in keys:
            work += 1
            if key not in existed:
                encoded: bytes | None = next(unchanged)
            else:
                encoded = get_at_revision(reader, version_prefix(key), revision) if existed[key] else None
                work += LOOKUP_ROWS * existed[key]
            if encoded is not None:
                found.append(encoded)
                length += len(encoded)
            if work >= SLICE_ROWS or length >= SLICE_BYTES:
                break
        first, end = after(key, first, end, reverse=reverse)
        read_view.charge(work, length)
        yield found
        wanted = max(0, wanted - len(found))
        size = min(max(wanted, 2 * size - 2 * len(found)) if wanted else SLICE_ROWS, SLICE_ROWS)


def _next_keys(
    read_view: ReadView, deleted: list[bytes], first: bytes, end: bytes | None, count: int, *, reverse: bool
) -> list[bytes]:
    """The first `count` keys of [first, end) that are live or among `deleted`."""
    keys = read_view.index.take(first, end, count, reverse=reverse)
    low, high = bisect_left(deleted, first), len(deleted) if end is None else bisect_left(deleted, end)
    if low >= high:
        return keys
    keys += deleted[max(low, high - count) : high] if reverse else deleted[low : min(high, low + count)]
    return sorted(keys, reverse=reverse)[:count]


def rows_from_history(
    read_view: ReadView, first: bytes, end: bytes | None, revision: int, *, reverse: bool
) -> Iterator[list[bytes]]:
    """As `rows_before_changes`, from the versions of the range."""
    low, high = escape(first), None if end is None else escape(end)
    bound = (revision + 1).to_bytes(8, "big")
    size = PROBE_ROWS
    while True:
        reader = read_view.reader()
        batch, length = take_rows(reader.scan(Table.HISTORY, low, high, reverse=reverse), size)
        read_view.charge(len(batch) + LOOKUP_ROWS, length)
        chosen: dict[bytes, bytes] = {}
        for row, value in batch:
            versions = row[:-REVISION_BYTES]
            if row[-REVISION_BYTES:] < bound and not (reverse and versions in chosen):
                chosen[versions] = value
        if len(batch) < size and length < SLICE_BYTES:
            yield [value for value in chosen.values() if value]
            return
        # The last key may have further versions. They matter unless the batch has passed the revision.
        last = batch[-1][0]
        versions = last[:-REVISION_BYTES]
        if (last[-REVISION_BYTES:] < bound) != reverse:
            chosen[versions] = get_at_revision(reader, versions, revision) or b""
            read_view.charge(LOOKUP_ROWS, len(chosen[versions]))
        yield [value for value in chosen.values() if value]
        low, high = _after_versions(versions, low, high, reverse=reverse)
        keys = len({row[:-REVISION_BYTES] for row, _ in batch})
        if keys == 1 or len(batch) >= keys * MANY_VERSIONS:
            found, low, high = _look_up_keys(read_view, low, high, revision, reverse=reverse)
            yield found
            size = PROBE_ROWS
        else:
            size = min(SLICE_ROWS, size * 4)


def _look_up_keys(
    read_view: ReadView, low: bytes, high: bytes | None, revision: int, *, reverse: bool
) -> tuple[list[bytes], bytes, bytes | None]:
    """Reads the keys of [low, high) in HISTORY until the slice ends. Returns their KeyValues and the rest of the range.

    One lookup finds the next key, which the index lacks if it was deleted since. A second one finds its version.
    """
    reader, bound = read_view.reader(), (revision + 1).to_bytes(8, "big")
    found: list[bytes] = []
    while not read_view.slice_exhausted:
        edge = reader.first_row(Table.HISTORY, low, high, reverse=reverse)
        if edge is None:
            break
        row, value = edge
        versions, is_old_enough = row[:-REVISION_BYTES], row[-REVISION_BYTES:] < bound
        encoded = value if is_old_enough else None
        if is_old_enough != reverse:
            encoded = get_at_revision(reader, versions, revision)
        if encoded:
            found.append(encoded)
        read_view.charge(2 * LOOKUP_ROWS, len(value) + len(encoded or b""))
        low, high = _after_versions(versions, low, high, reverse=reverse)
    return found, low, high


def _after_versions(versions: bytes, low: bytes, high: bytes | None, *, reverse: bool) -> tuple[bytes, bytes | None]:
    """The part of [low, high) that remains after the rows with this prefix."""
    return (low, versions) if reverse else (versions + _LAST_REVISION, high)
