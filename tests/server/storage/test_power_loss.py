"""The contract of both engines after a power loss: a prefix of the batches survives, with every synced one and every committed snapshot.

RocksDB runs in a process whose syncs are recorded. The process is killed, and its files lose their unsynced ends.
"""

import os
import signal
import subprocess
import sys
from random import Random

import pytest

from raftkv.clock import ManualClock
from raftkv.server.storage.engine import Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.rocks import RocksEngine
from raftkv_chaos.live import power
from raftkv_chaos.live.preload import Control, build
from tests.campaigns import campaign

pytestmark = pytest.mark.slow

PLAY = '''
from raftkv.server.storage.engine import Batch, Table

def play(engine, steps, interrupt=lambda: None):
    """Each step writes its number to a local table, and to the state. A snapshot has a row of its own."""
    for number, step in enumerate(steps, 1):
        row = {b"%02d" % number: b"v" * 700}
        if step in {"synced", "unsynced"}:
            engine.write(Batch({Table.LOG: row, Table.LIVE: row}), sync=step == "synced")
            continue
        staging = engine.stage()
        staging.add(Table.LIVE, row.items())
        if step == "interrupted":
            interrupt()
        if step != "staged":
            staging.commit(Batch({Table.LOG: row}))
'''
ON_ROCKSDB = """
import os, signal, sys
from raftkv.server.storage.rocks import RocksEngine

class Interrupting:
    "Ends the process within a commit, as soon as the old state is gone. Afterwards RocksDB syncs by itself."

    def __getattr__(self, name):
        return getattr(database, name)

    def drop_column_family(self, name):
        database.drop_column_family(name)
        if name.startswith("live."):
            os.kill(os.getpid(), signal.SIGKILL)

engine = RocksEngine(sys.argv[1])
database = engine._database
play(engine, sys.argv[2:], lambda: setattr(engine, "_database", Interrupting()))
os.kill(os.getpid(), signal.SIGKILL)
"""
SCRIPTS = [
    ("unsynced", "synced", "unsynced", "unsynced"),
    ("synced", "unsynced", "interrupted"),
    ("snapshot", "unsynced", "staged"),
    *(Random(seed).choices(("synced", "unsynced", "unsynced", "snapshot", "staged"), k=8) for seed in range(campaign(0, 20))),
]


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return build(tmp_path_factory.mktemp("library"))


@pytest.fixture(params=["memory", "rocks"])
def after_power_loss(request, tmp_path):
    """Runs the steps, and returns the keys of LOG and LIVE after the loss."""

    def in_memory(steps, rng):
        names = {}
        exec(PLAY, names)
        names["play"](engine := MemoryEngine(), steps)
        return keys_of(engine.crash(rng))

    def on_rocksdb(steps, rng):
        data = tmp_path / "data"
        disk = Control(request.getfixturevalue("library"), folder=tmp_path, data=data, clock=ManualClock())
        command = [sys.executable, "-c", PLAY + ON_ROCKSDB, str(data), *steps]
        assert subprocess.run(command, env=os.environ | disk.environment, check=False).returncode == -signal.SIGKILL
        power.fail(data, disk.journal, rng)
        return keys_of(RocksEngine(data))

    return in_memory if request.param == "memory" else on_rocksdb


def keys_of(engine):
    try:
        return [[int(key) for key, _ in engine.scan(table)] for table in (Table.LOG, Table.LIVE)]
    finally:
        engine.close()


def allowed_outcomes(steps):
    log, live, outcomes = [], [], [[[], []]]
    for number, step in enumerate(steps, 1):
        if step != "staged":
            log, live = [*log, number], [*live, number] if step.endswith("synced") else [number]
            outcomes = [*(outcomes if step in {"unsynced", "interrupted"} else ()), [log, live]]
    return outcomes


@pytest.mark.parametrize("steps", SCRIPTS, ids=" ".join)
def test_a_prefix_survives_with_all_that_was_synced(after_power_loss, steps):
    assert after_power_loss(steps, Random(len(steps))) in allowed_outcomes(steps)
