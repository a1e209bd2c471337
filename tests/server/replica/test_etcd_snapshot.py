"""The state as a database of etcd, and back."""

import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.pb.command import Command
from raftkv.pb.rpc import CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.replica.backup.bbolt import Database
from raftkv.server.replica.backup.etcd_import import EtcdImport
from raftkv.server.replica.backup.etcd_snapshot import etcd_snapshot_blobs
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Batch, Engine, Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.etcd import ETCD

SAME = (Table.LIVE, Table.HISTORY, Table.REVISIONS, Table.LEASES, Table.LEASE_KEYS)


@pytest.fixture
def engine() -> MemoryEngine:
    engine = MemoryEngine()
    overlay = Overlay(engine)
    machine = StateMachine(overlay)
    finish(machine.load())
    commands = [Command(lease_grant=LeaseGrantRequest(ID=lease, TTL=100)) for lease in (7, -7)]
    for number in range(2000):
        key = b"key/%d\0" % (number % 700)
        commands.append(Command(put=PutRequest(key=key, value=b"v" * (number % 300), lease=7 if number % 5 == 0 else 0)))
    commands.append(Command(delete_range=DeleteRangeRequest(key=b"key/1", range_end=b"key/2")))
    commands.append(Command(put=PutRequest(key=b"large", value=bytes(100_000))))
    commands.append(Command(compact=CompactionRequest(revision=900)))
    for index, command in enumerate(commands, start=1):
        finish(machine.apply(Entry(index, 1, EntryKind.NORMAL, command.SerializeToString())))
    machine.record_progress()
    engine.write(Batch(rows=overlay.seal()), sync=True)
    return engine


def save(engine: Engine, file: Path) -> None:
    file.write_bytes(b"".join(blob.data for blob in etcd_snapshot_blobs(engine.view())))


def test_etcdutl_finds_the_file_valid(engine: MemoryEngine, tmp_path: Path) -> None:
    save(engine, tmp_path / "db")
    command = [str(ETCD.with_name("etcdutl")), "snapshot", "status", str(tmp_path / "db"), "-w", "fields"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert '"Revision" : 2003' in done.stdout, done


def test_size_of_the_file_is_found_without_lookups(engine: MemoryEngine) -> None:
    view = Mock(wraps=engine.view())
    assert any(blob.data for blob in etcd_snapshot_blobs(view))
    assert not view.get_many.called
    assert Table.HISTORY not in {call.args[0] for call in view.get.call_args_list}


def test_import_gives_the_same_rows(engine: MemoryEngine, tmp_path: Path) -> None:
    save(engine, tmp_path / "db")
    imported = MemoryEngine()
    with Database(tmp_path / "db") as database:
        EtcdImport(database, imported, lambda *_: None).run()
    assert {table: list(imported.scan(table)) for table in SAME} == {table: list(engine.scan(table)) for table in SAME}
    first, second = StateMachine(Overlay(engine)), StateMachine(Overlay(imported))
    for machine in (first, second):
        finish(machine.load())
        finish(machine.store.collect_garbage())
    assert second.applied_index == first.applied_index
    assert (second.store.revision, second.store.size_in_use) == (first.store.revision, first.store.size_in_use)
    assert finish(second.store.hash(0)) == finish(first.store.hash(0))
