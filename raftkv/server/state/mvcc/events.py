"""Reads changes in the order of their revisions: for watches that start in the past or have fallen behind, and for backups.

REVISIONS has that order, but HISTORY has the values in the order of their keys. Looking one up costs about five times as much as
stepping to the next row. So small values are read ahead, for a window of changes, key by key:

    window       a@5 b@6 a@7 c@8 b@9 a@10 b@11     in the order of REVISIONS
    read ahead   a@5 a@7 a@10 b@6 b@9 b@11         a seek for each key, then steps; c@8 is looked up when it is due

The size of a value is unknown before it is read, so the length of a window follows from the sizes in the previous one. If that was
misleading, reading ahead stops at its limit in bytes, and the other values are looked up.
"""

from collections.abc import Callable, Iterator
from struct import Struct
from typing import Any, Final

from raftkv.errors import StorageError
from raftkv.server.state.mvcc.layout import CREATE, DELETE, Event, decode_revision, version_prefix
from raftkv.server.state.mvcc.read_view import ReadView, get_at_revision, read_batches
from raftkv.server.state.mvcc.sliced_work import SLICE_BYTES, SLICE_ROWS
from raftkv.server.storage.engine import Reader, Row, Table
from raftkv.server.threshold import Threshold

LOOKUPS: Threshold = 60
"""Previous versions that are looked up in one slice of work. At 25 us each, a slice takes 1.5 ms."""
SLICE_VERSIONS: Threshold = 250
"""Versions that one slice reads. With a lookup for each, it takes a millisecond. No window is shorter."""
SLICE_EVENT_BYTES: Threshold = 128 * 1024
"""KeyValues that one slice returns. Far less than a response, because a scan that ends early has read its last slice in vain."""
LARGE_VERSION_BYTES: Threshold = 4096
"""Versions of this average size are not read ahead: a block of RocksDB has so few of them that a step saves nothing."""
MIN_RUN: Threshold = 3
"""Versions of one key that are read ahead. For fewer, lookups cost less than a seek."""
REMEMBERED_BYTES: Threshold = 8 * 1024 * 1024
"""The last versions of keys that one scan keeps, because each is the previous version of its key's next event."""
MIN_VERSION_BYTES = 200
"""The least that a version counts in a window, because its objects need as much memory."""

EventSelector = Callable[[bytes, int], bool | None]
"""Whether the event of a key at a revision needs the previous KeyValue; None: the event is not needed at all."""

_unpack_main: Final = Struct(">Q").unpack_from
_new_tuple: Final[Any] = tuple.__new__
"""The constructor of a NamedTuple is interpreted code, also in the compiled build."""
_DELETE_KIND: Final = DELETE[0]

Version = tuple[bytes, bytes, bytes | None]
"""Key and value of a row of REVISIONS, and the KeyValue; None for a deletion."""


def read_events(
    read_view: ReadView, first: int, last: int, selector: EventSelector, wanted_bytes: Callable[[], int]
) -> Iterator[list[Event]]:
    """The events of revisions `first` to `last` in lists, each a slice of work. The caller pins the view, and releases it.
    `wanted_bytes`: as for `read_versions`.
    """
    with_previous: set[bytes] = set()
    remembered = _LastVersions()
    changes = read_batches(read_view, Table.REVISIONS, first.to_bytes(8, "big"), (last + 1).to_bytes(8, "big"))
    for versions in read_versions(read_view.reader(), _selected(changes, selector, with_previous, remembered), wanted_bytes):
        events: list[Event] = []
        lookups = size = 0
        for row, change, encoded in versions:
            key, main = change[1:], _unpack_main(row)[0]
            known = remembered.exchange(key, main, encoded) if remembered.size else None
            before = None
            if with_previous and row in with_previous:
                with_previous.remove(row)
                before = known
                if before is None:
                    before = _before(read_view, key, main)
                    lookups += 1
                size += len(before or b"")
            events.append(_new_tuple(Event, (key, main, encoded, before)))
            if (lookups or size) and (lookups == LOOKUPS or size >= SLICE_EVENT_BYTES):
                yield events
                events, lookups, size = [], 0, 0
        yield events


