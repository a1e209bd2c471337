"""Measures the latency of one client while others list many keys."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from benchmarks.bench import Bench, leader_first
from benchmarks.figures import Quantity, Row
from benchmarks.load import LoadFailedError
from benchmarks.rounds import SMALL_STORE_KEYS
from raftkv_chaos.rigs.server_cluster import ServerCluster

LISTS = 500
LISTING_S = 5.0
POLITE_PER_SECOND = 100

POLITE = Quantity(f"Latency beside {LISTS} lists of {SMALL_STORE_KEYS:,} keys, 99th percentile", "ms", more_is_better=False)


def run_polite_client(bench: Bench, *, rounds: int) -> None:
    """Measures reads and writes of single keys at a fixed rate, at a leader that has all the lists to serve."""

    def measure(cluster: ServerCluster, number: int) -> None:
        bench.load.run("load", cluster.endpoints, clients=10, seconds=LISTING_S, options=[f"-keys={SMALL_STORE_KEYS}"])
        leader = leader_first(cluster)[:1]
        with ThreadPoolExecutor(1) as other:
            lists = other.submit(bench.load.run, "list", leader, clients=LISTS, seconds=LISTING_S)
            options = [f"-offered={POLITE_PER_SECOND}", "-conns=1"]
            stats = bench.load.run("mixed", leader, clients=POLITE_PER_SECOND, seconds=LISTING_S, options=options)
            with suppress(LoadFailedError):  # all lists may time out
                lists.result()
        if stats.errors:
            bench.figures.failures.append(f"{cluster.target}: beside lists: {stats.errors} errors")
        bench.figures.add(
            Row(POLITE, f"mixed, {POLITE_PER_SECOND} a second"), cluster.target, stats.p99_ms, round_number=number
        )

    bench.repeat("polite", rounds, measure)
