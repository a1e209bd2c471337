"""Builds a consistent store from the keys that are left in a damaged data directory (`raftkv snapshot restore --salvage`).

LIVE and HISTORY both have each value, and reach their table files at different times. So a key gets the newer version of the two.
Nothing else is kept: a user or a lease whose deletion is lost would look valid.
"""

import heapq
from collections.abc import Iterator
from contextlib import closing
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import structlog

from raftkv.errors import SnapshotFileError
from raftkv.pb.kv import KeyValue
from raftkv.server.replica.backup.etcd_import import BATCH_BYTES
from raftkv.server.state.machine import APPLIED_ROW
from raftkv.server.state.mvcc import layout
from raftkv.server.storage.engine import Batch, Engine, Table
from raftkv.server.storage.remains import Remains

log = structlog.get_logger(__name__)


class _Version(NamedTuple):
    key: bytes
    revision: int
    encoded: bytes
    """The KeyValue; empty for a deletion."""


def salvage_keys(source: Path, engine: Engine, scratch: Path) -> None:
    """Writes the keys to an empty engine, without a sync. Needs room for a copy of `source` in the folder `scratch`."""
    if not source.is_dir() or not (any(source.glob("[0-9]*.sst")) or any(source.glob("[0-9]*.log"))):
        raise SnapshotFileError(f"{source}: --salvage takes a data directory of raftkv that still has files *.sst or *.log")
    with TemporaryDirectory(dir=scratch) as copy, closing(Remains(source, Path(copy))) as remains:
        _write(_newest_versions(remains), engine)


def _newest_versions(remains: Remains) -> Iterator[_Version]:
    live = (_Version(key, KeyValue.FromString(encoded).mod_revision, encoded) for key, encoded in remains.rows(Table.LIVE))
    history = (
        _Version(layout.decode_key(row), layout.decode_revision(row)[0], encoded)
        for row, encoded in remains.rows(Table.HISTORY)
    )
    for _, versions in groupby(heapq.merge(live, history), key=lambda version: version.key):
        yield max(versions)


def _write(versions: Iterator[_Version], engine: Engine) -> None:
    batch = Batch()
    keys = size = written = 0
    newest = 1
    for key, revision, encoded in versions:
        newest = max(newest, revision)
        if not encoded or KeyValue.FromString(encoded).lease:
            continue
        row = layout.encode_revision(revision, keys)
        batch.put(Table.LIVE, key, encoded)
        batch.put(Table.HISTORY, layout.version_prefix(key) + row, encoded)
        batch.put(Table.REVISIONS, row, layout.CREATE + key)
        keys += 1
        size += len(key) + len(encoded) + layout.VERSION_OVERHEAD
        if size - written >= BATCH_BYTES:
            engine.write(batch, sync=False)
            batch = Batch()
            written = size
    batch.put(Table.STATE, layout.METADATA_ROW, layout.StoreMetadata(newest, compact_revision=newest, size=size).encode())
    batch.put(Table.STATE, APPLIED_ROW, (1).to_bytes(8, "big") * 2)  # index and term
    engine.write(batch, sync=False)
    log.warning(
        "keys salvaged: others may be missing, and these may be outdated or were deleted. Users, leases with their keys, quotas "
        "and jobs are not kept, so authentication is off",
        keys=keys,
    )
