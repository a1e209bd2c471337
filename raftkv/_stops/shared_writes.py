"""The keys by which the nodes of an adopted launch wait for each other's saves."""

import asyncio
import math
from contextlib import suppress

from raftkv.client import Client
from raftkv.clock import SystemClock
from raftkv.errors import RaftKVError

WRITERS = "/raftkv/adopt/writers/"
"""A leased key for each node on which workers of an ended round may still write."""
WRITERS_WITH_AGENT = WRITERS + "agents/"
WRITERS_WITHOUT_AGENT = WRITERS + "orphans/"
LAST_WRITE = "/raftkv/adopt/last-write"
INTERVAL_S = 0.5
STALL_S, CALL_S = 1.0, 60.0
"""While a call is pending for a time between these, the other nodes may be writing."""
CLOCK = SystemClock()


class SharedWrites:
    """If only an agent was killed, all workers still run, and a save on one node may need the others for its collectives."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._has_written = False
        self._revision: int | None = None
        self._exchanged_at = -math.inf
        self._exchanging: asyncio.Task[bool] | None = None

    def record(self) -> None:
        """A write on this node, for the next `exchange`."""
        self._has_written = True

    async def exchange(self) -> bool:
        """Whether there are orphans, and any node may have written again. A silent member does not delay the caller's polls."""
        has_news = False
        if self._exchanging is not None and self._exchanging.done():
            has_news, self._exchanging = self._exchanging.result(), None
        if self._exchanging is None and CLOCK.now() >= self._exchanged_at + INTERVAL_S:
            self._exchanged_at = CLOCK.now()
            self._exchanging = asyncio.get_running_loop().create_task(self._call_member(), name="shared writes")
        return has_news or (self._revision is not None and CLOCK.now() > self._exchanged_at + STALL_S)

    async def _call_member(self) -> bool:
        before, revision = self._revision, None
        has_written, self._has_written = self._has_written, False
        with suppress(RaftKVError):
            if await has_keys(self._client, WRITERS_WITHOUT_AGENT):
                if has_written:
                    await self._client.put(LAST_WRITE, "", timeout=CALL_S)
                found = await self._client.get(LAST_WRITE, timeout=CALL_S)
                revision = 0 if found is None else found.mod_revision
        self._revision = revision
        return revision is not None and before not in {None, revision}


async def has_keys(client: Client, prefix: str, timeout_s: float = CALL_S) -> bool:
    return (await client.range(prefix, prefix=True, count_only=True, timeout=timeout_s)).count > 0
