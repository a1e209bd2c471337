"""Checks that a client of a healthy majority sees no failed call, if its timeout exceeds the failover.

The leader is partitioned from its peers, but clients still reach it. The workloads cannot check this, because they accept any failure
during a fault. The calls change nothing, so the histories need not know them.
"""

import asyncio
from math import inf
from random import Random
from typing import Any

from raftkv.client import Client
from raftkv.errors import RaftKVError
from raftkv_chaos.faults import PacketFaults
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.node import SimMachine
from raftkv_chaos.sim.machine.process import ClientProcess

SHARE_OF_SEEDS = 0.3
TIMEOUT_S = 5.0
RETRY_S = 1.0
"""The part of the timeout that a call may need after the failover."""
CALL_INTERVAL = 0.1
ROUND_TRIPS = (0.02, 0.1)
"""Both in election timeouts. Without latency, an election would fit between two calls."""


class FirstEndpoint(Random):
    """Makes a client begin at its first endpoint."""

    def randrange(self, *_: Any, **__: Any) -> int:
        return 0


async def check_majority_clients(cluster: SimCluster, rng: Random) -> None:
    """Call it when the cluster has recovered. Does nothing unless it has at least three voters, and all are sound."""
    leader = cluster.leader()
    if rng.random() >= SHARE_OF_SEEDS or leader is None:
        return
    voters = leader.raft.membership.voters
    sound = [each for each in cluster.running() if each.member_id in voters and not cluster.is_corrupted(each.number)]
    if len(sound) < max(3, len(voters)):
        return
    majority = [each for each in sound if each is not leader]
    process = ClientProcess(cluster, "majority clients", rng)  # type: ignore[abstract] # a part of a loop
    program = process.create_task(_call_through_failover(cluster, leader, majority, rng))
    try:
        while not program.done():  # noqa: ASYNC110 (virtual time passes)
            await asyncio.sleep(0.1)
        program.result()
    finally:
        process.kill()


async def _call_through_failover(cluster: SimCluster, leader: SimMachine, majority: list[SimMachine], rng: Random) -> None:
    election_timeout_s = cluster.setup.knobs.election_timeout_s
    clients = [_client_of([first, leader, *majority], rng) for first in majority]
    links = [(leader.number, other) for other in cluster.machines]
    links += [(target, source) for source, target in links]
    latency = PacketFaults(at_s=cluster.now(), delay_s=rng.choice(ROUND_TRIPS) * election_timeout_s / 2)
    cluster.network.start_packet_faults(frozenset((a.number, b.number) for a in majority for b in majority), latency)
    cluster.network.cut(links)
    cluster.note("majority clients", f"node {leader.number} is partitioned from its peers")
    began = cluster.now()
    failover_s = inf
    calls = []
    while cluster.now() < began + TIMEOUT_S - RETRY_S:
        if _has_failed_over(cluster, majority):
            failover_s = cluster.now() - began
            break
        calls += [asyncio.get_running_loop().create_task(_failure_of(client, rng)) for client in clients]
        await asyncio.sleep(CALL_INTERVAL * election_timeout_s)
    failures = [failure for failure in await asyncio.gather(*calls) if failure]
    cluster.network.restore(links)
    cluster.network.end_packet_faults(latency)
    for client in clients:
        await client.close()
    if failures and failover_s < inf:
        text = f"{len(failures)} of {len(calls)} calls failed in a failover of {failover_s:.2f} s: {failures[0]}"
        raise ViolationError("majority clients", text)


def _client_of(machines: list[SimMachine], rng: Random) -> Client:
    endpoints = [f"n{machine.number}:2379" for machine in machines]
    return Client(endpoints, timeout=TIMEOUT_S, rng=FirstEndpoint(rng.getrandbits(64)), transport="builtin")


def _has_failed_over(cluster: SimCluster, majority: list[SimMachine]) -> bool:
    leader = cluster.leader()
    if leader is None or leader not in majority:
        return False
    return all(each.up and each.raft.commit_term == leader.raft.term for each in majority)


async def _failure_of(client: Client, rng: Random) -> str:
    """Makes a call that needs a quorum. Returns its error; empty if it succeeds."""
    try:
        await (client.get("absent") if rng.random() < 0.5 else client.alarms())
    except RaftKVError as error:
        return f"{type(error).__name__}: {error}"
    return ""
