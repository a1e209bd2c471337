"""Reads the end of etcd's write-ahead log: the entries that its database does not contain yet.

    <sequence>-<first index>.wal   records: length (u64, little-endian), walpb.Record, zeros up to a multiple of 8

etcd commits its database ten times a second and when it stops. So these entries are few, and there are none after a clean stop,
except for entries that were never committed. They are read as well, because the log does not always show whether an entry was.
"""

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import google_crc32c
from google.protobuf.message import DecodeError

from raftkv.errors import SnapshotFileError
from raftkv.pb import files as pb
from raftkv.pb.command import CheckpointLeases, Command
from raftkv.server.raft.messages import Entry, EntryKind

_ENTRY, _STATE = 2, 3
"""Types of records."""
_LENGTH_BYTES = 8
_SECTOR_BYTES = 512
_COMMANDS = {
    "put": "put",
    "delete_range": "delete_range",
    "txn": "txn",
    "compaction": "compact",
    "lease_grant": "lease_grant",
    "lease_revoke": "lease_revoke",
    "alarm": "alarm",
    "auth_enable": "auth_enable",
    "auth_disable": "auth_disable",
    "auth_user_add": "user_add",
    "auth_user_delete": "user_delete",
    "auth_user_change_password": "user_change_password",
    "auth_user_grant_role": "user_grant_role",
    "auth_user_revoke_role": "user_revoke_role",
    "auth_role_add": "role_add",
    "auth_role_delete": "role_delete",
    "auth_role_grant_permission": "role_grant_permission",
    "auth_role_revoke_permission": "role_revoke_permission",
}
"""Fields of etcd's InternalRaftRequest and of our Command with the same message."""


def read_wal(folder: Path, applied: int) -> list[Entry]:
    """The entries after the index `applied`, as commands of our state machine.

    Raises:
        SnapshotFileError: the log is damaged or missing, or entries between the database and the log are.
    """
    segments = sorted(folder.glob("*.wal"))
    if not segments:
        raise SnapshotFileError(f"{folder}: no write-ahead log; if etcd ran with --wal-dir, link that directory to this path")
    # A segment begins at the index in its name, so only the last one that begins early enough and those after it are needed.
    first = max((number for number, path in enumerate(segments) if _first_index(path) <= applied + 1), default=0)
    entries: list[pb.Entry] = []
    committed = 0
    for path in segments[first:]:
        for message in _messages(path, applied, last=path == segments[-1]):
            if isinstance(message, pb.HardState):
                committed = max(committed, message.commit)
                continue
            place = message.Index - applied - 1
            if place > len(entries):
                raise _missing(folder, applied + len(entries) + 1)
            entries[place:] = [message]  # an entry of a later leader replaces those from its index on
    if committed > applied + len(entries):
        raise _missing(folder, applied + len(entries) + 1)
    return [Entry(entry.Index, entry.Term, EntryKind.NORMAL, _command(folder, entry)) for entry in entries]


def _missing(folder: Path, index: int) -> SnapshotFileError:
    """Etcd was interrupted when it had received a snapshot from its leader, which it installs at its next start."""
    return SnapshotFileError(
        f"{folder}: neither the log nor the database contains entry {index}: start etcd on this directory once, stop it, and "
        "restore again; or restore a snapshot from `etcdctl snapshot save`"
    )


def _first_index(path: Path) -> int:
    try:
        return int(path.stem.partition("-")[2], 16)
    except ValueError as error:
        raise SnapshotFileError(f"{path}: not a file of etcd's write-ahead log") from error


def _messages(path: Path, applied: int, *, last: bool) -> Iterator[pb.Entry | pb.HardState]:
    """The hard states of a segment, and its entries after the index `applied`. The last segment may end with a record that was being
    written.
    """
    data = path.read_bytes()
    at = checksum = 0
    while at + _LENGTH_BYTES <= len(data) and (length := int.from_bytes(data[at : at + _LENGTH_BYTES], "little")):
        # The highest byte is 0x80 plus the number of padding bytes, or 0.
        begin, size, padding = at + _LENGTH_BYTES, length & (1 << 56) - 1, length >> 56 & 7
        message: pb.Entry | pb.HardState | None = None
        try:
            record = pb.Record.FromString(data[begin : begin + size])
            if record.type == _ENTRY and (entry := pb.Entry.FromString(record.data)).Index > applied:
                message = entry
            elif record.type == _STATE:
                message = pb.HardState.FromString(record.data)
            valid = begin + size <= len(data) and (message is None or record.crc == google_crc32c.extend(checksum, record.data))
        except DecodeError:
            valid = False
        if not valid:
            if last and _is_torn(data, begin, begin + size + padding):
                return
            raise SnapshotFileError(f"{path}: damaged at byte {at}")
        checksum = record.crc
        if message is not None:
            yield message
        at = begin + size + padding


def _is_torn(data: bytes, begin: int, end: int) -> bool:
    """Whether a sector of the record was never written."""
    if end > len(data):
        return True
    borders = [begin, *range(begin - begin % _SECTOR_BYTES + _SECTOR_BYTES, end, _SECTOR_BYTES), end]
    return any(not any(data[low:high]) for low, high in pairwise(borders))


def _command(folder: Path, entry: pb.Entry) -> bytes:
    """The data of our log entry; empty for what does not belong to the restored state, such as members and versions."""
    if entry.Type:
        return b""
    try:
        request = pb.InternalRaftRequest.FromString(entry.Data)
    except DecodeError:  # a request of etcd's v2 API, which changes no keys of v3
        return b""
    if request.v2:
        return b""
    command = Command(user=request.header.username, auth_revision=request.header.auth_revision)
    if request.HasField("lease_checkpoint"):
        leases = request.lease_checkpoint.checkpoints
        ids, remaining_s = [lease.ID for lease in leases], [lease.remaining_TTL for lease in leases]
        command.checkpoint_leases.CopyFrom(CheckpointLeases(term=entry.Term, ids=ids, remaining_s=remaining_s))
    for field, name in _COMMANDS.items():
        if request.HasField(field):
            body = getattr(request, field)
            if field in {"auth_user_add", "auth_user_change_password"} and body.password and not body.hashedPassword:
                raise SnapshotFileError(
                    f"{folder}: entry {entry.Index} has a password that etcd 3.4 has not hashed yet: "
                    "start etcd on this directory once, stop it, and restore again"
                )
            getattr(command, name).CopyFrom(body)
    return command.SerializeToString() if command.WhichOneof("body") else b""
