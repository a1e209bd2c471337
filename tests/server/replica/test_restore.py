"""A restored member has the rows that the snapshot was taken of."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.errors import ConfigError, SnapshotFileError, StorageError
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.replica.backup.restore import RestoredMember, restore_file, snapshot_file_status
from raftkv.server.state.machine import StateMachine, read_snapshot_metadata
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Batch, Table, View
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.rocks import RocksEngine
from raftkv.server.storage.snapshot import snapshot_messages
from raftkv.server.storage.snapshot_file import Blob, file_blobs, snapshot_file_blobs

MEMBER = RestoredMember(name="a", members={"a": ["http://a:2380"]}, peer_urls=["http://a:2380"], token="t")


def written_view() -> View:
    """Keys with one version and several, deleted ones, one that was created again, and some that begin with others."""
    puts = [
        rpc.PutRequest(key=key, value=b"v") for key in (b"a", b"a\0", b"a\0\xff", b"ab", b"b", b"a", b"gone", b"again", b"z")
    ]
    deletions = [rpc.DeleteRangeRequest(key=key) for key in (b"gone", b"again")]
    commands = [*(Command(put=put) for put in puts), *(Command(delete_range=deletion) for deletion in deletions)]
    commands.append(Command(put=rpc.PutRequest(key=b"again", value=b"w")))
    engine = MemoryEngine()
    overlay = Overlay(engine)
    machine = StateMachine(overlay)
    for index, command in enumerate(commands, start=1):
        finish(machine.apply(Entry(index, 1, EntryKind.NORMAL, command.SerializeToString())))
    machine.record_progress()
    engine.write(Batch(rows=overlay.seal()), sync=True)
    return engine.view()


def version_1(view: View) -> Iterator[Blob]:
    """A file as raftkv 0.1 wrote it: with table LIVE."""
    frames = [message.SerializeToString() for message in snapshot_messages(view, read_snapshot_metadata(view))]
    data = b"raftkv snapshot 1\n" + b"".join(len(frame).to_bytes(4, "big") + frame for frame in frames)
    return file_blobs([data, bytes(-len(data) % 512)])


@pytest.mark.parametrize("blobs", [lambda view: snapshot_file_blobs(view, read_snapshot_metadata(view)), version_1])
def test_all_keys_are_restored_from_files_of_every_version(blobs, tmp_path: Path) -> None:
    view, file = written_view(), tmp_path / "backup"
    file.write_bytes(b"".join(blob.data for blob in blobs(view)))
    assert snapshot_file_status(file, lambda *_: None).keys == 7
    restore_file(file, tmp_path / "data", MEMBER, lambda *_: None)
    engine = RocksEngine(tmp_path / "data")
    try:
        for table in (Table.LIVE, Table.HISTORY, Table.REVISIONS):
            assert list(engine.scan(table)) == list(view.scan(table))
    finally:
        engine.close()


def backup(tmp_path: Path) -> Path:
    view, file = written_view(), tmp_path / "backup"
    file.write_bytes(b"".join(blob.data for blob in snapshot_file_blobs(view, read_snapshot_metadata(view))))
    return file


def test_an_empty_volume_can_be_restored_to(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(parents=True)
    inode = volume.stat().st_ino
    restore_file(backup(tmp_path), volume, MEMBER, lambda *_: None)
    assert volume.stat().st_ino == inode, "a mounted directory cannot be replaced"
    RocksEngine(volume).close()
    with pytest.raises(ConfigError, match="is not empty"):
        restore_file(tmp_path / "backup", volume, MEMBER, lambda *_: None)


def test_a_restore_that_was_interrupted_can_be_repeated(tmp_path: Path) -> None:
    data = tmp_path / "data"
    (data / ".restoring").mkdir(parents=True)
    (data / ".restoring" / "CURRENT").write_text("MANIFEST-000005\n")
    (data / "000004.sst").write_bytes(b"half")
    with pytest.raises(StorageError, match="was not restored completely"):
        RocksEngine(data)
    restore_file(backup(tmp_path), data, MEMBER, lambda *_: None)
    RocksEngine(data).close()
    assert not (data / ".restoring").exists()


def test_a_failed_restore_leaves_nothing(tmp_path: Path) -> None:
    (tmp_path / "backup").write_bytes(b"raftkv snapshot 2\n" + bytes(512))
    with pytest.raises(SnapshotFileError):
        restore_file(tmp_path / "backup", tmp_path / "data", MEMBER, lambda *_: None, check=False)
    assert not (tmp_path / "data").exists()
