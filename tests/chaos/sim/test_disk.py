"""Simulated disks: durability, corruption and crash points."""

import random

import pytest

from raftkv.errors import StorageError
from raftkv.server.raft.messages import Entry, EntryKind, HardState
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.log import LogStore, init_log
from raftkv_chaos.sim.machine.disk import SimEngine
from raftkv_chaos.sim.machine.machine_time import PowerLossError


def engine_with_log(count: int) -> SimEngine:
    """Writes entries 2 to count + 1 after the first entry of the cluster, and does not sync the last one."""
    engine = SimEngine()
    batch = Batch()
    init_log(batch, index=1, term=1)
    engine.write(batch, sync=True)
    log = LogStore.open(engine)
    for index in range(2, count + 2):
        batch = Batch()
        log.save(batch, HardState(3, 2, 1), [Entry(index, 3, EntryKind.NORMAL, b"x")])
        engine.write(batch, sync=index < count + 1)
        log.saved()
    return engine


def start(engine: SimEngine) -> None:
    """Reads the log as a node does when it starts."""
    LogStore.open(engine)
    engine.view()


def test_only_synced_data_is_durable() -> None:
    engine = engine_with_log(3)
    assert engine.durable.terms == {2: 3, 3: 3}
    assert engine.durable.hard_state == HardState(3, 2, 1)
    assert engine.durable.holds(1, 1)
    assert not engine.durable.holds(4, 3)


def test_data_that_survived_a_crash_stays_durable() -> None:
    kept = engine_with_log(3).reopen()
    assert isinstance(kept, SimEngine)
    assert kept.durable.terms == {2: 3, 3: 3, 4: 3}
    lost = engine_with_log(3).crash()
    assert isinstance(lost, SimEngine)
    assert lost.durable.last == 3


def test_a_node_can_crash_before_or_after_a_write() -> None:
    for point, written in (("raftBeforeSave", None), ("raftAfterSave", b"row")):
        engine = SimEngine()

        def end(reached: str, point: str = point) -> None:
            if reached == point:
                raise PowerLossError

        engine.at = end
        batch = Batch()
        batch.put(Table.LOG, bytes(8), b"row")
        batch.put(Table.LIVE, b"k", b"row")
        with pytest.raises(PowerLossError):
            engine.write(batch, sync=True)
        assert engine.get(Table.LIVE, b"k") == written


@pytest.mark.parametrize("corrupt", [SimEngine.flip_a_bit, SimEngine.misdirect])
def test_a_corrupt_log_is_detected_at_the_next_start(corrupt: object) -> None:
    for seed in range(20):
        engine = engine_with_log(8)
        assert corrupt(engine, random.Random(seed))  # type: ignore[operator] # one of two methods
        with pytest.raises(StorageError):
            start(engine)


def test_a_full_disk_accepts_no_writes() -> None:
    engine = SimEngine()
    engine.full = True
    with pytest.raises(StorageError, match="no space"):
        engine.write(Batch(), sync=False)
