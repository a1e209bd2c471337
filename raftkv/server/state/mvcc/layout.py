r"""The rows of the store, and the event type.

    LIVE       key                                   -> KeyValue        the newest version; absent if deleted
    HISTORY    escaped key, 00 00, main u64, sub u32 -> KeyValue        every retained version; empty for a tombstone
    REVISIONS  main u64, sub u32                     -> kind, key       all changes in order
    STATE      b"store"                              -> StoreMetadata   one row

A revision is `main` (one for each request that changes anything) and `sub` (the number of the change within the request).
Integers are big-endian, so their bytes sort like the numbers.

Escaping replaces 00 by 00 FF. Followed by 00 00, this keeps all versions of a key adjacent and the keys in order, and no key's
rows begin with those of another key:

    "a"   -> 61 00 00 ...         before
    "a\0" -> 61 00 FF 00 00 ...   before
    "ab"  -> 61 62 00 00 ...
"""

from struct import Struct
from typing import NamedTuple

from raftkv.pb.kv import KeyValue

REVISION_BYTES = 12
"""Length of an encoded revision."""

encode_revision = Struct(">QI").pack
"""Encodes (main, sub) as bytes that sort in revision order."""

_unpack_revision = Struct(">QI").unpack
_metadata = Struct(">qqqqQI")

VERSION_OVERHEAD = 64
"""Estimated size in bytes of a version beside its key and KeyValue: the keys of its rows and RocksDB's own overhead."""

METADATA_ROW = b"store"
"""Row of STATE with StoreMetadata."""

CREATE, UPDATE, DELETE = b"\0", b"\1", b"\2"
"""The kinds of changes: the first byte of a REVISIONS row."""


class Event(NamedTuple):
    """A change of one key. The KeyValues stay encoded, because most events are never decoded."""

    key: bytes
    revision: int
    encoded: bytes | None
    """The new KeyValue; None if the key was deleted."""
    previous: bytes | None
    """The KeyValue before this revision; None if there was none, it was not requested, or it is compacted. Empty if the write
    had too many to keep them: then only history has it.
    """

    @property
    def kv(self) -> KeyValue:
        """The new KeyValue. For a deletion it has only key and mod_revision, as in etcd."""
        if self.encoded is None:
            return KeyValue(key=self.key, mod_revision=self.revision)
        return KeyValue.FromString(self.encoded)

    @property
    def prev_kv(self) -> KeyValue | None:
        """The previous KeyValue, decoded."""
        return None if self.previous is None else KeyValue.FromString(self.previous)


class StoreMetadata(NamedTuple):
    """The store's counters. They are written in the same batch as the changes that they count."""

    revision: int = 1
    compact_revision: int = -1
    size: int = 0
    finished_compact_revision: int = -1
    """The last compaction whose versions are all deleted."""
    cursor_main: int = 0
    """The position at which the garbage collection continues (raftkv.server.state.mvcc.compaction)."""
    cursor_sub: int = 0

    def encode(self) -> bytes:
        return _metadata.pack(*self)

    @classmethod
    def decode(cls, row: bytes) -> StoreMetadata:
        return cls(*_metadata.unpack(row))


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """The range [first, end) of a request. No range_end selects the key alone; a range_end of one zero byte means no end
    (None).
    """
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == b"\0" else range_end


def escape(key: bytes) -> bytes:
    """The escaped key. As a bound in HISTORY it sorts before all versions of the key."""
    return key.replace(b"\0", b"\0\xff")


def version_prefix(key: bytes) -> bytes:
    """The prefix of all HISTORY rows of this key, and of no other key."""
    return key.replace(b"\0", b"\0\xff") + b"\0\0"


def decode_key(history_row: bytes) -> bytes:
    """The key of a HISTORY row."""
    return history_row[: -REVISION_BYTES - 2].replace(b"\0\xff", b"\0")


def decode_revision(row: bytes) -> tuple[int, int]:
    """(main, sub) of a row of HISTORY or REVISIONS."""
    main, sub = _unpack_revision(row[-REVISION_BYTES:])
    return main, sub
