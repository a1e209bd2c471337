"""`python -m benchmarks.transports`: the CPU time that a read costs the client's process on each transport (docs/reference/benchmarks.md)."""

import asyncio
import time
from functools import partial
from statistics import median

from raftkv.client import BlockingClient, Client
from raftkv.client.transport.options import Transport
from raftkv.testing import Cluster

READS = 2000
ROUNDS = 3
TRANSPORTS: tuple[Transport, ...] = ("builtin", "grpcio")


def blocking(endpoints: list[str], transport: Transport) -> float:
    """Returns the CPU seconds of all reads."""
    with BlockingClient(endpoints, transport=transport) as client:
        client.put("key", bytes(256))
        began = time.process_time()
        for _ in range(READS):
            client.get("key")
        return time.process_time() - began


def concurrent(endpoints: list[str], transport: Transport, *, tasks: int) -> float:
    """As `blocking`, with tasks that share a client."""

    async def read(client: Client) -> None:
        for _ in range(READS // tasks):
            await client.get("key")

    async def measure() -> float:
        async with Client(endpoints, transport=transport) as client:
            await client.put("key", bytes(256))
            began = time.process_time()
            await asyncio.gather(*(read(client) for _ in range(tasks)))
            return time.process_time() - began

    return asyncio.run(measure())


def main() -> None:
    """Prints a table of medians."""
    cases = {
        "`Client`, 1 task": partial(concurrent, tasks=1),
        "`Client`, 100 tasks": partial(concurrent, tasks=100),
        "`BlockingClient`": partial(blocking),
    }
    print("| CPU time of a read (µs) | builtin | grpcio |\n|---|---:|---:|")
    with Cluster() as cluster:
        for name, case in cases.items():
            seconds = [median(case(cluster.endpoints, transport) for _ in range(ROUNDS)) for transport in TRANSPORTS]
            print("|", name, *(f"| {each / READS * 1e6:.0f}" for each in seconds), "|")


if __name__ == "__main__":
    main()
