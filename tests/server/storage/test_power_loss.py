"""The contract of both engines after a power loss: a prefix of the batches survives, with every synced one and every committed snapshot.

RocksDB runs in a process whose syncs are recorded. The process is killed, and its files lose their unsynced ends.
"""

import os
import signal
import subprocess
import sys
from contextlib import closing
from random import Random

import pytest

from raftkv._runtime.clock import ManualClock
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


class NothingWrittenBack(Random):
    def choice(self, seq):
        return min(seq)


@pytest.mark.parametrize("dice", [Random, NothingWrittenBack])
@pytest.mark.parametrize("steps", SCRIPTS, ids=" ".join)
def test_a_prefix_survives_with_all_that_was_synced(after_power_loss, steps, dice):
    assert after_power_loss(steps, dice(len(steps))) in allowed_outcomes(steps)


UNTIL_A_NEW_LOG_FILE = """
import os, random, signal, sys
from pathlib import Path
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine

data, syncs, rng = Path(sys.argv[1]), Path(sys.argv[2]), random.Random(sys.argv[3])
engine = RocksEngine(data)
written = synced = 0
while len(list(data.glob("*.log"))) == 1:
    if rng.random() < 0.2:
        engine.write(Batch({Table.META: {b"": b""}}), sync=True)
        synced = written
    before = syncs.stat().st_size
    written += 1
    row = {b"%03d" % written: bytes([1]) * rng.randrange(100_000)}
    engine.write(Batch({Table.LOG: row, Table.LIVE: row}), sync=False)
print(synced, before, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(campaign(12, 200)))
def test_a_prefix_survives_when_rocksdb_has_just_begun_a_log_file(seed, library, tmp_path):
    data = tmp_path / "data"
    disk = Control(library, folder=tmp_path, data=data, clock=ManualClock())
    disk.change(table_bytes_per_s=1)
    command = [sys.executable, "-c", UNTIL_A_NEW_LOG_FILE, data, disk.journal, str(seed)]
    done = subprocess.run(command, env=os.environ | disk.environment, stdout=subprocess.PIPE, check=False)
    synced, earlier_syncs = map(int, done.stdout.split())
    os.truncate(disk.journal, earlier_syncs)  # the power fails before RocksDB's flush has synced the older file
    power.fail(data, disk.journal, Random(seed))
    log, live = keys_of(RocksEngine(data))
    assert log == live == list(range(1, len(log) + 1))
    assert len(log) >= synced


def test_a_crash_between_the_deletions_of_old_log_files_loses_nothing(tmp_path):
    program = """
import os, signal, sys
from pathlib import Path
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine

engine = RocksEngine("data")
(first,) = Path("data").glob("*.log")
os.link(first, first.name)
for key in (b"1", b"2"):
    engine.write(Batch({Table.LOG: {key: b""}}), sync=False)
    engine._families.tables[Table.LOG].flush()
    engine._database.flush()
engine.write(Batch({Table.LOG: {b"3": b""}}), sync=True)
os.kill(os.getpid(), signal.SIGKILL)
"""
    assert subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=False).returncode == -signal.SIGKILL
    for obsolete in sorted(tmp_path.glob("data/*.log"))[:-1]:
        obsolete.unlink()
    (first,) = tmp_path.glob("*.log")
    first.rename(tmp_path / "data" / first.name)
    assert keys_of(RocksEngine(tmp_path / "data")) == [[1, 2, 3], []]


LIVES = """
import os, random, signal, sys, threading
from pathlib import Path
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.rocks import RocksEngine
from raftkv.server.storage.rocks_options import RocksOptions

def live(data, rng, spares_start):
    "Reports the counter that it finds, and then each one that is synced. On a slow machine, a start outlasts most timers."
    seconds = rng.uniform(0.001, 0.15)
    signal.setitimer(signal.ITIMER_PROF, 0 if spares_start else seconds)
    engine = RocksEngine(data, RocksOptions(write_buffer_bytes=4 << 20))
    if spares_start:
        signal.setitimer(signal.ITIMER_PROF, seconds)
    (counter,) = {int(engine.get(table, b"counter") or 0) for table in (Table.META, Table.LOG, Table.AUTH)}
    os.write(1, b"%d " % counter)
    threading.Thread(target=lambda: [engine.check_files() for _ in range(50)]).start()
    while rng.random() > 0.01:
        counter += 1
        row, step = {b"counter": b"%d" % counter}, rng.random()
        if step < 0.02:
            staging = engine.stage()
            staging.add(Table.AUTH, row.items())
            staging.commit(Batch({Table.META: row, Table.LOG: row}))
        else:
            ballast = {b"%d" % rng.randrange(5): bytes([1]) * rng.choice((10, 10, 3000, 100_000))}
            engine.write(Batch({Table.META: row, Table.LOG: row, Table.AUTH: row, Table.LIVE: ballast}), sync=step < 0.5)
        if step < 0.5:
            os.write(1, b"%d " % counter)
        if rng.random() < 0.15:
            engine._families.tables[rng.choice((Table.LOG, Table.LIVE, Table.AUTH))].flush(False)
    [each.join() for each in threading.enumerate()[1:]]
    engine.close()

threading.excepthook = lambda raised: print(raised, file=sys.stderr) or os._exit(1)
for seed in sys.stdin:
    if not (child := os.fork()):
        rng, sys.stdout = random.Random(seed), sys.stderr
        live(sys.argv[1], rng, int(seed) % 5 == 4)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
"""


@pytest.mark.parametrize("first", range(0, campaign(25, 1000), 25))
def test_power_losses_during_starts_writes_flushes_and_stops_cause_no_refusal(first, library, tmp_path):
    data = tmp_path / "data"
    disk = Control(library, folder=tmp_path, data=data, clock=ManualClock())
    command, environment = [sys.executable, "-c", LIVES, data], os.environ | disk.environment
    synced = 0
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as lives:
        for seed in range(first, first + 25):
            print(seed, file=lives.stdin, flush=True)
            *counters, code = map(int, lives.stdout.readline().split())
            assert code in {0, -signal.SIGPROF}
            assert all(counter >= synced for counter in counters)
            synced = max([synced, *counters])
            power.fail(data, disk.journal, Random(seed))
    with closing(RocksEngine(data)) as engine:
        assert int(engine.get(Table.AUTH, b"counter")) >= synced > 0
