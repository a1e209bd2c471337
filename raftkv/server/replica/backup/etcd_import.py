"""Fills an empty engine with the data of an etcd database: the reverse of raftkv/server/replica/backup/etcd_snapshot.py.

Taken over are keys with all versions, leases, users and roles, alarms, the compacted revision and the applied index. Members are not:
a restored cluster has new ones.
"""

from struct import error as StructError  # noqa: N812 (the name of the class that it is)

from google.protobuf.message import DecodeError

from raftkv.errors import SnapshotFileError
from raftkv.pb.files import Lease
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import AlarmMember
from raftkv.server.replica.backup.bbolt import Database
from raftkv.server.replica.backup.etcd_snapshot import LEASE_TIMES, REVISION, TOMBSTONE
from raftkv.server.state.machine import APPLIED_ROW
from raftkv.server.state.mvcc.layout import (
    CREATE,
    DELETE,
    METADATA_ROW,
    UPDATE,
    VERSION_OVERHEAD,
    StoreMetadata,
    encode_revision,
    version_prefix,
)
from raftkv.server.storage.engine import Batch, Engine, Table
from raftkv.server.storage.snapshot_file import Progress

BATCH_BYTES = 1024 * 1024
"""Keys and values in one write."""
_ONE = (1).to_bytes(8, "big")


class EtcdImport:
    """One database on its way into an engine."""

    def __init__(self, database: Database, engine: Engine, progress: Progress) -> None:
        self._database = database
        self._engine = engine
        self._progress = progress
        self._batch = Batch()
        self._batch_bytes = 0
        self._done = 0

    def run(self) -> None:
        """Writes everything, without a sync.

        Raises:
            SnapshotFileError: this is not a database of etcd, or it is damaged.
        """
        if b"key" not in self._database.buckets:
            raise SnapshotFileError(f"{self._database.path}: not a database of etcd: it has no bucket `key`")
        try:
            self._import_leases()
            self._import_keys()
            self._import_auth()
            self._import_state()
        except (DecodeError, StructError, ValueError) as error:
            raise SnapshotFileError(f"{self._database.path}: a row is damaged: {error}") from error
        self._engine.write(self._batch, sync=False)

    def _import_keys(self) -> None:
        attached: dict[bytes, bytes] = {}
        revision, size = 1, 0
        for name, encoded in self._database.rows(b"key"):
            main, _, sub = REVISION.unpack_from(name)
            revision = max(revision, main)
            kv = KeyValue.FromString(encoded)
            key, row = kv.key, encode_revision(main, sub)
            if not key:  # `etcdutl snapshot restore --bump-revision` leaves such a row, only for its revision
                continue
            if name[REVISION.size :] == TOMBSTONE:
                kind, encoded = DELETE, b""  # noqa: PLW2901 (our history has no value for a deletion)
                self._batch.delete(Table.LIVE, key)
            else:
                kind = CREATE if kv.version == 1 else UPDATE
                self._put(Table.LIVE, key, encoded)
            self._put(Table.HISTORY, version_prefix(key) + row, encoded)
            self._put(Table.REVISIONS, row, kind + key)
            size += len(key) + len(encoded) + VERSION_OVERHEAD
            if kv.lease:
                attached[key] = kv.lease.to_bytes(8, "big", signed=True)
            else:
                attached.pop(key, None)
        leases = {name for name, _ in self._database.rows(b"lease")}
        for key, lease in attached.items():
            if lease in leases:
                self._put(Table.LEASE_KEYS, lease + key, b"")
        self._import_metadata(revision, size)

    def _import_metadata(self, revision: int, size: int) -> None:
        meta = dict(self._database.rows(b"meta"))
        compactions = (meta[name] for name in (b"scheduledCompactRev", b"finishedCompactRev") if name in meta)
        compacted = max((REVISION.unpack(value)[0] for value in compactions), default=-1)
        # A compaction may have removed the newest revisions. The garbage collection visits everything once more, because etcd may have
        # stopped before it had removed all compacted versions.
        metadata = StoreMetadata(max(revision, compacted), compacted, size)
        self._put(Table.STATE, METADATA_ROW, metadata.encode())
        self._put(Table.STATE, APPLIED_ROW, meta.get(b"consistent_index", _ONE) + meta.get(b"term", _ONE))

    def _import_leases(self) -> None:
        for name, value in self._database.rows(b"lease"):
            lease = Lease.FromString(value)
            self._put(Table.LEASES, name, LEASE_TIMES.pack(lease.TTL, lease.RemainingTTL))

    def _import_auth(self) -> None:
        """The rows are those of raftkv/server/state/auth/store.py."""
        auth = dict(self._database.rows(b"auth"))
        if auth.get(b"authEnabled") == b"\1":
            self._put(Table.AUTH, b"enabled", b"")
        if b"authRevision" in auth:
            self._put(Table.AUTH, b"revision", auth[b"authRevision"])
        for name, user in self._database.rows(b"authUsers"):
            self._put(Table.AUTH, b"user/" + name, user)
        for name, role in self._database.rows(b"authRoles"):
            self._put(Table.AUTH, b"role/" + name, role)

    def _import_state(self) -> None:
        """Alarms decide how the entries that follow from the log are applied (raftkv/server/state/alarms.py has the rows)."""
        for name, _ in self._database.rows(b"alarm"):
            alarm = AlarmMember.FromString(name)
            self._put(Table.STATE, b"alarm/" + alarm.memberID.to_bytes(8, "big") + bytes([alarm.alarm]), b"")

    def _put(self, table: Table, key: bytes, value: bytes) -> None:
        self._batch.put(table, key, value)
        self._batch_bytes += len(key) + len(value)
        if self._batch_bytes > BATCH_BYTES:
            self._engine.write(self._batch, sync=False)
            self._done += self._batch_bytes
            self._batch, self._batch_bytes = Batch(), 0
            self._progress(min(self._done, self._database.size), self._database.size)
