"""The end of etcd's write-ahead log, as a killed or unlucky etcd leaves it."""

from pathlib import Path

import google_crc32c
import pytest

from raftkv.errors import SnapshotFileError
from raftkv.pb import files as pb
from raftkv.pb.command import Command
from raftkv.pb.rpc import AuthUserAddRequest, PutRequest
from raftkv.server.replica.backup.etcd_wal import read_wal

SEGMENT_BYTES = 64 * 1024


class Log:
    """Writes segments as etcd does."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.files: list[Path] = []
        self.data = bytearray()
        self._checksum = 0

    def segment(self, first_index: int) -> None:
        self.flush()
        self.files.append(self.folder / f"{len(self.files):016x}-{first_index:016x}.wal")
        self.data = bytearray()
        self._append(pb.Record(type=4, crc=self._checksum))

    def put(self, index: int, value: str, *, term: int = 1) -> None:
        self.request(index, pb.InternalRaftRequest(ID=index, put=PutRequest(key=b"k", value=value.encode())), term=term)

    def request(self, index: int, request: pb.InternalRaftRequest, *, term: int = 1) -> None:
        entry = pb.Entry(Term=term, Index=index, Data=request.SerializeToString()).SerializeToString()
        self._checksum = google_crc32c.extend(self._checksum, entry)
        self._append(pb.Record(type=2, crc=self._checksum, data=entry))

    def commit(self, index: int) -> None:
        state = pb.HardState(term=1, vote=1, commit=index).SerializeToString()
        self._checksum = google_crc32c.extend(self._checksum, state)
        self._append(pb.Record(type=3, crc=self._checksum, data=state))

    def flush(self) -> None:
        if self.files:
            self.files[-1].write_bytes(self.data.ljust(SEGMENT_BYTES, b"\0"))

    def _append(self, record: pb.Record) -> None:
        data = record.SerializeToString()
        padding = -len(data) % 8
        length = len(data) | (0x80 | padding) << 56 if padding else len(data)
        self.data += length.to_bytes(8, "little") + data + bytes(padding)


@pytest.fixture
def log(tmp_path: Path) -> Log:
    log = Log(tmp_path)
    log.segment(0)
    for index in range(1, 5):
        log.put(index, f"v{index}")
    log.segment(5)
    log.put(5, "v5")
    log.put(6, "v" * 1500)
    log.flush()
    return log


def values(log: Log, applied: int) -> list[bytes]:
    return [Command.FromString(entry.data).put.value for entry in read_wal(log.folder, applied)]


def test_only_entries_after_the_database_are_read(log: Log) -> None:
    assert values(log, 3) == [b"v4", b"v5", b"v" * 1500]
    assert values(log, 6) == []


def test_entries_of_a_later_leader_replace_others(log: Log) -> None:
    log.put(5, "newer", term=2)
    log.flush()
    assert values(log, 3) == [b"v4", b"newer"]


def test_record_that_was_being_written_is_ignored(log: Log) -> None:
    whole = log.files[-1].read_bytes()
    log.files[-1].write_bytes(whole[:1024].ljust(SEGMENT_BYTES, b"\0"))
    assert values(log, 3) == [b"v4", b"v5"]
    log.files[-1].write_bytes(whole[:1000])
    assert values(log, 3) == [b"v4", b"v5"]


@pytest.mark.parametrize("file", [0, 1])
def test_damage_is_an_error(log: Log, file: int) -> None:
    data = bytearray(log.files[file].read_bytes())
    data[data.rindex(b"v4" if file == 0 else b"v5") + 1] ^= 1
    log.files[file].write_bytes(data)
    with pytest.raises(SnapshotFileError, match="damaged at byte"):
        read_wal(log.folder, 3)


def test_missing_entries_are_an_error_that_names_the_way(log: Log) -> None:
    log.files[0].unlink()
    with pytest.raises(SnapshotFileError, match="start etcd on this directory once"):
        read_wal(log.folder, 3)


def test_committed_entries_that_only_a_snapshot_contains_are_an_error(log: Log) -> None:
    """etcd has received a snapshot from its leader, and ended before it was its database."""
    log.commit(6)
    log.flush()
    assert len(read_wal(log.folder, 6)) == 0
    log.commit(100)
    log.flush()
    with pytest.raises(SnapshotFileError, match="start etcd on this directory once"):
        read_wal(log.folder, 6)


def test_missing_log_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(SnapshotFileError, match="--wal-dir"):
        read_wal(tmp_path / "wal", 6)


def test_password_that_is_not_hashed_is_an_error(log: Log) -> None:
    log.request(7, pb.InternalRaftRequest(auth_user_add=AuthUserAddRequest(name="ann", password="secret")))
    log.flush()
    with pytest.raises(SnapshotFileError, match=r"etcd 3\.4"):
        read_wal(log.folder, 6)
