"""`python -m benchmarks`: measures, prints, and with --write updates docs/benchmarks.md."""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks import machine
from benchmarks.bench import Bench
from benchmarks.chart import latency_chart
from benchmarks.coordination import run_locks, run_storms, run_watches
from benchmarks.failover import run_failovers
from benchmarks.figures import Figures
from benchmarks.large_store import run_large_store
from benchmarks.load import LoadFailedError, ToolMissingError, build
from benchmarks.report import document, tables
from benchmarks.rounds import run_rounds, workloads
from benchmarks.saturation import LatencyAtRate, run_saturation
from benchmarks.scale import run_scale
from raftkv.testing.processes import ProcessEndedError
from raftkv_chaos.rigs.etcd import EtcdCluster
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.server_cluster import NotReadyError, ServerCluster

ROOT = Path(__file__).parent.parent
PROGRAM = ROOT / "build" / "etcdload"
DOCUMENT = ROOT / "docs" / "benchmarks.md"
FIRST_KEPT_SECTION = "## What limits the rate"
"""A run replaces the page up to here. What follows is written by hand."""
CHART = ROOT / "docs" / "latency.svg"
TARGETS: dict[str, type[ServerCluster]] = {"etcd": EtcdCluster, "raftkv": RaftkvCluster}
OPERATIONS = ("put", "range", "srange", "txn", "mixed", "scan", "count", "page", "keepalive", "renew")
PARTS = ("rounds", "failover", "scale", "store", "storm", "watches", "locks", "offered")

EXAMPLES = """\
examples:
  python -m benchmarks --quick                                        all parts, in about two minutes
  python -m benchmarks --parts rounds --operations put range --rounds 5
  python -m benchmarks --parts watches locks --targets raftkv
"""


@dataclass(frozen=True, slots=True)
class RunSize:
    """The size of a run. QUICK takes about two minutes, the default about twenty."""

    rounds: int = 3
    seconds: float = 5.0
    clients: tuple[int, ...] = (1, 100, 500)
    kills: int = 10
    keys: int = 1_000_000
    rates: tuple[int, ...] = (500, 1000, 2000, 3000, 4000, 6000, 8000, 10_000, 12_000)

    def describe(self) -> str:
        """Returns the settings as a line of the report."""
        return (
            f"rounds: {self.rounds}; seconds for each workload: {self.seconds:g}; losses of the leader: {self.kills} each way"
        )


QUICK = RunSize(rounds=1, seconds=2.0, clients=(1, 100), kills=3, keys=100_000, rates=(500, 2000, 4000, 8000))


def main() -> int:
    """Returns exit status 2 if the load generator cannot be built, otherwise 0."""
    options = _parser().parse_args()
    size = _size(options)
    try:
        load = build(PROGRAM)
    except ToolMissingError as error:
        sys.stderr.write(f"{error}\n")
        return 2
    with tempfile.TemporaryDirectory(prefix="raftkv-bench-", dir=options.directory) as directory:
        facts = machine.facts(Path(directory))
        bench = Bench([TARGETS[name] for name in options.targets], load, Path(directory))
        curves = _measure(bench, size, options.parts, options.operations)
    print("\n".join([*facts, size.describe(), "", tables(bench.figures)]))
    if options.write:
        _write(bench.figures, curves, facts, size)
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description="Measure raftkv and etcd on this machine.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--quick", action="store_true", help="fewer and shorter runs")
    parser.add_argument("--rounds", type=int, help="number of rounds (default 3, quick 1)")
    parser.add_argument("--seconds", type=float, help="duration of each workload (default 5, quick 2)")
    parser.add_argument("--keys", type=int, help="keys of the large store (default 1,000,000, quick 100,000)")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="what to measure (default: all)")
    parser.add_argument("--operations", nargs="+", choices=OPERATIONS, default=OPERATIONS, help="workloads of the rounds")
    parser.add_argument(
        "--targets", nargs="+", choices=tuple(TARGETS), default=tuple(TARGETS), help="clusters to measure (default: both)"
    )
    parser.add_argument("--directory", type=Path, help="folder for the servers' data (default: a temporary folder)")
    parser.add_argument("--write", action="store_true", help="also write docs/benchmarks.md and its chart")
    return parser


def _size(options: argparse.Namespace) -> RunSize:
    size = QUICK if options.quick else RunSize()
    return replace(
        size, rounds=options.rounds or size.rounds, seconds=options.seconds or size.seconds, keys=options.keys or size.keys
    )


def _measure(bench: Bench, size: RunSize, parts: Sequence[str], operations: Sequence[str]) -> dict[str, list[LatencyAtRate]]:
    """Runs the parts. Results are in the bench's figures, except the returned curves of the last part."""
    curves: dict[str, list[LatencyAtRate]] = {}
    for part in parts:
        try:
            if part == "rounds":
                run_rounds(bench, workloads(operations, size.clients), rounds=size.rounds, seconds=size.seconds)
            elif part == "failover":
                run_failovers(bench, kills=size.kills)
            elif part == "scale":
                run_scale(bench, keys=size.keys, seconds=size.seconds)
            elif part == "store":
                run_large_store(bench, keys=size.keys)
            elif part == "storm":
                run_storms(bench, rounds=size.rounds)
            elif part == "locks":
                run_locks(bench, rounds=size.rounds, seconds=size.seconds)
            elif part == "watches":
                run_watches(bench, rounds=size.rounds, seconds=size.seconds)
            else:
                curves = run_saturation(bench, rates=size.rates, seconds=size.seconds)
        except (LoadFailedError, NotReadyError, ProcessEndedError) as error:
            bench.failed(part, error)
    return curves


def _write(figures: Figures, curves: dict[str, list[LatencyAtRate]], facts: list[str], size: RunSize) -> None:
    DOCUMENT.parent.mkdir(exist_ok=True)
    if curves:
        CHART.write_text(latency_chart(curves))
    text = document(figures, facts=facts, settings=size.describe(), chart=CHART.name if curves else None)
    kept = DOCUMENT.read_text().partition(FIRST_KEPT_SECTION) if DOCUMENT.exists() else ("", "", "")
    DOCUMENT.write_text(f"{text.rstrip()}\n\n{kept[1]}{kept[2]}".rstrip() + "\n")


if __name__ == "__main__":
    sys.exit(main())
