"""Measures raftkv's TCPStore endpoint and torch's own server with torch's client: `python -m benchmarks.stores` (needs torch).

Clients are threads of a few processes, because torch's client releases the interpreter's lock while it waits. `set` has no
response, so each one is followed by a `check` of its key, whose response shows that the set is done. The ranks of the
process groups are processes, and use gloo. Each measurement has a new server or endpoint and new keys; the two alternate.
The last tables are those of `nccl_options`, which also runs by itself.
"""

import argparse
import multiprocessing
import os
import resource
import statistics
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import torch.distributed as dist

from benchmarks import nccl_options
from benchmarks.large_group import ADDRESSES, address_bytes
from benchmarks.machine import cpu_seconds
from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv._runtime.clock import SystemClock
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.store_endpoint import endpoint, endpoint_process

PROCESSES = 4
GROUPS = 20
RANKS_PER_NODE = 8
TIMEOUT = timedelta(seconds=60)
CLOCK = SystemClock()
CONTEXT = multiprocessing.get_context("forkserver")
"""Importing torch takes longer than most measurements, so all processes are forked from one that has imported it."""

Operation = Callable[[Any, int, int], None]
Serve = Callable[[str, int], AbstractContextManager[list[int]]]
"""Serves the keys of a job at a number of endpoints, and yields their ports."""


def _set(store: Any, client: int, step: int) -> None:
    store.set(f"{client}/{step}", os.urandom(64))
    store.check([f"{client}/{step}"])


def _get(store: Any, client: int, step: int) -> None:
    if not step:
        store.set(f"{client}/0", os.urandom(64))
    store.get(f"{client}/0")


def _add(store: Any, client: int, step: int) -> None:
    del client, step
    store.add("sum", 1)


def _wait(store: Any, client: int, step: int) -> None:
    """Two clients alternately wait for keys that the other one sets."""
    partner = client ^ 1
    if client < partner:
        store.set(f"there/{client}/{step}", "")
        store.wait([f"back/{partner}/{step}"])
    else:
        store.wait([f"there/{partner}/{step}"])
        store.set(f"back/{client}/{step}", "")


OPERATIONS: dict[str, Operation] = {"set": _set, "get": _get, "add": _add, "wait": _wait}


class Row(NamedTuple):
    """A row of the table of operations."""

    label: str
    operation: str
    endpoints: int = 1


ROWS = (
    Row("set, then check", "set"),
    Row("get", "get"),
    Row("add", "add"),
    Row("wait, both directions", "wait"),
    Row("wait, between two endpoints", "wait", endpoints=2),
)


def _connect(port: int) -> Any:
    return dist.TCPStore("127.0.0.1", port, is_master=False, timeout=TIMEOUT, wait_for_workers=False)


def _client(store: Any, client: int, operation: str, count: int, latencies: list[float]) -> None:
    work = OPERATIONS[operation]
    for step in range(count):
        begun = CLOCK.now()
        work(store, client, step)
        latencies.append(CLOCK.now() - begun)


def _clients(ports: Sequence[int], clients: list[int], operation: str, count: int, start: Callable[[], None]) -> list[float]:
    """Returns the latencies of `count` operations of each client. All clients connect before any of them starts."""
    latencies: list[float] = []
    stores = [_connect(ports[client % len(ports)]) for client in clients]
    start()
    pairs = zip(stores, clients, strict=True)
    threads = [threading.Thread(target=_client, args=(store, client, operation, count, latencies)) for store, client in pairs]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if len(latencies) < count * len(clients):
        raise RuntimeError(f"a client failed in {operation}")
    return latencies


def _rank(port: int, rank: int, ranks: int, start: Callable[[], None]) -> list[float]:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # each group has a socket for each other rank
    start()
    dist.init_process_group("gloo", store=_connect(port), rank=rank, world_size=ranks, timeout=TIMEOUT)
    for _ in range(GROUPS):
        dist.new_group(timeout=TIMEOUT)
    return []


