"""An engine and a node whose disk is slow, hangs, or is full. The layer of the live chaos tests makes it so."""

import errno
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raftkv._runtime.clock import ManualClock
from raftkv.embed.process import Process
from raftkv.pb import rpc
from raftkv.server.storage.engine import Table
from raftkv.server.storage.rocks import RocksEngine
from raftkv.testing.ports import Ports
from raftkv_chaos.live import power
from raftkv_chaos.live.preload import Control, build
from raftkv_chaos.rigs.calls import Caller, Failure

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("library"))


@pytest.fixture
def disk(tmp_path: Path, library: Path) -> Control:
    return Control(library, folder=tmp_path, data=tmp_path / "data", clock=ManualClock())


def python_on(disk: Control, program: str, path: Path) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", PREAMBLE + program, str(path)]
    return subprocess.Popen(
        command, env={**os.environ, **disk.environment}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )


PREAMBLE = """
import asyncio, sys, threading, time
from raftkv.server.storage import rocks
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.thread import StorageThread

def write(key, sync=True):
    engine.write(Batch({Table.LIVE: {key: b"v"}}), sync=sync)

engine = rocks.RocksEngine(sys.argv[1])
write(b"first")
"""


def test_event_loop_goes_on_while_a_write_is_synced(tmp_path: Path, disk: Control) -> None:
    with python_on(disk, LONGEST_GAP, tmp_path / "data") as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        disk.change(sync_delay_s=0.5)
        # The best of a few: on a busy machine a gap may have other reasons.
        output, _ = process.communicate("go\n", timeout=60)
    assert "gap below 250 ms" in output, output


LONGEST_GAP = """
async def longest_gap():
    storage = StorageThread(asyncio.get_running_loop())
    written = asyncio.Event()
    began = last = time.perf_counter()
    storage.submit(lambda: write(b"k"), lambda result: written.set())
    gap = 0.0
    while not written.is_set():
        await asyncio.sleep(0.001)
        now = time.perf_counter()
        gap, last = max(gap, now - last), now
    assert last - began >= 0.5
    return gap

print("ready", flush=True)
sys.stdin.readline()
for _ in range(10):
    gap = asyncio.run(longest_gap())
    print(f"{gap * 1000:.1f} ms")
    if gap < 0.25:
        print("gap below 250 ms")
        break
"""


def test_other_threads_read_while_rocksdb_stalls_a_write(tmp_path: Path, disk: Control) -> None:
    disk.change(table_bytes_per_s=1)
    with python_on(disk, STALL, tmp_path / "data") as process:
        assert process.stdout is not None
        assert "read during the stall\n" in process.stdout
        disk.change(table_bytes_per_s=0)
        assert "48 rows\n" in process.stdout


STALL = """
import os, signal
signal.alarm(30)  # ends a process whose interpreter lock is held

def fill():
    for number in range(48):
        engine.write(Batch({Table.HISTORY: {b"%d" % number: os.urandom(1 << 20)}}), sync=True)

writer = threading.Thread(target=fill)
writer.start()
while not engine._database.property_int_value("rocksdb.is-write-stopped"):
    time.sleep(0.01)
writer.join(0.1)
assert writer.is_alive() and engine.view().get(Table.LIVE, b"first") == b"v"
print("read during the stall", flush=True)
writer.join()
print(len(list(engine.scan(Table.HISTORY))), "rows", flush=True)
"""


class Always(Random):
    """Dice that lose all that can be lost."""

    def choice(self, seq: Any) -> Any:
        return seq[0]


def test_power_failure_after_a_synced_write_keeps_it_and_all_before_it(tmp_path: Path, disk: Control) -> None:
    data = tmp_path / "data"
    with python_on(disk, NEW_LOG_FILE_BEFORE_THE_SYNC, data) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "written\n"
        process.kill()
    assert power.fail(data, disk.journal, Always()) > 0
    engine = RocksEngine(data)
    assert [key for key, _ in engine.scan(Table.LIVE)] == [b"a", b"b", b"first"]
    engine.close()


NEW_LOG_FILE_BEFORE_THE_SYNC = """
write(b"a", sync=False)
engine._families.tables[Table.LOG].flush()  # nothing to flush
engine._database[b"row"] = b""
engine._database.flush()  # the next write goes to a new log file
write(b"b")
write(b"z", sync=False)
print("written", flush=True)
sys.stdin.read()
"""


def test_close_gives_up_on_a_disk_that_hangs(tmp_path: Path, disk: Control) -> None:
    with python_on(disk, CLOSE, tmp_path / "data") as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        disk.change(sync_delay_s=1000.0)
        output, _ = process.communicate("go\n", timeout=60)
    assert process.returncode == 0
    assert "disk does not respond" in output


CLOSE = """
rocks.CLOSE_S = 0.1
print("ready", flush=True)
sys.stdin.readline()
engine.close()
"""


class Node:
    """A node of its own on such a disk."""

    def __init__(self, tmp_path: Path, disk: Control, ports: Ports) -> None:
        self.disk = disk
        client, peer = ports.take(), ports.take()
        urls = ["--listen-client-urls", f"http://127.0.0.1:{client}", "--listen-peer-urls", f"http://127.0.0.1:{peer}"]
        command = [sys.executable, "-P", "-m", "raftkv_cli.main", "serve", "--data-dir", str(tmp_path / "data"), *urls]
        self.process = Process("node", command, log=tmp_path / "log", environment=disk.environment)
        self.caller = Caller(f"127.0.0.1:{client}")

    def write(self, *, value: bytes = b"v") -> object:
        return self.caller.call(rpc.PutRequest(key=b"k", value=value), timeout_s=5.0)


@pytest.fixture
def node(tmp_path: Path, disk: Control) -> Iterator[Node]:
    with Ports() as ports:
        node = Node(tmp_path, disk, ports)
        node.process.start()
        with node.caller:
            while isinstance(node.write(), Failure):
                assert not node.process.ended_within(0.05), node.process.log_tail()
            yield node
        if node.process.running:
            node.process.kill()


def test_full_disk_ends_a_node_with_one_line_that_says_so(node: Node) -> None:
    node.disk.change(write_errno=errno.ENOSPC)
    assert isinstance(node.write(), Failure)
    assert node.process.wait_for_end(30.0) == 1
    log = node.process.log_tail()
    (line,) = [line for line in log.splitlines() if line.startswith("Error: ")]
    assert line.startswith("Error: cannot write: ")
    assert "No space left on device; free space on the volume" in line
    assert "Traceback" not in log


def test_node_stops_in_order_while_it_is_defragmented(node: Node) -> None:
    node.disk.change(sync_delay_s=0.1)
    defragmenting = threading.Thread(target=node.caller.call, args=(rpc.DefragmentRequest(),), kwargs={"timeout_s": 30.0})
    defragmenting.start()
    assert not node.process.ended_within(0.3)
    os.kill(node.process.pid, signal.SIGTERM)
    defragmenting.join()
    assert node.process.wait_for_end(30.0) == 0
    log = node.process.log_tail()
    assert "stopped" in log
    assert "Traceback" not in log
