"""If the only member is down, as on a full disk, a job still succeeds by torch's rule: all agents meet at the command's port."""

import asyncio
from collections.abc import Coroutine
from datetime import timedelta
from typing import Any

from torch.distributed import TCPStore

from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Participant

FINISHED = "raftkv/adopt/finished/"
"""With the round's token, because the store of c10d outlasts a round."""
PROBE_S = 5.0
POLL_S = 0.25
FAREWELL_S = 3.0
"""For the other agents to read the count before the store closes."""


async def outcome_or_barrier(
    finishing: Coroutine[Any, Any, bool], client: Client, node: Participant, store: tuple[str, int]
) -> bool:
    """Returns the result of `finishing`, or True if all agents pass the barrier first."""
    loop = asyncio.get_running_loop()
    outcome, barrier = loop.create_task(finishing), loop.create_task(_pass_barrier(client, node, store))
    try:
        await asyncio.wait([outcome, barrier], return_when=asyncio.FIRST_COMPLETED)
        if not barrier.done() or barrier.exception() or not barrier.result():
            return await outcome
        log_line("the member does not respond, but the workers of all nodes have exited with 0")
        await asyncio.sleep(FAREWELL_S)
        return True
    finally:
        outcome.cancel()
        barrier.cancel()
        await asyncio.gather(outcome, barrier, return_exceptions=True)


async def _pass_barrier(client: Client, node: Participant, address: tuple[str, int]) -> bool:
    while True:
        await asyncio.sleep(PROBE_S)
        if not await client.healthy(timeout=PROBE_S):
            break
    if node.status is None or node.round is None or node.status.HasField("preemption"):  # its workers may only have stopped
        return False
    host, port = address
    store = await asyncio.to_thread(TCPStore, host, port, timeout=timedelta(seconds=PROBE_S))
    key = f"{FINISHED}{node.round.token}"
    finished = await asyncio.to_thread(store.add, key, 1)
    while finished < node.round.world_size:
        await asyncio.sleep(POLL_S)
        finished = await asyncio.to_thread(store.add, key, 0)
    return True
