"""Runs the workloads on new three-node clusters of both targets alternately, never at the same time.

New clusters keep rounds independent, and alternating distributes other load of the machine over both targets.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks.bench import Bench
from benchmarks.figures import Quantity, Row
from benchmarks.load import Load, LoadFailedError, LoadStats
from benchmarks.machine import cpu_seconds
from raftkv_chaos.rigs.server_cluster import ServerCluster

SMALL_STORE_KEYS = 10_000
WARM_UP_S = 2.0
WARM_UP_CLIENTS = 50

THROUGHPUT = Quantity("Requests", "1/s", more_is_better=True)
TAIL_LATENCY = Quantity("Latency, 99th percentile", "ms", more_is_better=False)
CPU = Quantity("CPU time of the three servers per 100,000 requests", "s", more_is_better=False)


@dataclass(frozen=True, slots=True)
class EtcdloadWorkload:
    """An operation of etcdload with a number of clients."""

    operation: str
    clients: int

    @property
    def label(self) -> str:
        """The label in the tables."""
        return f"{self.operation}, {self.clients} client{'s' if self.clients > 1 else ''}"


def workloads(operations: Sequence[str], clients: Sequence[int]) -> list[EtcdloadWorkload]:
    """Returns each operation with each number of clients."""
    return [EtcdloadWorkload(operation, count) for operation in operations for count in clients]


def run_rounds(bench: Bench, plan: Sequence[EtcdloadWorkload], *, rounds: int, seconds: float) -> None:
    """Runs all workloads in each round."""
    for number in range(1, rounds + 1):
        for target in bench.targets_of(number):
            bench.log(f"round {number} of {rounds}: {target.target}, {len(plan)} workloads of {seconds:g} s")
            with bench.cluster(target, f"round{number}") as cluster:
                warm_up(cluster, bench.load)
                for workload in plan:
                    measure(bench, cluster, workload, seconds=seconds, round_number=number)


def warm_up(cluster: ServerCluster, load: Load) -> None:
    """Fills the small key space, so that reads find keys, and warms up clients and servers."""
    load.run("load", cluster.endpoints, clients=10, seconds=WARM_UP_S, options=[f"-keys={SMALL_STORE_KEYS}"])
    load.run("mixed", cluster.endpoints, clients=WARM_UP_CLIENTS, seconds=WARM_UP_S)


def measure(bench: Bench, cluster: ServerCluster, workload: EtcdloadWorkload, *, seconds: float, round_number: int) -> None:
    """Measures one workload on one cluster. A failure is added to the report."""
    before = servers_cpu_seconds(cluster)
    try:
        stats = bench.load.run(workload.operation, cluster.endpoints, clients=workload.clients, seconds=seconds)
    except LoadFailedError as error:
        bench.failed(cluster.target, error)
        return
    used = (servers_cpu_seconds(cluster) - before) / stats.requests * 100_000
    for quantity, value in (*samples(stats), (CPU, used)):
        bench.figures.add(Row(quantity, workload.label), cluster.target, value, round_number=round_number)
    if stats.errors:  # errors can make the throughput seem better than it is
        bench.figures.failures.append(
            f"{cluster.target}: {workload.label}: {stats.errors} errors and {stats.requests} responses"
        )


def samples(stats: LoadStats) -> list[tuple[Quantity, float]]:
    """Returns the statistics of the clients by quantity."""
    return [(THROUGHPUT, stats.per_second), (TAIL_LATENCY, stats.p99_ms)]


def servers_cpu_seconds(cluster: ServerCluster) -> float:
    """Returns the CPU time that all nodes have used so far."""
    return sum(cpu_seconds(node.process.pid) for node in cluster.nodes)
