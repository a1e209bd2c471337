"""Snapshots in etcd's format: the replicated state as the bbolt database that etcd 3.5 would have (its server/storage/schema).

    key              revision -> mvccpb.KeyValue, every kept version      from REVISIONS and HISTORY
    lease            lease id -> leasepb.Lease                            from LEASES; attachments are in the KeyValues
    auth, authUsers, authRoles                                            from AUTH
    members, members_removed, alarm, cluster, meta                        from MEMBERS and STATE

Request ids, jobs, quotas and lighthouse quorums have no place there; raftkv's own format (raftkv/server/storage/snapshot_file.py)
has them.
"""

import json
from collections.abc import Generator, Iterator
from struct import Struct

from raftkv.pb.files import Lease
from raftkv.pb.kv import KeyValue
from raftkv.pb.rpc import AlarmMember, AlarmType, Member
from raftkv.server.replica.backup.bbolt import Bucket, Row, database_pages
from raftkv.server.state.alarms import AlarmStore
from raftkv.server.state.auth.store import AuthStore
from raftkv.server.state.machine import APPLIED_ROW, decode_applied
from raftkv.server.state.members import Members
from raftkv.server.state.mvcc.events import read_versions
from raftkv.server.state.mvcc.layout import METADATA_ROW, StoreMetadata
from raftkv.server.state.mvcc.read_view import take_rows
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS
from raftkv.server.storage.engine import Reader, Table
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.snapshot_file import Blob, file_blobs
from raftkv.server.threshold import Threshold

REVISION = Struct(">QcQ")
"""The key of a version: main, an underscore, sub."""
STORED_REVISION = Struct(">QI")
"""The key of a row of REVISIONS: main, sub."""
TOMBSTONE = b"t"
"""Follows the revision of a deletion."""
VERSION_KEY_BYTES = REVISION.size + len(TOMBSTONE)
LEASE_KEY_BYTES = 8
MAX_LEASE_BYTES = LEASE_KEY_BYTES + 3 * 11
"""A key, and a Lease of three fields."""
LEASE_TIMES = Struct(">qq")
"""A row of LEASES: granted TTL, remaining TTL (raftkv/server/state/lease/lessor.py)."""
CLUSTER_VERSION = b"3.5.0"
"""The etcd version that has this layout; later ones upgrade it."""
READ_AHEAD_BYTES: Threshold = 8 * 1024 * 1024
"""The more versions of a key are read together, the fewer seeks they need."""


def etcd_snapshot_blobs(view: Reader) -> Iterator[Blob]:
    """The file of the state in `view`, with the SHA-256 that `etcdctl snapshot save` expects at its end. Each step is a slice of
    work, so many blobs are empty.
    """
    return file_blobs(_pieces(view))


def _pieces(view: Reader) -> Iterator[bytes]:
    count, size = yield from _measure_versions(view)
    versions = Bucket(b"key", _versions(view), count, size, VERSION_KEY_BYTES)
    count = 0
    for batch in _batches(view, Table.LEASES):
        count += len(batch)
        yield b""
    leases = Bucket(b"lease", _leases(view), count, count * MAX_LEASE_BYTES, LEASE_KEY_BYTES)
    yield from database_pages(sorted([versions, leases, *_small_buckets(view)], key=lambda bucket: bucket.name))


def _small_buckets(view: Reader) -> Iterator[Bucket]:
    state = Overlay(view)
    members, alarms, auth = Members(state), AlarmStore(state), AuthStore(state, lambda _: ())
    members.load()
    alarms.load()
    auth.load()
    yield Bucket.of(b"alarm", ((_alarm(*alarm), b"") for alarm in alarms.raised))
    yield Bucket.of(b"auth", [(b"authEnabled", bytes([auth.enabled])), (b"authRevision", _number(auth.revision))])
    yield Bucket.of(b"authRoles", ((role.name, role.SerializeToString()) for role in auth.roles.values()))
    yield Bucket.of(b"authUsers", ((user.name, user.SerializeToString()) for user in auth.users.values()))
    yield Bucket.of(b"cluster", [(b"clusterVersion", CLUSTER_VERSION)])
    yield Bucket.of(b"members", ((b"%x" % member.ID, _member(member)) for member in members.by_id.values()))
    yield Bucket.of(b"members_removed", ((b"%x" % member_id, b"removed") for member_id in members.removed))
    yield Bucket.of(b"meta", _meta(view, members))


def _batches(view: Reader, table: Table) -> Iterator[list[Row]]:
    rows = view.scan(table)
    while batch := take_rows(rows, SLICE_ROWS)[0]:
        yield batch


def _measure_versions(view: Reader) -> Generator[bytes, None, tuple[int, int]]:
    """Returns the number of rows of the bucket `key`, and an upper bound for their size. The order does not matter, so a scan is enough."""
    count = size = 0
    for batch in _batches(view, Table.HISTORY):
        count += len(batch)
        # A deletion has a KeyValue with only the key, which is shorter than its row here.
        size += sum([len(encoded or row) for row, encoded in batch])
        yield b""
    return count, size + count * VERSION_KEY_BYTES


def _versions(view: Reader) -> Iterator[list[Row]]:
    pack, unpack = REVISION.pack, STORED_REVISION.unpack
    for versions in read_versions(view, _batches(view, Table.REVISIONS), lambda: READ_AHEAD_BYTES):
        rows = []
        for revision, change, encoded in versions:
            main, sub = unpack(revision)
            if encoded is None:
                rows.append((pack(main, b"_", sub) + TOMBSTONE, KeyValue(key=change[1:]).SerializeToString()))
            else:
                rows.append((pack(main, b"_", sub), encoded))
        yield rows


def _leases(view: Reader) -> Iterator[list[Row]]:
    for batch in _batches(view, Table.LEASES):
        yield [(row, _lease(row, times)) for row, times in batch]


def _lease(row: bytes, times: bytes) -> bytes:
    ttl_s, remaining_s = LEASE_TIMES.unpack_from(times)
    return Lease(ID=int.from_bytes(row, "big", signed=True), TTL=ttl_s, RemainingTTL=remaining_s).SerializeToString()


def _meta(view: Reader, members: Members) -> list[Row]:
    index, term = decode_applied(view.get(Table.STATE, APPLIED_ROW))
    voters, learners = members.membership
    configuration = {"voters": voters, "learners": learners, "auto_leave": False}
    rows = [
        (b"confState", json.dumps({name: value for name, value in configuration.items() if value != ()}).encode()),
        (b"consistent_index", _number(index)),
        (b"term", _number(term)),
    ]
    stored = view.get(Table.STATE, METADATA_ROW)
    compacted = -1 if stored is None else StoreMetadata.decode(stored).compact_revision
    if compacted > 0:
        # Versions that the garbage collection has not reached yet count as compacted; etcd's next compaction removes them.
        revision = REVISION.pack(compacted, b"_", 0)
        rows += [(b"finishedCompactRev", revision), (b"scheduledCompactRev", revision)]
    return rows


def _alarm(member_id: int, kind: int) -> bytes:
    return AlarmMember(memberID=member_id, alarm=AlarmType.Name(kind)).SerializeToString()


def _member(member: Member) -> bytes:
    fields = {
        "id": member.ID,
        "peerURLs": list(member.peerURLs),
        "isLearner": member.isLearner,
        "name": member.name,
        "clientURLs": list(member.clientURLs),
    }
    return json.dumps({name: value for name, value in fields.items() if value or name in {"id", "peerURLs"}}).encode()


def _number(value: int) -> bytes:
    return value.to_bytes(8, "big")
