"""Measures watches, locks and leases: changes that reach many watchers, a lock that is passed between clients, and puts while many
leases expire.
"""

from benchmarks.bench import Bench
from benchmarks.figures import Quantity, Row
from raftkv_chaos.rigs.server_cluster import ServerCluster

WRITERS = 100
WATCHERS = (500, 1000)
EVENTS = Quantity("Events that reach watchers of one prefix", "1/s", more_is_better=True)
DELAY = Quantity("From a write's call to its event, median, while 100 clients write", "ms", more_is_better=False)
REACH = Quantity("From a put's call to its event at the last watcher, median", "ms", more_is_better=False)
REACH_TAIL = Quantity("From a put's call to its event at the last watcher, 99th percentile", "ms", more_is_better=False)

CONTENDERS = (2, 8)
"""The number of clients that pass the lock on, each with its own connection and the lock recipe of etcd's client."""
HAND_OVERS = Quantity("Lock handed over", "1/s", more_is_better=True)

LEASES = 10_000
"""The number of leases that expire at about the same time, each with a key."""
EXPIRY_CLIENTS = 100
EXPIRY_S = 14.0
"""Long enough for both targets, which revoke about 1,000 leases per second."""
EXPIRY_LABEL = "10,000 leases expire, 1,000 puts a second"
EXPIRY_TAIL = Quantity("Latency of puts while leases expire, 99th percentile", "ms", more_is_better=False)


def run_watches(bench: Bench, *, rounds: int, seconds: float) -> None:
    """Measures how fast changes reach many watchers: under load, and after a single put."""

    def measure(cluster: ServerCluster, number: int) -> None:
        for watchers in WATCHERS:
            stats = bench.run_load(cluster, "fanout", f"-writers={WRITERS}", clients=watchers, seconds=seconds)
            if stats is not None:
                label = f"{watchers:,} watchers, {WRITERS} writers"
                bench.figures.add(Row(EVENTS, label), cluster.target, stats.per_second, round_number=number)
                bench.figures.add(Row(DELAY, label), cluster.target, stats.p50_ms, round_number=number)
        stats = bench.run_load(cluster, "reach", clients=WATCHERS[-1], seconds=seconds)
        if stats is not None:
            label = f"{WATCHERS[-1]:,} watchers, 1 writer"
            bench.figures.add(Row(REACH, label), cluster.target, stats.p50_ms, round_number=number)
            bench.figures.add(Row(REACH_TAIL, label), cluster.target, stats.p99_ms, round_number=number)

    bench.repeat("watches", rounds, measure)


def run_locks(bench: Bench, *, rounds: int, seconds: float) -> None:
    """Measures how often a lock is passed on."""

    def measure(cluster: ServerCluster, number: int) -> None:
        for contenders in CONTENDERS:
            stats = bench.run_load(cluster, "lock", f"-conns={contenders}", clients=contenders, seconds=seconds)
            if stats is not None:
                row = Row(HAND_OVERS, f"{contenders} contenders")
                bench.figures.add(row, cluster.target, stats.per_second, round_number=number)

    bench.repeat("locks", rounds, measure)


def run_storms(bench: Bench, *, rounds: int) -> None:
    """Measures puts while leases expire."""

    def measure(cluster: ServerCluster, number: int) -> None:
        stats = bench.run_load(cluster, "storm", f"-keys={LEASES}", clients=EXPIRY_CLIENTS, seconds=EXPIRY_S)
        if stats is not None:
            bench.figures.add(Row(EXPIRY_TAIL, EXPIRY_LABEL), cluster.target, stats.p99_ms, round_number=number)

    bench.repeat("storm", rounds, measure)
