"""Since when nodes have been healthy: clients can expect timely service only then.

A node is healthy from the time when no fault affects it and it has caught up, until the next fault. Load is no fault. Any fault of the
network and any change of the members affect all nodes.
"""

import asyncio
from math import inf

from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.machine.node import NodeInstance

POLL_INTERVAL_S = 0.1
SETTLING_S = 1.5
"""The time for links to be dialled again and for delayed messages to arrive."""


class Health:
    """Observes a cluster from its creation on."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._since: dict[NodeInstance, float] = {}
        self._committed = 0
        self._memberships = cluster.memberships()
        self._poll()

    def quorum_since(self) -> float:
        """Returns the time since which a majority of the voters has been healthy; infinity if none is."""
        times = self._times()
        return times[len(times) // 2]

    def all_since(self, instance: NodeInstance) -> float:
        """Returns the time since which this node and all voters have been healthy."""
        return max(self._times()[-1], self._since.get(instance, inf))

    def _times(self) -> list[float]:
        since = {instance.member_id: time for instance, time in self._since.items() if _is_sound(instance)}
        return sorted(since.get(voter, inf) for voters in self._memberships for voter in voters) or [inf]

    def _poll(self) -> None:
        cluster = self._cluster
        asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._poll)
        before, self._memberships = self._memberships, cluster.memberships()
        calm = cluster.network.is_sound() and len(before) == 1 and before == self._memberships
        self._since = {
            instance: self._since.get(instance, cluster.now() + SETTLING_S)
            for machine in cluster.machines.values()
            if calm and (instance := machine.instance) is not None and _is_sound(instance)
            if instance in self._since or (instance.replica.leader and instance.machine.applied_index >= self._committed)
        }
        self._committed = cluster.invariants.last_committed


def _is_sound(instance: NodeInstance) -> bool:
    """A snapshot counts as a fault, because only the simulator's short logs make a sound follower need one."""
    return not (instance.time.paused or instance.storage.impaired or instance.replica.incoming_snapshots.receiving)
