"""Measures Python programs that send one request at a time: `BlockingClient` with raftkv, beside kazoo with ZooKeeper."""

import json
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from statistics import fmean, median

from benchmarks.bench import NODES, Bench, leader_first
from benchmarks.figures import REFERENCE, Quantity, Row
from benchmarks.load import LoadFailedError
from benchmarks.zookeeper import zookeeper

PEER = "ZooKeeper"
CONTENDERS = 4
WORKERS = (10, 100)
WARM_UP_S = 8.0
"""For each operation with ZooKeeper, whose code Java compiles while it runs."""

PUT = Quantity("One put from Python, median", "ms", more_is_better=False, peer=PEER)
HAND_OVERS = Quantity("Lock handed over between Python processes", "1/s", more_is_better=True, peer=PEER)
ITEMS = Quantity("Queue items put and processed by Python processes", "1/s", more_is_better=True, peer=PEER)


def run_python_clients(bench: Bench, *, rounds: int, seconds: float) -> None:
    """Measures a new cluster of ZooKeeper and of each build of raftkv in each round."""

    def measure(target: str, library: str, endpoints: Sequence[str], number: int) -> None:
        for label, endpoint in (("at the leader", endpoints[0]), ("at a follower", endpoints[1])):
            milliseconds = median(repeat(library, "put", [endpoint], seconds)) * 1000
            bench.figures.add(Row(PUT, label), target, milliseconds, round_number=number)
        count = len(repeat(library, "lock", endpoints, seconds, processes=CONTENDERS))
        bench.figures.add(Row(HAND_OVERS, f"{CONTENDERS} processes"), target, count / seconds, round_number=number)
        for workers in WORKERS:
            durations = repeat(library, "queue", endpoints, seconds, processes=workers)
            rate = workers / fmean(durations)  # the last item of a worker may end long after `seconds`
            bench.figures.add(Row(ITEMS, f"{workers} workers"), target, rate, round_number=number)

    for number in range(1, rounds + 1):
        bench.log(f"Python clients {number} of {rounds}")
        with zookeeper(bench.directory / PEER, NODES) as endpoints:
            for operation in ("put", "lock", "queue"):
                repeat("kazoo", operation, endpoints, WARM_UP_S, processes=CONTENDERS)
            measure(PEER, "kazoo", endpoints, number)
        for target in bench.targets_of(number):
            if target.target != REFERENCE:
                with bench.cluster(target, f"python{number}") as cluster:
                    measure(target.target, "raftkv", leader_first(cluster), number)


def repeat(library: str, operation: str, endpoints: Sequence[str], seconds: float, *, processes: int = 1) -> list[float]:
    """Repeats an operation in processes that start together. Returns the seconds of each repetition."""
    command = [sys.executable, "-m", "benchmarks.python_client", library, operation, ",".join(endpoints), str(seconds)]
    command.append(f"/queue{processes}")
    with ExitStack() as stack:
        clients = [
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            for _ in range(processes)
        ]
        outputs = [client.stdout for client in clients if client.stdout]
        for output in outputs:
            output.readline()
        for start in (client.stdin for client in clients if client.stdin):
            start.close()
        printed = [output.read() for output in outputs]
    if any(client.returncode for client in clients):
        raise LoadFailedError(f"{operation} with {library} failed")
    return [duration for durations in printed for duration in json.loads(durations)]
