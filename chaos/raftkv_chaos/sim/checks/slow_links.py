"""Checks that reads and renewals make progress over links that stay slow, wherever writes do.

The delays of the fault schedule end after seconds, so they cannot show a member that gives up on every response.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

from raftkv.errors import RequestError
from raftkv.server.replica.renewals import Renewals
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.state.command import ALARM, body
from raftkv_chaos.faults import PacketFaults
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster

SHARE_OF_SEEDS = 0.3
ROUND_TRIPS = (0.2, 0.6, 0.7, 0.8)
"""In election timeouts."""
ATTEMPTS = 3
UNKNOWN_LEASE = 1 << 62
"""Its renewal needs the same confirmation of the leader as any other."""


async def check_slow_links(cluster: SimCluster, rng: Random) -> None:
    """Call it when the cluster has recovered."""
    if rng.random() >= SHARE_OF_SEEDS:
        return
    round_trip_s = rng.choice(ROUND_TRIPS) * cluster.setup.knobs.election_timeout_s
    latency = PacketFaults(at_s=cluster.now(), delay_s=round_trip_s / 2)
    cluster.network.start_packet_faults(frozenset(), latency)
    replicas = {machine.number: machine.instance.replica for machine in cluster.running() if machine.instance is not None}
    stuck = await asyncio.gather(*[_stuck_request(replica) for replica in replicas.values()])
    cluster.network.end_packet_faults(latency)
    for number, request in zip(replicas, stuck, strict=True):
        if request:
            text = f"node {number} serves writes, but no {request}, with round trips of {round_trip_s:.2f} s"
            raise ViolationError("slow links", text)


async def _stuck_request(replica: Replica) -> str:
    """Returns the kind of request that keeps failing although writes succeed; empty if there is none."""
    read, renewed = await asyncio.gather(
        _succeeds(lambda: replica.read(lambda: None)), _succeeds(lambda: Renewals(replica).renew(UNKNOWN_LEASE))
    )
    if (read and renewed) or not await _succeeds(lambda: replica.propose_internal(body(ALARM, b"")), attempts=1):
        return ""
    return "renewal" if read else "read"


async def _succeeds(request: Callable[[], Reply[Any]], attempts: int = ATTEMPTS) -> bool:
    for _ in range(attempts):
        with suppress(RequestError, TimeoutError):
            async with asyncio.timeout(10.0):  # a node that is killed never responds
                await request()
            return True
        await asyncio.sleep(1.0)
    return False
