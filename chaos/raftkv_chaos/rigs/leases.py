"""Leases in a cluster of replicas under virtual time (see `replicas`), whose clocks can jump ahead."""

import asyncio
from typing import Any

from raftkv.pb import rpc
from raftkv.server.replica.leader.primary_lessor import LeaseSettings, PrimaryLessor
from raftkv.server.replica.renewals import Renewals
from raftkv.server.state.command import LEASE_GRANT, PUT, body
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, insist
from raftkv_chaos.sim.machine.loop import LoopClock

ELECTION_S = 1.0


class SlipClock(LoopClock):
    """A clock that can jump ahead, like that of a process that was paused."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.ahead = 0.0
        self.now = lambda: loop.time() + self.ahead


class Leases:
    """The lease components of a cluster's nodes."""

    def __init__(self, cluster: ReplicaCluster, **settings: Any) -> None:
        self.cluster = cluster
        self.settings = LeaseSettings(election_timeout_s=ELECTION_S, **settings)
        self.lessors: dict[int, PrimaryLessor] = {}
        self.renewals: dict[int, Renewals] = {}
        self.clocks: dict[int, SlipClock] = {}
        for node in cluster.nodes.values():
            self.keep(node)

    def keep(self, node: ReplicaNode) -> None:
        """Starts the lease components of a node that has just started."""
        loop = asyncio.get_running_loop()
        clock = self.clocks[node.node_id] = SlipClock(loop)
        primary = self.lessors[node.node_id] = PrimaryLessor(node.replica, clock, loop, self.settings)
        self.renewals[node.node_id] = Renewals(node.replica)
        primary.start()

    def crash(self, node: ReplicaNode) -> None:
        self.lessors[node.node_id].stop()
        node.crash()

    def restart(self, node: ReplicaNode) -> None:
        self.crash(node)
        node.start()
        self.keep(node)

    async def grant(self, node: ReplicaNode, lease_id: int, ttl: int) -> None:
        request = rpc.LeaseGrantRequest(ID=lease_id, TTL=ttl)
        await insist(lambda: node.replica.propose(body(LEASE_GRANT, request.SerializeToString())))

    async def attach(self, node: ReplicaNode, key: bytes, lease_id: int) -> None:
        request = rpc.PutRequest(key=key, lease=lease_id)
        await insist(lambda: node.replica.propose(body(PUT, request.SerializeToString())))

    async def renew(self, node: ReplicaNode, lease_id: int) -> int:
        return await self.renewals[node.node_id].renew(lease_id)

    def has(self, node: ReplicaNode, lease_id: int) -> bool:
        return node.replica.machine.lessor.exists(lease_id)

    async def expiry(self, lease_id: int, nodes: list[ReplicaNode]) -> float:
        """Waits until the lease has expired on these nodes, and returns the time."""
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(4000):
            while any(self.has(node, lease_id) for node in nodes):  # noqa: ASYNC110 (only virtual time passes)
                await asyncio.sleep(0.05)
        return loop.time()
