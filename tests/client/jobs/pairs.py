"""Two participants of one job."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from raftkv.client import Client, Participant
from raftkv.pb import rendezvous as pb

SETTINGS = pb.JobSettings(min_nodes=2, max_nodes=2, last_call_ms=100, hang_timeout_ms=60_000)


@asynccontextmanager
async def pair(endpoint: str, job: str) -> AsyncIterator[tuple[Client, Participant, Participant]]:
    """The nodes a (rank 0) and b of a job in its first world."""
    async with Client(endpoint, timeout=20) as client:
        a, b = (client.rendezvous(job).participant(name, SETTINGS) for name in ("a", "b"))
        async with a, b:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(a.next_round(timeout=20))
                await a.until(lambda standing: standing.ready > 0)
                tasks.create_task(b.next_round(timeout=20))
            yield client, a, b


async def eventually(look: Callable[[], Awaitable[object]]) -> None:
    """Repeats the call until it returns true."""
    async with asyncio.timeout(20):
        while not await look():  # noqa: ASYNC110 (a real node is asked)
            await asyncio.sleep(0.02)
