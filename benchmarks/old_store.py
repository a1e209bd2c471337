"""Measures the CPU time and peak memory of one member for each request on an old store (`aged_store`), at N and at 10 N.

A cell is one request on one store. The members of both targets and both sizes run side by side and take turns, sample by sample, because
the speed of a machine changes from minute to minute. A cell is slow if it needs more than 1.5 times the CPU time of the reference, and it
grows if its CPU time grows more than 1.5 times as fast as its answer.
"""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import product
from statistics import fmean, median
from typing import NamedTuple

import grpc

from benchmarks.aged_store import SHAPES, TRANSACTIONS, AgedStore, WrongAnswerError
from benchmarks.bench import Bench
from benchmarks.figures import INTERPRETED, TARGET, Figures, Quantity, Row
from benchmarks.machine import cpu_seconds, peak_resident_bytes, reset_peak_resident_bytes, wait_until_idle
from benchmarks.report import MISSING, markdown_table, ratio_cell, rounded, with_failures
from raftkv._runtime.clock import SystemClock
from raftkv_chaos.rigs.calls import CallFailedError

FACTORS = {"N": 1, "10 N": 10}
TOLERANCE = 1.5
READ_SAMPLES = 5
WRITE_SAMPLES = 3
REPEAT_S = 0.05
"""One sample repeats a read for at least this time."""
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
    average: Callable[[list[float]], float] = median
    """Of the samples' CPU times. A median would hide the compactions that only some samples of many writes cause."""
    waits: bool = False
    """Whether a sample mostly waits. Then the members take it at the same time."""


