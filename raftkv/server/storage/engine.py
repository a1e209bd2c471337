"""The interface of the storage engine: ordered tables of bytes, atomic batches, consistent views.

    local tables (of this node only)    LOG, META; VALUES and USES, which only the engine on disk reads and writes
    state tables (replicated)           all others; a snapshot replaces all of them at once

Threads: `write` and the staging of a snapshot block on the disk. They run on the storage thread, one at a time. `get`, `scan`
and `view` run on any thread, mostly on the event loop's, and see every batch whose `write` has returned. After a failed write
or sync, which raises StorageError, the engine takes no more writes, because the content of the disk is unknown (fsync errors
are final, Rebello et al., ATC'20). Every method raises StorageError if the disk or the engine fails.
"""

import errno
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Protocol

from raftkv.errors import StorageError

FULL_DISK_ADVICE = (
    "free space on the volume or enlarge it, then start the member again: it has kept everything that it acknowledged"
)
LOST_DATA_ADVICE = (
    "This member must not run without all of its data. Move its data directory away and start it with "
    "--initial-cluster-state auto, or replace it with `raftkv member remove` and `raftkv member add`. If it is the only member, "
    "restore a backup, or keep what is left with `raftkv snapshot restore DIRECTORY --salvage`"
)
_ADVICE = {errno.ENOSPC: FULL_DISK_ADVICE, errno.EMFILE: "raise the limit of open files (ulimit -n), then try again"}


class Table(IntEnum):
    """The tables. Their numbers are stored on disk and in snapshots, so they are never reused."""

    META = 0
    """This node's own data: identity, hard state, the start of the log."""
    LOG = 1
    """Index (8 bytes, big-endian) -> entry."""
    STATE = 2
    """Single values of the state machine: applied index, revision, membership, alarms, ..."""
    LIVE = 3
    """Key -> its latest KeyValue. Deleted keys are absent."""
    HISTORY = 4
    """Key and revision -> KeyValue: every version since the last compaction."""
    REVISIONS = 5
    """Revision -> key: all changes in order, for watches and compaction."""
    REQUESTS = 6
    """Client and sequence -> the response that a retry gets."""
    MEMBERS = 7
    """Member id (8 bytes, big-endian) -> Member."""
    LEASES = 8
    """Lease id (8 bytes, big-endian) -> the granted TTL, and the remaining one at the last checkpoint."""
    LEASE_KEYS = 9
    """Lease id and key -> nothing: the keys attached to a lease."""
    AUTH = 10
    """Users, roles, whether authentication is enabled, and the auth revision."""
    VALUES = 11
    """Number -> a large value, to which rows of LOG, HISTORY and LIVE refer (raftkv.server.storage.shared_values)."""
    USES = 12
    """Table and key of such a row -> the number."""

    @property
    def replicated(self) -> bool:
        """Whether the table is part of the replicated state."""
        return self not in {Table.META, Table.LOG, Table.VALUES, Table.USES}


Row = tuple[bytes, bytes]
"""Key and value."""

Rows = dict[bytes, bytes | None]
"""Changes of one table: the value to put, or None to delete the row."""


@dataclass(slots=True)
class Batch:
    """Changes that are written atomically. `truncations` are ranges [first, end) that are deleted before the rows are written."""

    rows: dict[Table, Rows] = field(default_factory=dict)
    truncations: list[tuple[Table, bytes, bytes]] = field(default_factory=list)

    def put(self, table: Table, key: bytes, value: bytes) -> None:
        """Puts a row."""
        self.rows.setdefault(table, {})[key] = value

    def delete(self, table: Table, key: bytes) -> None:
        """Deletes a row, which need not exist."""
        self.rows.setdefault(table, {})[key] = None

    def truncate(self, table: Table, first: bytes, end: bytes) -> None:
        """Deletes all rows in [first, end)."""
        self.truncations.append((table, first, end))

    def empty(self) -> bool:
        """Whether the batch has no changes."""
        return not self.rows and not self.truncations


class Reader(Protocol):
    """Reads from one consistent state."""

    def get(self, table: Table, key: bytes) -> bytes | None:
        """The value at `key`, or None."""
        ...

    def scan(
        self, table: Table, first: bytes = b"", end: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """The rows in [first, end) in key order, as of this call; `end` None: to the end of the table. Lazy."""
        ...

    def first_row(self, table: Table, first: bytes, end: bytes | None, *, reverse: bool = False) -> Row | None:
        """The first row that `scan` would return, at a lower cost; None if the range is empty."""
        ...

    def get_many(self, table: Table, keys: list[bytes], *, reverse: bool = False) -> Iterator[bytes]:
        """The values of keys that all exist, given in key order. Lazy: read them before the next write.

        Adjacent keys cost as little as in a scan. Unlike a scan, it does not pay for the deleted rows between them.
        """
        ...


class View(Reader, Protocol):
    """A consistent view of the whole engine that later writes do not change. Release it, because it keeps old data on disk."""

    def release(self) -> None: ...


class Staging(Protocol):
    """Receives a snapshot into tables that are not visible yet. `commit` makes them the state."""

    def add(self, table: Table, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Stores rows of a state table. They are not visible yet."""
        ...

    def commit(self, batch: Batch) -> None:
        """Replaces the state tables by the staged rows, and writes `batch` to the local tables, in one synced write."""
        ...

    def abandon(self) -> None:
        """Drops the staged rows."""
        ...


class Engine(Reader, Protocol):
    """The storage engine."""

    def write(self, batch: Batch, *, sync: bool) -> None:
        """Writes the batch atomically. With `sync`, it and all earlier writes survive a power loss when this returns."""
        ...

    def view(self) -> View:
        """Creates a view of the current state. Fast enough for the event loop."""
        ...

    def stage(self) -> Staging:
        """Starts to receive a snapshot. Drops an earlier unfinished one."""
        ...

    def allow_shared_values(self) -> None:
        """Stores large values once from now on. The first of them sets format 2, which 0.9 cannot open. Does not block."""
        ...

    def compact(self) -> None:
        """Frees the disk space of deleted and replaced rows. May take minutes, so it runs on a thread of its own, concurrently
        with everything else. `close` cancels it.
        """
        ...

    def size(self) -> int:
        """The approximate size of the data on disk, in bytes."""
        ...

    def close(self) -> None:
        """Closes the engine. Idempotent."""
        ...


def storage_error(act: str, error: Exception) -> StorageError:
    """The error of an engine that cannot do `act`."""
    advice = "".join([f"; {text}" for number, text in _ADVICE.items() if os.strerror(number) in str(error)])
    return StorageError(f"cannot {act}: {error}{advice}")
