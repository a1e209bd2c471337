"""A sorted index of the live keys in memory. It counts the keys of a range without reading them.

The keys are in sorted chunks of at most 2,000, beside a list of each chunk's last key. A count adds the lengths of the chunks
between two positions: 20 us for a million keys. Clearing a range drops whole chunks. `copy` shares the chunks; either index
copies a shared chunk before it changes it.

Each key has a stamp of 8 bytes with its create revision and its version, so that a put need not read the previous KeyValue.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterator

from raftkv.server.state.mvcc.create_revision_index import CreateRevisionIndexes
from raftkv.server.threshold import Threshold

CHUNK: Threshold = 1000
"""Keys of a chunk after a load or a split. A chunk is split at twice this size."""

VERSION_BITS = 24
MAX_VERSION = (1 << 24) - 1
MAX_CREATE_REVISION: Threshold = (1 << 38) - 1
NO_STAMP = 0
"""The numbers are too large for a stamp."""


def stamp_of(create_revision: int, version: int) -> int:
    """Packs the two numbers, or returns NO_STAMP."""
    fits = version <= MAX_VERSION and create_revision <= MAX_CREATE_REVISION
    return create_revision << VERSION_BITS | version if fits else NO_STAMP


class LiveKeyIndex:
    """A sorted set of keys.

    Invariants: no chunk is empty; `_lasts[i] == _chunks[i][-1]`; chunks ascend; `_own[i]` is True only if no other index shares
    chunk i.
    """

    __slots__ = ("_chunks", "_lasts", "_own", "_stamps", "by_create_revision")

    def __init__(self) -> None:
        self._chunks: list[list[bytes]] = []
        self._lasts: list[bytes] = []
        self._own: list[bool] = []
        self._stamps: list[array[int]] | None = []
        """For each chunk. A copy has none."""
        self.by_create_revision: CreateRevisionIndexes | None = CreateRevisionIndexes()
        """Indexes of some ranges by create revision. Code that changes this index updates them too. A copy has none."""

    def __len__(self) -> int:
        return sum(map(len, self._chunks))

    def __bool__(self) -> bool:
        return bool(self._chunks)

    def __contains__(self, key: bytes) -> bool:
        at = bisect_left(self._lasts, key)
        if at == len(self._lasts):
            return False
        chunk = self._chunks[at]
        return chunk[bisect_left(chunk, key)] == key

    def extend(self, keys: list[bytes], stamps: list[int]) -> None:
        """Appends sorted keys that are greater than all present ones. Used for loading."""
        if self._chunks and len(self._chunks[-1]) + len(keys) <= CHUNK:  # large rows are loaded a few at a time
            for key, stamp in zip(keys, stamps, strict=True):
                self.add(key, stamp)
            return
        for start in range(0, len(keys), CHUNK):
            chunk = keys[start : start + CHUNK]
            self._chunks.append(chunk)
            self._lasts.append(chunk[-1])
            self._own.append(True)
            if self._stamps is not None:
                self._stamps.append(array("q", stamps[start : start + CHUNK]))

    def add(self, key: bytes, stamp: int = NO_STAMP) -> None:
        """Adds a key, or replaces its stamp."""
        at, place = self._position(key)
        if at == len(self._chunks) or self._chunks[at][place] != key:
            self._insert(key, stamp, at, place)
        elif self._stamps is not None:
            self._stamps[at][place] = stamp

    def count_put(self, key: bytes, revision: int) -> int:
        """Adds a key that is created at `revision`, or increases its version. Returns the new stamp, which a new key always has."""
        assert self._stamps is not None, "a copy is only read"
        at, place = self._position(key)
        if at == len(self._chunks) or self._chunks[at][place] != key:
            self._insert(key, stamp_of(revision, 1), at, place)
            return revision << VERSION_BITS | 1
        stamps = self._stamps[at]
        stamp: int = stamps[place]
        if stamp == NO_STAMP or stamp & MAX_VERSION == MAX_VERSION:
            stamps[place] = NO_STAMP
            return NO_STAMP
        stamps[place] = stamp + 1
        return stamp + 1

    def stamps(self) -> list[int]:
        """Those of all keys, in order."""
        return [stamp for stamps in self._stamps or [] for stamp in stamps]

    def _insert(self, key: bytes, stamp: int, at: int, place: int) -> None:
        if not self._chunks:
            self.extend([key], [stamp])
            return
        if at == len(self._chunks):
            at -= 1
            self._lasts[at] = key
            place = len(self._chunks[at])
        chunk = self._writable(at)
        chunk.insert(place, key)
        if self._stamps is not None:
            self._stamps[at].insert(place, stamp)
        if len(chunk) >= 2 * CHUNK:
            self._split(at)

    def clear(self, first: bytes, end: bytes | None) -> None:
        """Removes the keys of [first, end). `end` None: no end."""
        low, low_at = self._position(first)
        high, high_at = self._position(end)
        if (low, low_at) >= (high, high_at):
            return
        if low == high:
            self._remove(low, low_at, high_at)
            return
        if high_at:
            self._remove(high, 0, high_at)
        if low_at:
            self._remove(low, low_at, len(self._chunks[low]))
            low += 1
        self._drop_chunks(low, high)

    def count(self, first: bytes, end: bytes | None) -> int:
        """The number of keys in [first, end)."""
        if end is not None and end <= first:
            return 0
        low, low_at = self._position(first)
        high, high_at = self._position(end)
        if low == high:
            return high_at - low_at
        return sum(map(len, self._chunks[low:high])) - low_at + high_at

    def keys(self, first: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[bytes]:
        """The keys of [first, end) in order, lazily. The index must not change meanwhile."""
        low, low_at = self._position(first)
        high, high_at = self._position(end)
        numbers = range(low, min(high + 1, len(self._chunks)))
        for number in reversed(numbers) if reverse else numbers:
            chunk = self._chunks[number]
            part = chunk[low_at if number == low else 0 : high_at if number == high else len(chunk)]
            yield from reversed(part) if reverse else part

    def take(self, first: bytes, end: bytes | None, count: int, *, reverse: bool = False) -> list[bytes]:
        """The first `count` of `keys`."""
        low, low_at = self._position(first)
        high, high_at = self._position(end)
        last = min(high, len(self._chunks) - 1)
        number = last if reverse else low
        taken: list[bytes] = []
        while low <= number <= last and len(taken) < count:
            chunk, left = self._chunks[number], count - len(taken)
            start, stop = low_at if number == low else 0, high_at if number == high else len(chunk)
            taken += chunk[max(start, stop - left) : stop][::-1] if reverse else chunk[start : min(stop, start + left)]
            number += -1 if reverse else 1
        return taken

    def create_revision(self, key: bytes) -> int:
        """The create revision of a key of the index; 0 if its stamp lacks it."""
        assert self._stamps is not None, "a copy has no stamps"
        at, place = self._position(key)
        stamp: int = self._stamps[at][place]
        return stamp >> VERSION_BITS

    def copy(self) -> LiveKeyIndex:
        """A copy-on-write copy."""
        copied = LiveKeyIndex()
        copied.by_create_revision = copied._stamps = None
        copied._chunks, copied._lasts = self._chunks.copy(), self._lasts.copy()
        copied._own = [False] * len(self._chunks)
        self._own = copied._own.copy()
        return copied

    def fork(self) -> LiveKeyIndex:
        """As `copy`, with stamps of its own, so that it can replace this index. Both have the same `by_create_revision`."""
        forked = self.copy()
        forked._stamps = [stamps[:] for stamps in self._stamps or []]  # noqa: SLF001 (its own class)
        forked.by_create_revision = self.by_create_revision
        return forked

    def _position(self, key: bytes | None) -> tuple[int, int]:
        """Chunk and offset of the first key >= `key`; one past the last chunk if there is none."""
        if key is None:
            return len(self._chunks), 0
        at = bisect_left(self._lasts, key)
        if at == len(self._lasts):
            return at, 0
        return at, bisect_left(self._chunks[at], key)

    def _writable(self, number: int) -> list[bytes]:
        if not self._own[number]:
            self._chunks[number] = self._chunks[number].copy()
            self._own[number] = True
        return self._chunks[number]

    def _split(self, number: int) -> None:
        chunk = self._chunks[number]
        self._chunks[number : number + 1] = [chunk[:CHUNK], chunk[CHUNK:]]
        self._lasts.insert(number, chunk[CHUNK - 1])
        self._own.insert(number, True)
        if self._stamps is not None:
            stamps = self._stamps[number]
            self._stamps[number : number + 1] = [stamps[:CHUNK], stamps[CHUNK:]]

    def _remove(self, number: int, first: int, end: int) -> None:
        """Removes the offsets [first, end) of a chunk, and the chunk if it is empty then."""
        chunk = self._writable(number)
        del chunk[first:end]
        if self._stamps is not None:
            del self._stamps[number][first:end]
        if chunk:
            self._lasts[number] = chunk[-1]
        else:
            self._drop_chunks(number, number + 1)

    def _drop_chunks(self, low: int, high: int) -> None:
        del self._chunks[low:high], self._lasts[low:high], self._own[low:high]
        if self._stamps is not None:
            del self._stamps[low:high]
