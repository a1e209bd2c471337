"""Gives the workers their ranks without the store, if all nodes of the round have the same role and number of workers.

torch's agents exchange those two through the store, which costs the cluster a log entry, two reads and a watch for each node.
Here the nodes join with them, and the cluster reports whether they are identical, so all agents of a round decide alike.
If they differ, or if an agent or a member is of an earlier version, torch's exchange takes place.
"""
# ruff: noqa: SLF001 (torch's agent has no hook for this)

from typing import Any

from torch.distributed.elastic.agent.server.api import SimpleElasticAgent, Worker, WorkerSpec


class WorkerRanks:
    """Replaces the assignment of one agent, unless that agent has an assignment of its own."""

    def __init__(self, agent: Any = None) -> None:
        self.role = ""
        self.workers = 0
        """The node joins with `role` and this number. With 0, no round of this node counts as identical."""
        self.identical = False
        """The handler sets it for each round."""
        self._exchange: Any = getattr(agent, "_assign_worker_ranks", None)
        if getattr(self._exchange, "__func__", None) is SimpleElasticAgent._assign_worker_ranks:
            spec = agent.get_worker_group().spec
            self.role, self.workers = spec.role, spec.local_world_size
            agent._assign_worker_ranks = self._assign

    def _assign(self, store: Any, group_rank: int, group_world_size: int, spec: WorkerSpec) -> list[Worker]:
        if not self.identical:
            return list(self._exchange(store, group_rank, group_world_size, spec))
        first, size = group_rank * self.workers, group_world_size * self.workers
        return [
            Worker(local_rank=local, global_rank=first + local, role_rank=first + local, world_size=size, role_world_size=size)
            for local in range(self.workers)
        ]
