"""`python -m benchmarks.transports`: the CPU time that a read costs the client's process on each transport.

With --write, the table goes into docs/reference/benchmarks.md.
"""

import argparse
import asyncio
import os
import time
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.section import write_section
from raftkv.client import BlockingClient, Client
from raftkv.client.transport.options import Transport
from raftkv.testing import Cluster

PAGE = Path(__file__).parent.parent / "docs" / "reference/benchmarks.md"
READS = 2000
ROUNDS = 3
TRANSPORTS: tuple[Transport, ...] = ("builtin", "grpcio")


def blocking(endpoints: list[str], transport: Transport) -> float:
    """Returns the CPU seconds of all reads."""
    with BlockingClient(endpoints, transport=transport) as client:
        client.put("key", os.urandom(256))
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
            await client.put("key", os.urandom(256))
            began = time.process_time()
            await asyncio.gather(*(read(client) for _ in range(tasks)))
            return time.process_time() - began

    return asyncio.run(measure())


def main() -> None:
    """Prints a table of medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="also write the table into the manual")
    options = parser.parse_args()
    cases = {
        "`Client`, 1 task": partial(concurrent, tasks=1),
        "`Client`, 100 tasks": partial(concurrent, tasks=100),
        "`BlockingClient`": partial(blocking),
    }
    lines = ["| CPU time of a read (µs) | builtin | grpcio |", "|---|---:|---:|"]
    with Cluster() as cluster:
        for name, case in cases.items():
            seconds = [median(case(cluster.endpoints, transport) for _ in range(ROUNDS)) for transport in TRANSPORTS]
            cells = [f"{each / READS * 1e6:.0f}" for each in seconds]
            lines.append(f"| {name} | {' | '.join(cells)} |")
    print("\n".join(lines))
    if options.write:
        write_section(PAGE, "transports", "\n".join(lines))


if __name__ == "__main__":
    main()
