"""Runs the cases. The members of all targets run side by side and take turns, because the speed of a machine changes."""

import gc
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPException
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import grpc
import psutil

from benchmarks.aged_store import WrongAnswerError
from benchmarks.bench import Bench
from benchmarks.features.catalog import ON_ZOOKEEPER, Cell, Plan
from benchmarks.features.trial import Case, Store, Trial
from benchmarks.figures import INTERPRETED, REFERENCE, Quantity, Row
from benchmarks.load import ToolMissingError
from benchmarks.zookeeper import MAIN, zookeeper
from raftkv.errors import RaftKVError
from raftkv_chaos.rigs.calls import CallFailedError

FACTORS = (1, 10)
WARM_UP_FACTOR = 5
"""Java compiles ZooKeeper's code while it runs, so each of its cases first runs unmeasured, with this many times the repeats."""
CPU = Quantity("CPU time of client and server", "ms", more_is_better=False)
WALL = Quantity("Wall time", "ms", more_is_better=False)

_FAILURES = (
    WrongAnswerError,
    CallFailedError,
    RaftKVError,
    grpc.RpcError,
    HTTPException,
    OSError,
    LookupError,  # this and the next two: a response has an unexpected form
    ValueError,
    StopIteration,
)


class _Server(NamedTuple):
    endpoint: str
    pid: int
    store: Store | None = None


def cell_row(quantity: Quantity, cell: Cell, factor: int) -> Row:
    """Returns the row of the figures that has the samples of a cell at one size. Those of every peer stand under REFERENCE."""
    return Row(quantity, f"{cell.feature}, {cell.interface}, {factor}")


def run_features(bench: Bench, plan: Plan, *, rounds: int) -> None:
    """Measures each size on new members in each round."""
    with _zookeeper(bench, plan) as peer:
        for number, factor in product(range(1, rounds + 1), FACTORS):
            bench.log(f"features {number} of {rounds}: {plan.keys * factor:,} keys")
            with ExitStack() as stack:
                servers = {}
                for target in bench.targets_of(number):
                    if target.target != INTERPRETED:
                        cluster = stack.enter_context(bench.cluster(target, f"features{number}-{factor}", size=1))
                        store = Store(cluster, plan.keys * factor)
                        servers[target.target] = _Server(cluster.endpoints[0], cluster.nodes[0].process.pid, store)
                _run_cells(bench, plan, servers, peer, factor=factor, round_number=number)


def _run_cells(
    bench: Bench, plan: Plan, servers: dict[str, _Server], peer: _Server | None, *, factor: int, round_number: int
) -> None:
    trials: dict[tuple[str, Case], Trial] = {}  # rows with the same peer share its trial
    for cell, target in product(plan.cells(), servers):
        server, case = servers[target], cell.case
        if target == REFERENCE:
            if cell.peer is None:
                continue
            name, case = cell.peer
            if name == ON_ZOOKEEPER:
                if peer is None:
                    continue
                server = peer
        size = plan.size(cell.feature) * factor
        try:
            if (target, case) not in trials:
                trials[target, case] = _trial(bench, case, server, size=size, repeats=plan.repeats)
        except _FAILURES as error:
            bench.failed(f"{target}: {cell.feature}, {cell.interface}, size {size:,}", WrongAnswerError(repr(error)))
            continue
        trial = trials[target, case]
        for quantity, value in ((CPU, trial.cpu_ms), (WALL, trial.wall_ms)):
            bench.figures.add(cell_row(quantity, cell, factor), target, value, round_number=round_number)


def _trial(bench: Bench, case: Case, server: _Server, *, size: int, repeats: int) -> Trial:
    gc.collect()  # no trial pays for the garbage of another
    with TemporaryDirectory(dir=bench.directory) as directory:
        trial = Trial(
            endpoint=server.endpoint, pid=server.pid, member=server.store, directory=Path(directory), size=size, repeats=repeats
        )
        case(trial)
    return trial


@contextmanager
def _zookeeper(bench: Bench, plan: Plan) -> Iterator[_Server | None]:
    """Yields None if no row needs ZooKeeper, or if it is not installed."""
    cases = {cell.feature: cell.peer[1] for cell in plan.cells() if cell.peer and cell.peer[0] == ON_ZOOKEEPER}
    server = None
    with ExitStack() as stack:
        if cases and any(target.target == REFERENCE for target in bench.targets):
            try:
                (endpoint,) = stack.enter_context(zookeeper(bench.directory / "ZooKeeper", 1))
            except ToolMissingError as error:
                bench.failed(ON_ZOOKEEPER, error)
            else:
                server = _Server(endpoint, next(child.pid for child in psutil.Process().children() if MAIN in child.cmdline()))
                for feature, case in cases.items():
                    _trial(bench, case, server, size=plan.size(feature), repeats=plan.repeats * WARM_UP_FACTOR)
        yield server
