"""Measures for how long the overviews of all jobs, and the sampling of a large one, hold a member's loop (needs no torch).

    python -m benchmarks.overviews --jobs 10000 --nodes 1000 --write

A process reads a key without pause. The figure is the most CPU time that the member's loop has used during one such read.
"""

import argparse
import asyncio
import multiprocessing
import statistics
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

import aiohttp

from benchmarks.job_nodes import JOB, LEAVING, LIMIT_S, NodeProcess, PhaseFailedError, Plan, node_name
from benchmarks.machine import facts
from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv.client import Client
from raftkv.client.jobs.calls import LIST, MACHINES, change
from raftkv.client.jobs.live_stacks import collect_answers
from raftkv.pb import rendezvous as pb
from raftkv.testing import Cluster

PATHS = ("/ui/api/cluster", "/ui/api/jobs", "/ui/api/machines", "/metrics")
CALLERS = 50


def _probe(endpoint: str, pid: int, pipe: Connection) -> None:
    """Between two messages it reads, and answers the second with the longest hold."""

    def cpu_s() -> float:
        return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9

    async def run() -> None:
        async with Client(endpoint) as client:
            await client.get("probe")
            while pipe.recv():
                longest = 0.0
                pipe.send(longest)
                while not pipe.poll():
                    before = cpu_s()
                    await client.get("probe", serializable=True)
                    longest = max(longest, cpu_s() - before)
                pipe.recv()
                pipe.send(longest)

    asyncio.run(run())


async def _add_failed_jobs(client: Client, numbers: range) -> None:
    settings = pb.JobSettings(min_nodes=1, max_nodes=1)
    async with client.lease(int(LIMIT_S)) as lease:
        for number in numbers:
            job, node = f"kept-{number}", node_name(number % 1000)
            join = pb.JoinRequest(job=job, node=node, incarnation="1", lease=lease.id, settings=settings)
            token = (await client.call(change("Join"), join)).standing.token
            failure = pb.ReportRequest(job=job, node=node, incarnation="1", token=token, kind="FATAL", reason="out of memory")
            await client.call(change("Report"), failure)


async def _fetch(url: str) -> None:
    async with aiohttp.request("GET", url, raise_for_status=True) as response:
        await response.read()


async def _sample(client: Client, nodes: int) -> None:
    names = [node_name(number) for number in range(nodes)]
    _, silent = await collect_answers(client, JOB, names, LIMIT_S, pb.StacksRequest(sample_ms=100))
    if silent:
        raise PhaseFailedError(f"{len(silent)} nodes have not answered")


async def _measure(endpoint: str, probe: Connection, jobs: int, nodes: int, times: int) -> dict[str, list[float]]:
    async def hold_s(request: Callable[[], Awaitable[object]]) -> list[float]:
        holds = []
        for _ in range(times):
            probe.send("begin")
            probe.recv()
            await request()
            probe.send("end")
            holds.append(probe.recv())
        return holds

    async with Client(endpoint, timeout=LIMIT_S) as client:
        await asyncio.gather(*(_add_failed_jobs(client, range(first, jobs - 1, CALLERS)) for first in range(CALLERS)))
        while not all(job.state.since_ms for job in await client.jobs()):  # noqa: ASYNC110 (no event reports it)
            await asyncio.sleep(1)  # the leader still records their ends
        holds = {
            "job list": await hold_s(partial(client.call, LIST, pb.ListRequest())),
            "job machines": await hold_s(partial(client.call, MACHINES, pb.MachinesRequest())),
        }
        for path in PATHS:
            holds[path] = await hold_s(partial(_fetch, f"http://{endpoint}{path}"))
        with closing(NodeProcess(Plan(nodes, ttl_s=int(LIMIT_S)), [endpoint], range(nodes))) as process:
            await process.results()
            await process.run("join")
            holds["job profile"] = await hold_s(partial(_sample, client, nodes))
    return holds


def measure(jobs: int, nodes: int, times: int) -> dict[str, list[float]]:
    """Returns the longest hold during each request, in seconds, on a new cluster of one member."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    with Cluster(1) as cluster, ours, theirs:
        probe = context.Process(target=_probe, args=(cluster.endpoints[0], cluster.nodes[0].process.pid, theirs))
        probe.start()
        theirs.close()
        try:
            return asyncio.run(_measure(cluster.endpoints[0], ours, jobs, nodes, times))
        finally:
            probe.kill()
            probe.join()


def main() -> None:
    """Prints a table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=10_000, help="kept jobs, each with a failed round (default 10000)")
    parser.add_argument("--nodes", type=int, default=1000, help="nodes of the sampled job, with 8 workers each (default 1000)")
    parser.add_argument("--times", type=int, default=5, help="repetitions of each request (default 5)")
    parser.add_argument("--write", action="store_true", help="put the table into benchmarks/results/training.md")
    options = parser.parse_args()
    if options.nodes <= LEAVING:
        parser.error(f"the sampled job needs more than {LEAVING} nodes")
    machine = "; ".join(facts(Path(tempfile.gettempdir())))
    lines = [
        f"{machine}. {options.jobs:,} jobs, of which one has {options.nodes:,} nodes.",
        "",
        f"| longest hold, ms | median of {options.times} requests | most |",
        "|---|---|---|",
    ]
    for name, holds in measure(options.jobs, options.nodes, options.times).items():
        lines.append(f"| `{name}` | {1000 * statistics.median(holds):.0f} | {1000 * max(holds):.0f} |")
    print("\n".join(lines))
    if options.write:
        write_section(TRAINING_RESULTS, "overviews", "\n".join(lines))


if __name__ == "__main__":
    main()
