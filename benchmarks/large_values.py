"""Measures puts of large random values between compactions, and reads of them from a member that has just started."""

import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from random import Random
from statistics import median

import grpc

from benchmarks.aged_store import PREFIX, PREFIX_END, TIMEOUT_S, WrongAnswerError, watch_stream
from benchmarks.bench import NODES, Bench
from benchmarks.figures import Quantity, Row
from benchmarks.machine import cpu_seconds, wait_until_idle, written_bytes
from raftkv._runtime.clock import SystemClock
from raftkv.pb import rpc
from raftkv_chaos.rigs.calls import CHANNEL_OPTIONS, CallFailedError
from raftkv_chaos.rigs.server_cluster import NotReadyError, ServerCluster

VALUE_SIZES = (4_000, 100_000, 1_000_000)
CLUSTER_SIZES = (1, NODES)
STORE_BYTES = 40_000_000
MAX_KEYS = 2_500
WRITERS = 8
READ_SAMPLES = 3
CLOCK = SystemClock()

RATE = Quantity("Puts", "MB/s", more_is_better=True)
PUT_CPU = Quantity("CPU time of all members for a put", "µs", more_is_better=False)
WRITTEN = Quantity("Written to the disk by a member for each byte of a value", "bytes", more_is_better=False)
READ_CPU = Quantity("CPU time of a member for each value that is read after a restart", "µs", more_is_better=False)


def run_large_values(bench: Bench, *, value_sizes: Sequence[int], passes: int, rounds: int) -> None:
    """Measures new clusters for each size. A pass writes every key once, and a compaction follows it."""

    def measure(value_bytes: int, cluster: ServerCluster, number: int) -> None:
        def add(quantity: Quantity, label: str, value: float) -> None:
            bench.figures.add(Row(quantity, label), cluster.target, value, round_number=number)

        size, members = _size_label(value_bytes), len(cluster.nodes)
        try:
            store = _Store(cluster, value_bytes)
            for quantity, value in store.write(passes).items():
                add(quantity, f"{size}, {members} member{'s' * (members > 1)}", value)
            if members == 1:
                for name, read in (("get", store.get), ("list", store.list_all), ("watch", store.watch)):
                    add(READ_CPU, f"{name}, {size}", median(store.after_restart(read) for _ in range(READ_SAMPLES)))
            else:
                store.check(store.list_all())
        except (CallFailedError, NotReadyError, WrongAnswerError, grpc.RpcError) as error:
            bench.failed(f"{cluster.target}, values of {size}", error)

    for value_bytes, members in product(value_sizes, CLUSTER_SIZES):
        bench.repeat(f"large-{value_bytes}-{members}-", rounds, partial(measure, value_bytes), size=members)


def _size_label(size: int) -> str:
    return f"{size / 1e6:g} MB" if size >= 1e6 else f"{size / 1e3:g} KB"


class _Store:
    """The keys of one cluster. A read returns the values of all of them."""

    def __init__(self, cluster: ServerCluster, value_bytes: int) -> None:
        self._cluster = cluster
        self._leader = cluster.leader()
        self._value_bytes = value_bytes
        self._keys = [b"%b%08d" % (PREFIX, number) for number in range(min(MAX_KEYS, STORE_BYTES // value_bytes))]
        Random(1).shuffle(self._keys)
        self._values: dict[bytes, bytes] = {}
        self._last_pass_revision = 0

    def write(self, passes: int) -> dict[Quantity, float]:
        """Returns the figures of the puts. Their cost includes the work of the members until they are idle again."""
        pids = [node.process.pid for node in self._cluster.nodes]
        wait_until_idle(pids)
        used_s, written, duration_s = sum(map(cpu_seconds, pids)), sum(map(written_bytes, pids)), 0.0
        with ThreadPoolExecutor(WRITERS) as writers:
            for _ in range(passes):
                self._values = {key: os.urandom(self._value_bytes) for key in self._keys}
                began = CLOCK.now()
                self._last_pass_revision = min(writers.map(self._put, self._keys))
                self._leader.caller.ask(rpc.CompactionRequest(revision=self._last_pass_revision), timeout_s=TIMEOUT_S)
                duration_s += CLOCK.now() - began
        wait_until_idle(pids)
        puts = passes * len(self._keys)
        return {
            RATE: puts * self._value_bytes / duration_s / 1e6,
            PUT_CPU: (sum(map(cpu_seconds, pids)) - used_s) * 1e6 / puts,
            WRITTEN: (sum(map(written_bytes, pids)) - written) / (len(pids) * puts * self._value_bytes),
        }

    def after_restart(self, read: Callable[[], dict[bytes, bytes]]) -> float:
        """Returns the member's CPU time in µs for each value. Its caches are empty, but the kernel's page cache is not."""
        process = self._leader.process
        process.terminate()
        process.start()
        self._cluster.wait_ready()
        wait_until_idle([process.pid])
        before_s = cpu_seconds(process.pid)
        found = read()
        used_s = cpu_seconds(process.pid) - before_s
        self.check(found)
        return used_s * 1e6 / len(found)

    def check(self, found: dict[bytes, bytes]) -> None:
        """Raises WrongAnswerError unless these are the values of the last pass."""
        if found != self._values:
            raise WrongAnswerError("the values that were read differ from those that were written")

    def get(self) -> dict[bytes, bytes]:
        """Reads each key once, in random order."""
        return {kv.key: kv.value for key in self._keys for kv in self._leader.caller.ask(rpc.RangeRequest(key=key)).kvs}

    def list_all(self) -> dict[bytes, bytes]:
        """Reads all keys with one request."""
        response = self._leader.caller.ask(rpc.RangeRequest(key=PREFIX, range_end=PREFIX_END), timeout_s=TIMEOUT_S)
        return {kv.key: kv.value for kv in response.kvs}

    def watch(self) -> dict[bytes, bytes]:
        """Reads the events of the last pass."""
        found: dict[bytes, bytes] = {}
        create = rpc.WatchCreateRequest(key=PREFIX, range_end=PREFIX_END, start_revision=self._last_pass_revision)
        with (
            grpc.insecure_channel(self._leader.endpoint, CHANNEL_OPTIONS) as channel,
            watch_stream(channel, create) as responses,
        ):
            for response in responses:
                found |= {event.kv.key: event.kv.value for event in response.events}
                if len(found) == len(self._keys) or response.canceled:
                    break
        return found

    def _put(self, key: bytes) -> int:
        request = rpc.PutRequest(key=key, value=self._values[key])
        return int(self._leader.caller.ask(request, timeout_s=TIMEOUT_S).header.revision)
