"""Measures what one gloo group over all workers of a large job costs three members (needs no torch); `job_life` prints it.

The copies of 1,000 nodes do not fit into one machine. So all addresses are set, and then one endpoint reads them from each member.
"""

import asyncio
import os
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from benchmarks.job_nodes import JOB, LIMIT_S, PhaseFailedError
from benchmarks.machine import cpu_seconds, wait_until_idle
from raftkv.client import Client
from raftkv.pb.update import Change
from raftkv.tcpstore.gloo_addresses import KEY_OVERHEAD, MAX_BYTES
from raftkv.tcpstore.keyspace import Namespace, opened
from raftkv.testing import Cluster

ADDRESSES = "default_pg/0//1//cpu//0/"
NAMESPACE = Namespace(JOB, "group", ttl_s=int(LIMIT_S))


class GroupCost(NamedTuple):
    """Of one group."""

    nodes: int
    workers: int
    member_cpu_s: float | None
    """For the sets, and for the reads of a third of the nodes. None: an endpoint keeps no copy of this size."""


def address_bytes(ranks: int) -> int:
    """The size of the value that each rank sets."""
    return 200 + 8 * ranks


def measure_group(nodes: int, workers: int, flags: Mapping[str, str] | None = None) -> GroupCost:
    """Runs on a new cluster whose members have these flags."""
    names = [f"/{ADDRESSES}{rank}".encode() for rank in range(nodes * workers)]
    if sum(3 * len(name) + address_bytes(len(names)) + KEY_OVERHEAD for name in names) > MAX_BYTES:
        return GroupCost(nodes, workers, None)
    with Cluster(3, options=flags) as cluster:
        pids = [member.process.pid for member in cluster.nodes]
        at_start = sum(map(cpu_seconds, pids))
        asyncio.run(_set(cluster.endpoints, names, workers))
        wait_until_idle(pids)
        after_sets = sum(map(cpu_seconds, pids))
        for endpoint in cluster.endpoints:
            asyncio.run(_copy(endpoint, names))
        copy_s = (sum(map(cpu_seconds, pids)) - after_sets) / len(pids)
    return GroupCost(nodes, workers, (after_sets - at_start + nodes * copy_s) / len(pids))


async def _set(endpoints: Sequence[str], names: Sequence[bytes], workers: int) -> None:
    """One log entry for each node. The values do not compress, which is the worst case."""
    async with Client(endpoints, timeout=LIMIT_S) as client, opened(client, NAMESPACE) as space:
        for first in range(0, len(names), workers):
            sets = [
                space.write(Change.SET, name, os.urandom(address_bytes(len(names)))) for name in names[first : first + workers]
            ]
            await space.result(sets[-1])


async def _copy(endpoint: str, names: Sequence[bytes]) -> None:
    async with Client(endpoint, timeout=LIMIT_S) as client, opened(client, NAMESPACE) as space:
        copy = space.gloo_addresses.copy_for(names[0])
        if copy is None or not await asyncio.wait_for(copy.wait(names, 1), LIMIT_S):
            raise PhaseFailedError("the endpoint has no copy of the addresses")


def group_rows(groups: Sequence[GroupCost], extrapolated: int | None) -> dict[str, list[str]]:
    """The rows for the table of sizes."""
    if not groups:
        return {}
    if extrapolated:
        groups = [*groups, GroupCost(extrapolated, groups[0].workers, None)]
    sizes = [each.nodes * each.workers for each in groups]
    return {
        "a gloo group of all workers: stored, and sent to each node, MB": [
            f"{ranks * address_bytes(ranks) / 1e6:,.0f}" for ranks in sizes
        ],
        "that group: CPU of a member, s": [
            "-" if each.member_cpu_s is None else f"~{each.member_cpu_s:,.0f}" for each in groups
        ],
    }
