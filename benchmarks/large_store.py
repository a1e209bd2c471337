"""Measures one node with a large store: loading, overwriting, a snapshot and a compaction while clients write, a restart, and memory."""

import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.bench import Bench
from benchmarks.figures import Quantity, Row
from benchmarks.load import LoadFailedError, LoadStats
from benchmarks.machine import cpu_seconds, peak_resident_bytes, written_bytes
from raftkv._runtime.clock import SystemClock
from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import CallFailedError, Failure
from raftkv_chaos.rigs.server_cluster import NotReadyError, ServerCluster, ServerNode

LOAD_LIMIT_S = 600.0
LOAD_CLIENTS = 20
PUTS_PER_SECOND = 100
"""During a snapshot and a compaction: enough for a 99th percentile, and too few to slow them down."""
PUT_WINDOW_S = 5.0
TIMEOUT_S = 600.0
CLOCK = SystemClock()

DURATION = Quantity("Duration", "s", more_is_better=False)
CPU = Quantity("CPU time of the server", "s", more_is_better=False)
SIZE = Quantity("Size", "MiB", more_is_better=False)
WRITTEN = Quantity("Written to the disk for each put", "bytes", more_is_better=False)
PUTS = Quantity("Latency of puts, 99th percentile", "ms", more_is_better=False)


def run_large_store(bench: Bench, *, keys: int, rounds: int) -> None:
    """Fills one node of each target and measures it."""

    def measure(cluster: ServerCluster, number: int) -> None:
        try:
            _Store(bench, cluster, keys, number).measure()
        except (CallFailedError, LoadFailedError, NotReadyError, subprocess.CalledProcessError) as error:
            bench.failed(f"{cluster.target}, {keys:,} keys on one node", error)

    bench.repeat("store", rounds, measure, size=1)


class _Store:
    """One node with a large store."""

    def __init__(self, bench: Bench, cluster: ServerCluster, keys: int, round_number: int) -> None:
        self._bench = bench
        self._round_number = round_number
        self._cluster = cluster
        self._node: ServerNode = cluster.nodes[0]
        self._keys = keys

    def measure(self) -> None:
        """Adds all figures."""
        written = written_bytes(self._node.process.pid)
        self._timed("load, transactions of 100 puts", self._load)
        self._add(WRITTEN, "load", (written_bytes(self._node.process.pid) - written) / self._keys)
        self._add(PUTS, "nothing else", self._put().p99_ms)
        file = self._cluster.directory / "snapshot"
        self._timed_with_puts("snapshot", lambda: self._save(file))
        self._add(SIZE, "snapshot", file.stat().st_size / 2**20)
        file.unlink()
        self._timed("load again", self._load)  # a second version of each key: the compaction deletes the first
        self._timed_with_puts("compaction of as many old versions", self._compact)
        self._add(SIZE, "memory, peak", peak_resident_bytes(self._node.process.pid) / 2**20)
        self._node.process.terminate()
        self._timed("start", self._start)
        self._add(SIZE, "memory after the start", peak_resident_bytes(self._node.process.pid) / 2**20)

    def _timed(self, what: str, measured: Callable[[], object]) -> None:
        began = CLOCK.now()
        used_s = cpu_seconds(self._node.process.pid) if self._node.process.running else 0.0
        measured()
        self._add(DURATION, what, CLOCK.now() - began)
        self._add(CPU, what, cpu_seconds(self._node.process.pid) - used_s)

    def _timed_with_puts(self, name: str, measured: Callable[[], object]) -> None:
        """Also measures puts meanwhile, in windows, and adds the highest 99th percentile of a window."""
        with ThreadPoolExecutor(1) as other:
            running = other.submit(self._timed, name, measured)
            slowest_ms = self._put().p99_ms
            while not running.done():
                slowest_ms = max(slowest_ms, self._put().p99_ms)
            running.result()
        self._add(PUTS, name, slowest_ms)

    def _put(self) -> LoadStats:
        options = [f"-keys={self._keys}", f"-offered={PUTS_PER_SECOND}"]
        return self._bench.load.run("put", self._cluster.endpoints, clients=10, seconds=PUT_WINDOW_S, options=options)

    def _add(self, quantity: Quantity, what: str, value: float) -> None:
        self._bench.log(f"  {what}: {value:.4g} {quantity.unit}")
        self._bench.figures.add(Row(quantity, what), self._cluster.target, value, round_number=self._round_number)

    def _load(self) -> None:
        options = [f"-keys={self._keys}"]
        seen = self._bench.load.run(
            "load", self._cluster.endpoints, clients=LOAD_CLIENTS, seconds=LOAD_LIMIT_S, options=options
        )
        if seen.errors:
            raise LoadFailedError(f"{seen.errors} errors while loading")

    def _save(self, file: Path) -> None:
        tool = [sys.executable, "-P", "-m", "raftkv_cli.main", f"--endpoints={self._node.endpoint}"]
        subprocess.run([*tool, "snapshot", "save", str(file)], stdout=subprocess.DEVNULL, check=True)

    def _compact(self) -> None:
        revision = self._node.caller.ask(rpc.RangeRequest(key=b"bench/")).header.revision
        self._node.caller.ask(rpc.CompactionRequest(revision=revision, physical=True), timeout_s=TIMEOUT_S)

    def _start(self) -> None:
        self._node.start()
        self._cluster.wait_until(self._has_last_key, "the restarted node responds", watched=self._node, timeout_s=TIMEOUT_S)

    def _has_last_key(self) -> bool:
        answer = self._node.caller.call(rpc.RangeRequest(key=b"bench/%08d" % (self._keys - 1)), timeout_s=1.0)
        return not isinstance(answer, Failure) and answer.count == 1
