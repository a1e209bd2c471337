"""Measures the CPU time and peak memory of one member for each request on an old store (`aged_store`), at N and at 10 N.

A cell is one request on one store. It is slow if it needs more than 1.5 times the CPU time of the reference, and it grows if its CPU
time grows more than 1.5 times as fast as its answer.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import product

import grpc

from benchmarks.aged_store import SHAPES, TRANSACTIONS, AgedStore, WrongAnswerError
from benchmarks.bench import Bench
from benchmarks.figures import INTERPRETED, TARGET, Figures, Quantity, Row
from benchmarks.machine import cpu_seconds, peak_resident_bytes, reset_peak_resident_bytes
from benchmarks.report import MISSING, markdown_table, rounded, with_failures
from raftkv.clock import SystemClock
from raftkv_chaos.rigs.calls import CallFailedError
from raftkv_chaos.rigs.server_cluster import ServerCluster

FACTORS = {"N": 1, "10 N": 10}
TOLERANCE = 1.5
REPEAT_S = 0.4
"""A read is repeated for at least this time."""
DEFERRED_S = 0.15
"""Both targets write changes to their tables up to 0.1 s after the response. That work counts."""
IDLE_SHARE = 0.05
"""A member that uses less of a core has finished its background work."""
MAX_IDLE_POLLS = 100
CLOCK = SystemClock()

CPU = Quantity("CPU time", "ms", more_is_better=False)
MEMORY = Quantity("Peak memory", "MiB", more_is_better=False)
ANSWER = Quantity("Size of the answer", "items", more_is_better=False)


@dataclass(frozen=True, slots=True)
class Request:
    """A row of the tables."""

    label: str
    run: Callable[[AgedStore], int]
    writes: int = 0
    """The number of requests in one `run` that changes the store, and so runs once. 0: it can be repeated."""
    prepare: Callable[[AgedStore], None] = lambda _: None


REQUESTS = {
    "get": Request("get", AgedStore.get),
    "list": Request("list", AgedStore.list_all),
    "pages": Request("paged list", AgedStore.list_in_pages),
    "count": Request("count", AgedStore.count),
    "revision": Request("old revision", AgedStore.list_old_revision),
    "watch": Request("watch catch-up", AgedStore.catch_up),
    "backup": Request("backup", partial(AgedStore.backup, file_format="raftkv")),
    "etcdctl": Request("backup for etcdctl", partial(AgedStore.backup, file_format="etcd")),
    "txn": Request("transaction", AgedStore.transactions, writes=TRANSACTIONS),
    "delete": Request("delete of a range", AgedStore.delete_range, writes=1),
    "expiry": Request("mass expiry", AgedStore.expire, writes=1, prepare=AgedStore.prepare_expiry),
}
"""By their names on the command line, in the order in which they run: those that change the store are last."""
STORES = {"large": "large values", "versions": "many versions", "churn": "after churn"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Cells:
    """The cells of a run: each of `requests` on each of `stores`."""

    stores: Sequence[str] = tuple(STORES)
    requests: Sequence[str] = tuple(REQUESTS)
    size: int = 100
    """N."""

    def rows(self) -> list[Request]:
        """Returns the requests in the order in which they run."""
        return [request for name, request in REQUESTS.items() if name in self.requests]


def run_old_store(bench: Bench, cells: Cells, *, rounds: int) -> None:
    """Measures each store at both sizes, on a new member of each target in turn."""
    targets = [target for target in bench.targets if target.target != INTERPRETED]
    for number, name, factor, target in product(range(1, rounds + 1), cells.stores, FACTORS, targets):
        shape = SHAPES[STORES[name]](cells.size * FACTORS[factor])
        bench.log(f"old store {number} of {rounds}: {target.target}, {STORES[name]}, {factor}")
        with bench.cluster(target, "old", size=1) as cluster, closing(AgedStore(cluster.nodes[0].caller, shape)) as store:
            try:
                store.fill()
                for request in cells.rows():
                    for quantity, value in _measure(cluster, store, request).items():
                        bench.figures.add(cell_row(quantity, name, request, factor), target.target, value, round_number=number)
            except (CallFailedError, WrongAnswerError, grpc.RpcError) as error:
                bench.failed(f"{target.target}, {STORES[name]}, {factor}", error)


def cell_row(quantity: Quantity, store: str, request: Request, factor: str) -> Row:
    """Returns the row of the figures that has the samples of a cell at one size."""
    return Row(quantity, f"{request.label}, {STORES[store]}, {factor}")


def _measure(cluster: ServerCluster, store: AgedStore, request: Request) -> dict[Quantity, float]:
    pid = cluster.nodes[0].process.pid
    _wait_until_idle(pid)
    request.prepare(store)
    reset_peak_resident_bytes(pid)
    used_s, end = cpu_seconds(pid), CLOCK.now() + REPEAT_S
    answer, count = request.run(store), request.writes or 1
    if request.writes:
        time.sleep(DEFERRED_S)
    while not request.writes and CLOCK.now() < end:
        request.run(store)
        count += 1
    return {CPU: (cpu_seconds(pid) - used_s) * 1000 / count, MEMORY: peak_resident_bytes(pid) / 2**20, ANSWER: answer}


def _wait_until_idle(pid: int) -> None:
    for _ in range(MAX_IDLE_POLLS):
        used_s = cpu_seconds(pid)
        time.sleep(DEFERRED_S)
        if cpu_seconds(pid) - used_s < IDLE_SHARE * DEFERRED_S:
            return


# --- the report ---------------------------------------------------------------------------------------------------------


def old_store_report(figures: Figures, cells: Cells) -> str:
    """Returns a table for each store, and the cells that are slow or grow."""
    peer = figures.reference
    head = [f"{peer}, N", f"{TARGET}, N", "ratio", f"{peer}, 10 N", f"{TARGET}, 10 N", "ratio", "MiB, N", "MiB, 10 N"]
    tables = [
        markdown_table(
            [
                [f"{STORES[store].capitalize()}: CPU time (ms)", *head],
                *([request.label, *_columns(figures, store, request)] for request in cells.rows()),
            ]
        )
        for store in cells.stores
    ]
    return with_failures(figures, [*tables, _verdict(figures, cells)])


def _columns(figures: Figures, store: str, request: Request) -> Iterator[str]:
    def both(row: Row) -> list[str]:
        spreads = [figures.spread(row, target) for target in (figures.reference, TARGET)]
        return [MISSING if spread is None else rounded(spread.middle) for spread in spreads]

    for factor in FACTORS:
        row = cell_row(CPU, store, request, factor)
        ratio = figures.advantage(row)
        yield from both(row)
        yield MISSING if ratio is None else f"{ratio.middle:.2f}"
    for factor in FACTORS:
        yield " / ".join(both(cell_row(MEMORY, store, request, factor)))


def _verdict(figures: Figures, cells: Cells) -> str:
    ratios: dict[str, float] = {}
    growing = []
    for store, request in product(cells.stores, cells.rows()):
        for row in (cell_row(CPU, store, request, factor) for factor in FACTORS):
            if ratio := figures.advantage(row):
                ratios[row.label] = ratio.middle
        cpu, answer = (_growth(figures, quantity, store, request) for quantity in (CPU, ANSWER))
        if cpu and answer and cpu > TOLERANCE * answer:
            growing.append(f"{request.label}, {STORES[store]} ({cpu:.1f} times for {answer:.1f} times the answer)")
    slow = [label for label, ratio in ratios.items() if ratio < 1 / TOLERANCE]
    better = sum(ratio > 1 for ratio in ratios.values())
    return (
        f"- {TARGET} needs less CPU time than {figures.reference} in {better} of {len(ratios)} measurements.\n"
        f"- More than {TOLERANCE} times as much: {'; '.join(slow) or 'none'}.\n"
        f"- Growing faster than the answer: {'; '.join(growing) or 'none'}."
    )


def _growth(figures: Figures, quantity: Quantity, store: str, request: Request) -> float | None:
    small, large = (figures.spread(cell_row(quantity, store, request, factor), TARGET) for factor in FACTORS)
    return large.middle / small.middle if small and large else None