REQUESTS = {
    "get": Request("get", AgedStore.get),
    "list": Request("list", AgedStore.list_all),
    "pages": Request("paged list", AgedStore.list_in_pages),
    "count": Request("count", AgedStore.count),
    "revision": Request("old revision", AgedStore.list_old_revision),
    "watch": Request("watch catch-up", AgedStore.catch_up),
    "prev": Request("catch-up with prev_kv", partial(AgedStore.catch_up, prev_kv=True)),
    "checksum": Request("checksum", AgedStore.checksum),
    "backup": Request("backup", partial(AgedStore.backup, file_format="raftkv")),
    "etcdctl": Request("backup for etcdctl", partial(AgedStore.backup, file_format="etcd")),
    "txn": Request("transaction", AgedStore.transactions, writes=TRANSACTIONS, average=fmean),
    "delete": Request("delete of a range", AgedStore.delete_range, writes=1, prepare=AgedStore.prepare_delete),
    "expiry": Request("mass expiry", AgedStore.expire, writes=1, prepare=AgedStore.prepare_expiry, waits=True),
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


class _Member(NamedTuple):
    target: str
    factor: str
    pid: int
    store: AgedStore


class _Sample(NamedTuple):
    cpu_ms: float
    peak_mib: float
    answer: int


def run_old_store(bench: Bench, cells: Cells, *, rounds: int) -> None:
    """Measures each store on new members in each round."""
    for number, name in product(range(1, rounds + 1), cells.stores):
        bench.log(f"old store {number} of {rounds}: {STORES[name]}")
        step = "filling"
        with ExitStack() as stack:
            try:
                members = _filled_members(bench, stack, name, cells.size)
                for request in cells.rows():
                    step = request.label
                    for member, values in zip(members, _measure(members, request), strict=True):
                        for quantity, value in values.items():
                            row = cell_row(quantity, name, request, member.factor)
                            bench.figures.add(row, member.target, value, round_number=number)
            except (CallFailedError, WrongAnswerError, grpc.RpcError) as error:
                bench.failed(f"{step}, {STORES[name]}", error)


def cell_row(quantity: Quantity, store: str, request: Request, factor: str) -> Row:
    """Returns the row of the figures that has the samples of a cell at one size."""
    return Row(quantity, f"{request.label}, {STORES[store]}, {factor}")


def _filled_members(bench: Bench, stack: ExitStack, store: str, size: int) -> list[_Member]:
    members = []
    for (factor, multiple), target in product(FACTORS.items(), bench.targets):
        if target.target != INTERPRETED:
            node = stack.enter_context(bench.cluster(target, f"old{multiple}", size=1)).nodes[0]
            client = stack.enter_context(closing(AgedStore(node.caller, SHAPES[STORES[store]](size * multiple))))
            client.fill()
            members.append(_Member(target.target, factor, node.process.pid, client))
    return members


def _measure(members: list[_Member], request: Request) -> Iterator[dict[Quantity, float]]:
    """Returns the figures of each member."""
    wait_until_idle([member.pid for member in members])
    with ThreadPoolExecutor(len(members) if request.waits else 1) as threads:
        turns = [
            list(threads.map(partial(_sample, request), members))
            for _ in range(WRITE_SAMPLES if request.writes else READ_SAMPLES)
        ]
    for samples in zip(*turns, strict=True):
        cpu_ms = request.average([sample.cpu_ms for sample in samples])
        yield {CPU: cpu_ms, MEMORY: max(sample.peak_mib for sample in samples), ANSWER: samples[0].answer}


def _sample(request: Request, member: _Member) -> _Sample:
    request.prepare(member.store)
    if request.writes and not request.waits:
        wait_until_idle([member.pid])
    reset_peak_resident_bytes(member.pid)
    used_s, end = cpu_seconds(member.pid), CLOCK.now() + REPEAT_S
    answer, count = request.run(member.store), request.writes or 1
    if request.writes:
        wait_until_idle([member.pid])
    while not request.writes and CLOCK.now() < end:
        request.run(member.store)
        count += 1
    return _Sample((cpu_seconds(member.pid) - used_s) * 1000 / count, peak_resident_bytes(member.pid) / 2**20, answer)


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
    return with_failures(figures, [*tables, *_speed_summary(figures, cells), *_growth_summary(figures, cells)])


def _columns(figures: Figures, store: str, request: Request) -> Iterator[str]:
    def both(row: Row) -> list[str]:
        spreads = [figures.spread(row, target) for target in (figures.reference, TARGET)]
        return [MISSING if spread is None else rounded(spread.middle) for spread in spreads]

    for factor in FACTORS:
        row = cell_row(CPU, store, request, factor)
        yield from both(row)
        yield ratio_cell(figures, row)
    for factor in FACTORS:
        yield " / ".join(both(cell_row(MEMORY, store, request, factor)))


def _speed_summary(figures: Figures, cells: Cells) -> list[str]:
    ratios: list[float] = []
    slow = []
    for store, request in product(cells.stores, cells.rows()):
        found = {factor: figures.advantage(cell_row(CPU, store, request, factor)) for factor in FACTORS}
        middles = {factor: ratio.middle for factor, ratio in found.items() if ratio}
        ratios += middles.values()
        if sizes := [f"{1 / ratio:.1f} times at {factor}" for factor, ratio in middles.items() if ratio < 1 / TOLERANCE]:
            slow.append(f"{request.label}, {STORES[store]}: {', '.join(sizes)}")
    better = sum(ratio > 1 for ratio in ratios)
    return [
        f"{TARGET} needs less CPU time than {figures.reference} in {better} of {len(ratios)} measurements.",
        _listed(f"Cells that need more than {TOLERANCE} times the CPU time of {figures.reference}", slow),
    ]


def _growth_summary(figures: Figures, cells: Cells) -> list[str]:
    """Lists all cells that grow. Those that grow in the reference, too, stand apart, because the machine's caches may be the cause."""
    peer = figures.reference
    alone: list[str] = []
    shared: list[str] = []
    for store, request in product(cells.stores, cells.rows()):
        cpu, answer = (_growth(figures, quantity, store, request, TARGET) for quantity in (CPU, ANSWER))
        if not cpu or not answer or cpu <= TOLERANCE * answer:
            continue
        peer_cpu = _growth(figures, CPU, store, request, peer)
        line = f"{request.label}, {STORES[store]}: {cpu:.1f} times the CPU time for {answer:.1f} times the answer"
        cells_of_kind = shared if peer_cpu and cpu <= TOLERANCE * peer_cpu else alone
        cells_of_kind.append(f"{line} ({peer}: {peer_cpu:.1f} times)" if peer_cpu else line)
    title = f"Cells whose CPU time grows more than {TOLERANCE} times as fast as"
    return [_listed(f"{title} their answer and as {peer}'s time", alone), _listed(f"{title} their answer only", shared)]


def _listed(title: str, lines: list[str]) -> str:
    return "\n".join([f"{title}:", "", *(f"- {line}" for line in lines)]) if lines else f"{title}: none."


def _growth(figures: Figures, quantity: Quantity, store: str, request: Request, target: str) -> float | None:
    small, large = (figures.spread(cell_row(quantity, store, request, factor), target) for factor in FACTORS)
    return large.middle / small.middle if small and large else None
