"""Checks that a majority that starts without its disks forms no cluster while the members with data are down.

The members have no --initial-cluster-state, and run their own code for a first start (raftkv.server.node.formation). No cluster
survives this fault, so it ends a run and is not part of its schedule.
"""

import asyncio
from contextlib import suppress
from random import Random

from raftkv._cluster.config import ServerConfig
from raftkv._cluster.membership import STRAGGLER_S, majority
from raftkv.server.node.identity import load_or_create_identity
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.disk import SimEngine
from raftkv_chaos.sim.machine.machine_time import MachineTime
from raftkv_chaos.sim.machine.sockets import CURRENT_HOST, Host
from raftkv_chaos.sim.volumes import peer_url, server_config

LATEST_START_S = 2 * STRAGGLER_S
WAIT_S = 20.0
"""Enough for the last start, for several queries that time out, and for STRAGGLER_S."""


async def check_empty_majority(cluster: SimCluster, rng: Random) -> None:
    """Stops all machines for good. Does nothing without simulated TCP, or with fewer than three members."""
    numbers = sorted(cluster.network.numbers[member.ID] for member in cluster.known_members())
    if not cluster.setup.connected or len(numbers) < 3:
        return
    for machine in cluster.machines.values():
        machine.retired = True  # so that no restart of an earlier fault starts it
        cluster.end(machine.number, power=rng.random() < 0.5)  # connections to it time out, or are refused
    empty = rng.sample(numbers, rng.randrange(majority(len(numbers)), len(numbers)))
    cluster.note("empty majority", f"nodes {sorted(empty)} start without their disks")
    cluster.injected["empty majority"] += 1
    urls = {number: peer_url(number) for number in numbers}
    await asyncio.gather(
        *(_start(cluster, number, server_config(number, urls, ""), rng.uniform(0, LATEST_START_S)) for number in empty)
    )


async def _start(cluster: SimCluster, number: int, config: ServerConfig, after_s: float) -> None:
    """Returns if the node still waits after WAIT_S."""
    await asyncio.sleep(after_s)
    CURRENT_HOST.set(Host(number, MachineTime(asyncio.get_running_loop(), on_step=lambda: None)))
    cluster.sockets.start(number)
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S):
            await load_or_create_identity(SimEngine(), config)
        raise ViolationError("empty majority", f"node {number} starts with an empty store while the members with data are down")
