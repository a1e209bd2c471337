"""Gives the workers their ranks without the store, if all nodes of the round have the same role and number of workers.

torch's agents exchange those two through the store, which costs the cluster a log entry, two reads and a watch for each node.
Here the nodes join with them, and the cluster reports whether they are identical, so all agents of a round decide alike.
If they differ, torch's exchange takes place.
"""
# ruff: noqa: SLF001 (torch's agent has no hook for this)

import asyncio
from collections.abc import Sequence
from typing import Any

from torch.distributed.elastic.agent.server.api import SimpleElasticAgent, Worker

from raftkv.client.jobs.participant import Participant, Round
from raftkv.errors import RoundOverError
from raftkv.torch.store import Store, _name


class WorkerRanks:
    """Replaces the assignment of one agent, unless that agent has an assignment of its own."""

    def __init__(self, agent: Any = None) -> None:
        self.role = ""
        self.workers = 0
        """The node joins with `role` and this number. With 0, no round of this node counts as identical."""
        self._assigned: list[Worker] = []
        self._exchange: Any = getattr(agent, "_assign_worker_ranks", None)
        if getattr(self._exchange, "__func__", None) is SimpleElasticAgent._assign_worker_ranks:
            self._spec = agent.get_worker_group().spec
            self.role, self.workers = self._spec.role, self._spec.local_world_size
            agent._assign_worker_ranks = lambda *_: self._assigned

    def assign(self, store: Store, world: Round, participant: Participant) -> bool:
        """Finds the ranks that the agent is about to request. Returns False if the round has ended before that."""
        if self.workers and not world.identical_workers:
            try:
                self._assigned = self._exchange(
                    ExchangeStore(store, world.token, participant), world.rank, world.world_size, self._spec
                )
            except RoundOverError:
                return False
            return True
        first, size = world.rank * self.workers, world.world_size * self.workers
        self._assigned = [
            Worker(local_rank=local, global_rank=first + local, role_rank=first + local, world_size=size, role_world_size=size)
            for local in range(self.workers)
        ]
        return True


class ExchangeStore:
    """The store for torch's exchange. A wait for a lost node raises RoundOverError when the round ends, not after 300 seconds."""

    def __init__(self, store: Store, token: int, participant: Participant) -> None:
        self._store = store
        self._token = token
        self._participant = participant

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def get(self, key: str) -> bytes:
        return self.multi_get([key])[0]

    def multi_get(self, keys: Sequence[str]) -> list[bytes]:
        return self._store._within(lambda: self._values(keys), None, keys)

    async def _values(self, keys: Sequence[str]) -> list[bytes]:
        loop = asyncio.get_running_loop()
        found = loop.create_task(self._store._space.wait([_name(key) for key in keys]))
        ended = loop.create_task(self._participant.until(lambda status: status.token != self._token))
        try:
            await asyncio.wait([found, ended], return_when=asyncio.FIRST_COMPLETED)
            if not found.done():
                raise RoundOverError
            return [each.value or b"" for each in found.result()]
        finally:
            found.cancel()
            ended.cancel()