def _exchange_addresses(ports: Sequence[int], own: Sequence[int], ranks: int, start: Callable[[], None]) -> list[float]:
    """Makes gloo's requests for these ranks of one group, without its connections between the ranks."""

    def exchange(store: Any, rank: int) -> None:
        store.set(f"{ADDRESSES}{rank}", b"%-16d" % rank + os.urandom(address_bytes(ranks) - 16))
        for other in range(ranks):
            store.wait([f"{ADDRESSES}{other}"])
            if int(store.get(f"{ADDRESSES}{other}")[:16]) != other:
                raise RuntimeError(f"rank {rank} has got a wrong address of rank {other}")

    stores = [_connect(ports[rank // RANKS_PER_NODE % len(ports)]) for rank in own]
    start()
    with ThreadPoolExecutor(len(own)) as threads:
        list(threads.map(exchange, stores, own))
    return []


Work = Callable[[Callable[[], None]], list[float]]
"""The work of a process. It calls its argument when it is ready to start, and returns latencies."""


def _process(work: Work, barrier: Any, results: Any) -> None:
    try:
        results.put((work(barrier.wait), CLOCK.now()))
    except Exception:
        barrier.abort()
        raise
    barrier.wait()  # an exit takes CPU time from the others, and closes the connections of a rank


def _run(works: Sequence[Work]) -> tuple[float, list[float]]:
    """Runs each work in a process. Returns the seconds from their common start until the last has ended, and all latencies."""
    barrier, results = CONTEXT.Barrier(len(works) + 1), CONTEXT.Queue()
    processes = [CONTEXT.Process(target=_process, args=(work, barrier, results), daemon=True) for work in works]
    for process in processes:
        process.start()
    barrier.wait()
    begun = CLOCK.now()
    barrier.wait()
    finished = [results.get() for _ in processes]
    for process in processes:
        process.join()
    return max(end for _, end in finished) - begun, sorted(each for latencies, _ in finished for each in latencies)


def measure(ports: Sequence[int], operation: str, clients: int, count: int) -> tuple[float, float, float]:
    """Returns the operations per second, and the median and 99th percentile latency in milliseconds."""
    parts = [list(range(number * 2, clients, PROCESSES * 2)) for number in range(PROCESSES)]
    parts = [[client for first in part for client in (first, first + 1)] for part in parts]
    seconds, times = _run([partial(_clients, ports, part, operation, count) for part in parts])
    return len(times) / seconds, 1000 * times[len(times) // 2], 1000 * times[len(times) * 99 // 100]


def measure_groups(port: int, ranks: int) -> float:
    """Returns the seconds until all ranks have connected, and finished `init_process_group` and GROUPS `new_group`."""
    return _run([partial(_rank, port, rank, ranks) for rank in range(ranks)])[0]


def measure_addresses(ports: Sequence[int], ranks: int, pids: Sequence[int]) -> list[float]:
    """Returns the CPU time of each of these processes for one large group."""
    before = [cpu_seconds(pid) for pid in pids]
    _run([partial(_exchange_addresses, ports, range(first, ranks, PROCESSES), ranks) for first in range(PROCESSES)])
    return [cpu_seconds(pid) - used for pid, used in zip(pids, before, strict=True)]


@contextmanager
def own_server(_name: str) -> Iterator[int]:
    """Runs torch's own server in a separate process."""
    with _server_process() as (port, _):
        yield port


@contextmanager
def _server_process() -> Iterator[tuple[int, int]]:
    port, end = CONTEXT.SimpleQueue(), CONTEXT.Event()
    process = CONTEXT.Process(target=_serve, args=(port, end), daemon=True)
    process.start()
    assert process.pid is not None
    yield port.get(), process.pid
    end.set()
    process.join()


def _serve(port: Any, end: Any) -> None:
    store = dist.TCPStore("127.0.0.1", 0, is_master=True, timeout=TIMEOUT, wait_for_workers=False)
    port.put(store.port)
    end.wait()


@contextmanager
def _only_server(job: str, _count: int) -> Iterator[list[int]]:
    with own_server(job) as port:
        yield [port]


@contextmanager
def _endpoints(cluster: RaftkvCluster, job: str, count: int) -> Iterator[list[int]]:
    with ExitStack() as stack:
        yield [stack.enter_context(endpoint(",".join(cluster.endpoints), job)) for _ in range(count)]


def _operations_table(servers: Sequence[Serve], clients: int, count: int, rounds: int) -> Iterator[str]:
    yield "| | torch, per second | p50 ms | p99 ms | raftkv, per second | p50 ms | p99 ms |"
    yield "|---|---|---|---|---|---|---|"
    for row in ROWS:
        samples: list[list[tuple[float, float, float]]] = [[] for _ in servers]
        for number in range(rounds):
            print(f"{row.label}: round {number + 1} of {rounds}", file=sys.stderr)
            for serve, own in zip(servers, samples, strict=True):
                with serve(f"{row.operation}-{row.endpoints}-{number}", row.endpoints) as ports:
                    own.append(measure(ports, row.operation, clients, count))
        medians = [map(statistics.median, zip(*own, strict=True)) for own in samples]
        cells = [f"{rate:,.0f} | {median:.2f} | {tail:.2f}" for rate, median, tail in medians]
        yield f"| {row.label} | {' | '.join(cells)} |"


def _groups_table(servers: Sequence[Serve], worlds: Sequence[int], rounds: int) -> Iterator[str]:
    yield f"| `init_process_group` and {GROUPS} `new_group` | torch, seconds | raftkv, seconds | times slower |"
    yield "|---|---|---|---|"
    for ranks in worlds:
        samples: list[list[float]] = [[] for _ in servers]
        for number in range(rounds):
            print(f"{ranks} ranks: round {number + 1} of {rounds}", file=sys.stderr)
            for serve, own in zip(servers, samples, strict=True):
                with serve(f"groups-{ranks}-{number}", 1) as (port,):
                    own.append(measure_groups(port, ranks))
        theirs, ours = map(statistics.median, samples)
        yield f"| {ranks} ranks | {theirs:.2f} | {ours:.2f} | {ours / theirs:.2f} |"


def _addresses_table(cluster: RaftkvCluster, worlds: Sequence[int], rounds: int) -> Iterator[str]:
    yield "| the addresses of one group, CPU seconds | torch's server | three members | one endpoint | their share of torch's |"
    yield "|---|---|---|---|---|"
    members = [node.process.pid for node in cluster.nodes]
    for ranks in worlds:
        samples = []
        for number in range(rounds):
            print(f"addresses of {ranks} ranks: round {number + 1} of {rounds}", file=sys.stderr)
            with _server_process() as (port, pid):
                (theirs,) = measure_addresses([port], ranks, [pid])
            with ExitStack() as stack:
                start = partial(endpoint_process, ",".join(cluster.endpoints), f"addresses-{ranks}-{number}")
                ports, pids = zip(*(stack.enter_context(start()) for _ in range(0, ranks, RANKS_PER_NODE)), strict=True)
                used = measure_addresses(ports, ranks, [*members, *pids])
            of_members = sum(used[: len(members)])
            of_endpoint = statistics.median(used[len(members) :])
            samples.append((theirs, of_members, of_endpoint, (of_members + of_endpoint) / theirs))
        yield f"| {ranks} ranks | {' | '.join(f'{statistics.median(column):.2f}' for column in zip(*samples, strict=True))} |"


def main() -> None:
    """Prints the tables, and with --write inserts them into benchmarks/results/training.md."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.stores",
        description="Measure raftkv's TCPStore endpoint and torch's own server with torch's client.",
        epilog="example: python -m benchmarks.stores --clients 16 --count 1000",
    )
    parser.add_argument("--clients", type=int, default=64, help="number of clients (default 64)")
    parser.add_argument("--count", type=int, default=100, help="operations of each client (default 100)")
    parser.add_argument(
        "--ranks", type=int, nargs="*", default=[8, 16], help="sizes of the groups; 64 overload two CPUs (default 8 16)"
    )
    parser.add_argument(
        "--large",
        type=int,
        nargs="*",
        default=[256, 512],
        help="sizes of groups that only exchange addresses (default 256 512)",
    )
    parser.add_argument("--rounds", type=int, default=3, help="measurements for each median (default 3)")
    parser.add_argument("--write", action="store_true", help="insert the tables into benchmarks/results/training.md")
    options = parser.parse_args()
    CONTEXT.set_forkserver_preload(["torch.distributed", "raftkv_chaos.rigs.raftkv"])
    method = f"{options.clients} clients, {options.count} operations each; medians of {options.rounds} alternating rounds"
    lines = [f"{method}; {os.cpu_count()} CPUs.", ""]
    with tempfile.TemporaryDirectory() as folder, RaftkvCluster(Path(folder), size=3) as cluster:
        servers: list[Serve] = [_only_server, partial(_endpoints, cluster)]
        lines += _operations_table(servers, options.clients, options.count, options.rounds)
        if options.ranks:
            lines += ["", *_groups_table(servers, options.ranks, options.rounds)]
        if options.large:
            lines += ["", *_addresses_table(cluster, options.large, options.rounds)]
    print("\n".join(lines))
    if options.write:
        write_section(TRAINING_RESULTS, "stores", "\n".join(lines))
    nccl_options.report(options.rounds, write=options.write)


if __name__ == "__main__":
    main()
