"""Splits a batch that deletes very many keys into parts, and encodes them for the engine's journal.

rocksdict holds the interpreter lock for a whole write, about a second for a million rows. So the engine writes such a batch in parts, and
the journal keeps it atomic:

    1. each part as one row of the journal              after a crash: the journal is deleted
    2. the rest of the batch, and the journal's mark    after a crash: the engine repeats steps 3 and 4 when it opens
    3. the rows of each part; deletions in local tables last, so that a large value outlasts the rows that refer to it
    4. the journal and its mark are deleted

No step needs a sync, because a power loss leaves a prefix of all writes. No reader sees half of step 3: the overlay has all these rows until
the write has returned, and the views for snapshots are made on the thread that writes. The mark replaces the number of the format, so a
version without journals refuses a directory whose process has crashed between steps 2 and 4.
"""

from collections.abc import Iterator
from itertools import islice
from operator import countOf
from struct import Struct

from raftkv.server.storage.engine import Batch, Rows, Table

MAX_DELETED_KEYS = 20_000
"""A batch with more needs the journal. Puts do not count: their number depends on the load, which writing them twice would worsen."""
PART_ROWS = 5000

_sizes = Struct(">Ii")
"""Of key and value; -1 for a deletion."""


def needs_journal(batch: Batch) -> bool:
    """Whether the batch must be written in parts."""
    live = batch.rows.get(Table.LIVE)
    return live is not None and len(live) > MAX_DELETED_KEYS and countOf(live.values(), None) > MAX_DELETED_KEYS


def parts_of(batch: Batch) -> Iterator[Batch]:
    """The rows of the replicated tables, then the deletions in the local ones."""
    for table in sorted(batch.rows, key=lambda table: not table.replicated):
        rows = batch.rows[table].items()
        remaining = iter(rows) if table.replicated else (row for row in rows if row[1] is None)
        while part := dict(islice(remaining, PART_ROWS)):
            yield Batch(rows={table: part})


def rest_of(batch: Batch) -> Batch:
    """What the parts lack."""
    puts: dict[Table, Rows] = {
        table: {key: value for key, value in rows.items() if value is not None}
        for table, rows in batch.rows.items()
        if not table.replicated
    }
    return Batch(puts, batch.truncations)


def part_key(number: int) -> bytes:
    """The key of a part in the default column family."""
    return b"journal/%d" % number


def encode_part(part: Batch) -> bytes:
    """Table u8, then sizes, key and value of each row."""
    ((table, rows),) = part.rows.items()
    pack = _sizes.pack
    encoded = [
        pack(len(key), -1) + key if value is None else pack(len(key), len(value)) + key + value for key, value in rows.items()
    ]
    return bytes((table,)) + b"".join(encoded)


def decode_part(data: bytes) -> Batch:
    """The reverse of `encode_part`."""
    rows: Rows = {}
    at = 1
    while at < len(data):
        key_size, value_size = _sizes.unpack_from(data, at)
        key_at = at + _sizes.size
        value_at = key_at + key_size
        at = value_at + max(value_size, 0)
        rows[data[key_at:value_at]] = None if value_size < 0 else data[value_at:at]
    return Batch(rows={Table(data[0]): rows})
