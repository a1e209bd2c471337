"""Converts the state to messages and back, for followers that need compacted entries.

    SnapshotHead | SnapshotRows ... SnapshotRows | SnapshotRows with only the checksum
                   one table each, <= 256 KiB

Rows are read from a View, so writing goes on, and written to a Staging, which is invisible until `commit`. This module does no
network I/O: its generators and methods produce and take messages. They read and write the disk, so each step is a job for the
storage thread, one chunk at a time between the writes of the Raft log.

The checksum covers the head and every row with its table and lengths. So it detects lost and repeated chunks, and bytes that
moved between a key and its value. TCP's own checksum misses one damaged packet in 65,536.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence

from zlib_ng.zlib_ng import crc32

from raftkv.errors import PeerError
from raftkv.pb import raft as pb
from raftkv.server.raft.messages import Membership, SnapshotMetadata
from raftkv.server.storage.engine import Batch, Engine, Reader, Staging, Table
from raftkv.server.threshold import Threshold

CHUNK_BYTES: Threshold = 256 * 1024
"""The size of the keys and values in one message, unless a single row is larger."""
ROW_BYTES = 64
"""The overhead of a row, in addition to its key and value, so that a chunk of tiny rows does not take much longer than others."""

SnapshotMessage = pb.SnapshotHead | pb.SnapshotRows


def snapshot_messages(
    view: Reader,
    snapshot: SnapshotMetadata,
    *,
    chunk_bytes: int = CHUNK_BYTES,
    about_bytes: int = 0,
    omitted: Table | None = None,
) -> Iterator[SnapshotMessage]:
    """The state tables of `view`, which is the state at `snapshot`. For the storage thread: each `next` reads a chunk.
    `about_bytes`: the approximate size, for the receiver's information. `omitted`: a table that the receiver does not need.
    """
    yield _head(snapshot, about_bytes)
    checksum = _head_checksum(snapshot)
    for table in Table:
        if table.replicated and table is not omitted:
            for keys, values in _chunks(view, table, chunk_bytes):
                checksum = _rows_checksum(checksum, table, keys, values)
                yield pb.SnapshotRows(table=table, keys=keys, values=values)
    yield pb.SnapshotRows(crc32=checksum)


class SnapshotReceiver:
    """Receives one snapshot. All methods are for the storage thread."""

    def __init__(self, engine: Engine, head: pb.SnapshotHead) -> None:
        membership = Membership(tuple(head.membership.voters), tuple(head.membership.learners))
        self.snapshot = SnapshotMetadata(head.index, head.term, membership)
        self.complete = False
        """Whether the last message has arrived with the right checksum."""
        self._staging: Staging = engine.stage()
        self._checksum = _head_checksum(self.snapshot)
        self._tables = {int(table): table for table in Table if table.replicated}

    def add(self, rows: pb.SnapshotRows) -> None:
        """Takes the next message.

        Raises:
            PeerError: the snapshot is damaged. Everything received is dropped, and the sender may start again.
        """
        try:
            self._take(rows)
        except PeerError:
            self.abandon()
            raise

    def add_derived(self, table: Table, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Takes rows that the snapshot does not have, because they follow from others. They are not in its checksum."""
        self._staging.add(table, rows)

    def commit(self, batch: Batch) -> None:
        """Makes the snapshot the state, and writes `batch` to the local tables (from the log's `reset`), in one synced write."""
        assert self.complete, "a snapshot is used whole or not at all"
        self._staging.commit(batch)

    def abandon(self) -> None:
        """Drops everything received."""
        self._staging.abandon()

    def _take(self, rows: pb.SnapshotRows) -> None:
        if self.complete:
            raise PeerError("the snapshot continues after its end")
        if not rows.keys:
            if rows.crc32 != self._checksum:
                raise PeerError("the snapshot was damaged in transit: its checksum does not match")
            self.complete = True
            return
        table = self._tables.get(rows.table)
        if table is None or len(rows.keys) != len(rows.values):
            raise PeerError(f"the snapshot has invalid rows: table {rows.table}")
        keys, values = list(rows.keys), list(rows.values)  # protobuf copies a field each time that it is read
        self._checksum = _rows_checksum(self._checksum, table, keys, values)
        self._staging.add(table, zip(keys, values, strict=True))


def _head(snapshot: SnapshotMetadata, about_bytes: int) -> pb.SnapshotHead:
    membership = pb.Membership(voters=snapshot.membership.voters, learners=snapshot.membership.learners)
    return pb.SnapshotHead(index=snapshot.index, term=snapshot.term, membership=membership, about_bytes=about_bytes)


def _chunks(view: Reader, table: Table, chunk_bytes: int) -> Iterator[tuple[list[bytes], list[bytes]]]:
    keys: list[bytes] = []
    values: list[bytes] = []
    size = 0
    for key, value in view.scan(table):
        size += len(key) + len(value) + ROW_BYTES
        if size > chunk_bytes and keys:
            yield keys, values
            keys, values, size = [], [], len(key) + len(value) + ROW_BYTES
        keys.append(key)
        values.append(value)
    if keys:
        yield keys, values


def _head_checksum(snapshot: SnapshotMetadata) -> int:
    voters, learners = snapshot.membership
    numbers = (snapshot.index, snapshot.term, len(voters), *voters, *learners)
    return crc32(struct.pack(f">{len(numbers)}Q", *numbers))


def _rows_checksum(checksum: int, table: Table, keys: list[bytes], values: list[bytes]) -> int:
    lengths = _lengths(keys) + _lengths(values)
    checksum = crc32(struct.pack(">II", table, len(keys)) + lengths, checksum)
    return crc32(b"".join(values), crc32(b"".join(keys), checksum))


def _lengths(parts: Sequence[bytes]) -> bytes:
    return struct.pack(f">{len(parts)}I", *map(len, parts))
