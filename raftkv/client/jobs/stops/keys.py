"""A node whose workers outlast their round has a key on its lease, so that other nodes neither stop nor start workers too early.

/raftkv/store/JOB/stopping/STATE/LEASE
"""

from collections import Counter
from enum import StrEnum, auto

from raftkv.client import Client, Delete, Get, Put
from raftkv.client.jobs.store_keys import store_prefix


class Stopping(StrEnum):
    """The state of a node's workers."""

    WORKING = auto()
    WAITING = auto()
    """All wait for other ranks."""
    ORPHANED = auto()
    """Their agent was killed. They are not lost, so a save may still count on them."""


class StopKeys:
    """For one job. The calls raise RaftKVError."""

    def __init__(self, client: Client, job: str) -> None:
        self._client = client
        self._prefix = store_prefix(job, "stopping")

    async def set(self, lease: int, state: Stopping | None) -> None:
        """None deletes the key."""
        keys = {each: self._key(lease, each) for each in Stopping}
        await self._client.txn([], [Put(key, "", lease=lease) if each is state else Delete(key) for each, key in keys.items()])

    async def read(self, lease: int) -> tuple[Stopping | None, Counter[Stopping]]:
        """The state under this lease, and the number of other nodes in each state."""
        own = [Get(self._key(lease, each), count_only=True) for each in Stopping]
        result = await self._client.txn(
            [], own + [Get(f"{self._prefix}{each}/", prefix=True, count_only=True) for each in Stopping]
        )
        counts = [each.response_range.count for each in result.responses]
        of_lease, of_all = (
            Counter(dict(zip(Stopping, each, strict=True))) for each in (counts[: len(own)], counts[len(own) :])
        )
        return next(iter(+of_lease), None), of_all - of_lease

    def _key(self, lease: int, state: Stopping) -> str:
        return f"{self._prefix}{state}/{lease:x}"