def read_versions(reader: Reader, changes: Iterator[list[Row]], wanted_bytes: Callable[[], int]) -> Iterator[list[Version]]:
    """Adds the KeyValues to rows of REVISIONS. Each list, given or returned, is a slice of work, and may be empty.

    `wanted_bytes` returns how much more the caller is sure to take. About as much is read ahead.
    """
    waiting: list[Row] = []
    length, limit = SLICE_VERSIONS, 0
    while True:
        window = _Window(reader)
        while len(window.changes) < length and window.key_bytes <= max(limit, SLICE_BYTES):
            if not waiting:
                batch = next(changes, None)
                if batch is None:
                    break
                waiting = batch
                yield []
            room = length - len(window.changes)
            window.extend(waiting[:room])
            waiting = waiting[room:]
        if not window.changes:
            return
        if length > SLICE_VERSIONS:
            yield from window.read_ahead(2 * limit)
        yield from window.versions()
        average = max(MIN_VERSION_BYTES, window.size // len(window.changes))
        limit = wanted_bytes() if average < LARGE_VERSION_BYTES else 0
        length = max(SLICE_VERSIONS, limit // average)


class _Window:
    """Consecutive changes whose values are read together."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self.changes: list[Row] = []
        self.key_bytes = 0
        self.size = 0
        """The size of the keys and KeyValues that were returned."""
        self._numbers_by_key: dict[bytes, list[int]] = {}
        """The positions of each key's puts in `changes`."""
        self._values: list[bytes | None] = []
        """The KeyValue of each change, if it was read ahead."""

    def extend(self, changes: list[Row]) -> None:
        number, numbers_by_key = len(self.changes), self._numbers_by_key
        self.changes += changes
        self._values += [None] * len(changes)
        for _, change in changes:
            self.key_bytes += len(change)
            if change[0] != _DELETE_KIND:
                numbers = numbers_by_key.get(change[1:])
                if numbers is None:
                    numbers_by_key[change[1:]] = [number]
                else:
                    numbers.append(number)
            number += 1

    def read_ahead(self, max_bytes: int) -> Iterator[list[Version]]:
        """Reads values in slices, and yields an empty list after each."""
        for runs in self._slices():
            max_size = min(max_bytes, SLICE_BYTES)
            size = self._read_runs(runs, max_size)
            yield []
            if size >= max_size:
                return
            max_bytes -= size

    def _slices(self) -> Iterator[dict[bytes, list[int]]]:
        runs: dict[bytes, list[int]] = {}
        room = SLICE_VERSIONS
        for key, numbers in self._numbers_by_key.items():
            at = 0
            while len(numbers) >= MIN_RUN and at < len(numbers):
                run = runs[key] = numbers[at : at + room]
                at += len(run)
                room -= len(run)
                if not room:
                    yield runs
                    runs, room = {}, SLICE_VERSIONS
        if runs:
            yield runs

    def _read_runs(self, runs: dict[bytes, list[int]], max_size: int) -> int:
        """Returns the size of the values. Only the keys of a slice are sorted, because those of a whole window would take too long."""
        changes, values, size = self.changes, self._values, 0
        rows: list[bytes] = []
        numbers: list[int] = []
        for key in sorted(runs):
            prefix = version_prefix(key)
            numbers += runs[key]
            rows += [prefix + changes[number][0] for number in runs[key]]
        for at, encoded in enumerate(self._reader.get_many(Table.HISTORY, rows)):
            values[numbers[at]] = encoded
            size += len(encoded)
            if size >= max_size:
                break
        return size

    def versions(self) -> Iterator[list[Version]]:
        first = 0
        while first < len(self.changes):
            versions = self._versions_from(first)
            first += len(versions)
            yield versions

    def _versions_from(self, first: int) -> list[Version]:
        versions: list[Version] = []
        changes, values, max_size, lookups_left = self.changes, self._values, SLICE_EVENT_BYTES, SLICE_VERSIONS
        size = 0
        for number in range(first, min(len(changes), first + SLICE_ROWS)):
            revision, change = changes[number]
            encoded = values[number]
            values[number] = None
            if encoded is None and change[0] != _DELETE_KIND:
                encoded = self._look_up(version_prefix(change[1:]) + revision)
                lookups_left -= 1
            versions.append((revision, change, encoded))
            size += len(change) if encoded is None else len(change) + len(encoded)
            if size >= max_size or not lookups_left:
                break
        self.size += size
        return versions

    def _look_up(self, row: bytes) -> bytes:
        encoded = self._reader.get(Table.HISTORY, row)
        if encoded is None:
            raise StorageError(f"revision {decode_revision(row)[0]} of a key is missing in the history")
        return encoded


class _LastVersion:
    __slots__ = ("encoded", "is_skipped", "revision")

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.encoded: bytes | None = None
        self.is_skipped = False


class _LastVersions:
    """The last event of the first keys that need previous versions. `track` and `skip` run a window ahead of `exchange`."""

    def __init__(self) -> None:
        self.size = 0
        self._by_key: dict[bytes, _LastVersion] = {}

    def track(self, key: bytes, revision: int) -> None:
        """Remembers the key's events from this revision on, if there is room."""
        if key not in self._by_key and self.size < REMEMBERED_BYTES:
            self._by_key[key] = _LastVersion(revision)
            self.size += len(key) + MIN_VERSION_BYTES

    def skip(self, key: bytes) -> None:
        """An event of the key is not read, so its last one here may not be the previous version."""
        if key in self._by_key:
            self._by_key[key].is_skipped = True

    def exchange(self, key: bytes, revision: int, encoded: bytes | None) -> bytes | None:
        """Takes the next event. Returns the KeyValue before its revision, if that is known."""
        last = self._by_key.get(key)
        if last is None or last.is_skipped or revision < last.revision:
            return None
        known = last.encoded if last.revision < revision else None
        self.size -= len(last.encoded or b"")
        last.revision = revision
        last.encoded = encoded if self.size < REMEMBERED_BYTES else None
        self.size += len(last.encoded or b"")
        return known


def _selected(
    changes: Iterator[list[Row]], selector: EventSelector, with_previous: set[bytes], remembered: _LastVersions
) -> Iterator[list[Row]]:
    """The changes that are needed. Adds the revisions of those that need a previous KeyValue to `with_previous`."""
    for batch in changes:
        selected: list[Row] = []
        for row in batch:
            revision, change = row
            previous = selector(change[1:], _unpack_main(revision)[0])
            if previous is None:
                if remembered.size:
                    remembered.skip(change[1:])
                continue
            selected.append(row)
            if previous:
                remembered.track(change[1:], _unpack_main(revision)[0])
                if change[:1] != CREATE:
                    with_previous.add(revision)
        yield selected


def _before(read_view: ReadView, key: bytes, revision: int) -> bytes | None:
    """The KeyValue one revision earlier; None if that revision is compacted, even if its row is not deleted yet."""
    if revision - 1 < read_view.compact_revision:
        return None
    return get_at_revision(read_view.reader(), version_prefix(key), revision - 1)
