"""Finds an endpoint that is much nearer than a client's current one, by racing TCP connects.

The current endpoint takes part in the race, so a busy event loop delays all alike. All endpoints that are near have the same chance, so
the clients of one site spread over its members.
"""

import asyncio
from collections.abc import Sequence
from random import Random

from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.http2 import addresses_of, connect_socket, start_task
from raftkv.dns import Addresses

MARGIN_S = 0.005
"""An endpoint is near if it connects within twice the time of the fastest, plus this."""
TIMEOUT_S = 1.0
"""For the lookups, and again for the first connection."""


async def find_nearer(current: ServerAddress, others: Sequence[ServerAddress], rng: Random) -> ServerAddress | None:
    """Returns one of the near endpoints; None if `current` is among them, or if none connects."""
    loop = asyncio.get_running_loop()
    resolved = await _resolve([current, *others])
    if current not in resolved:
        return None
    connected: list[ServerAddress] = []
    first_connected = loop.create_future()

    async def connect(endpoint: ServerAddress) -> None:
        (await connect_socket(endpoint, resolved[endpoint])).close()
        connected.append(endpoint)
        if not first_connected.done():
            first_connected.set_result(None)

    began = loop.time()
    attempts = [start_task(connect(endpoint), f"measure {endpoint}") for endpoint in resolved]
    try:
        await asyncio.wait([first_connected], timeout=TIMEOUT_S)
        await asyncio.wait(attempts, timeout=loop.time() - began + MARGIN_S)
    finally:
        for attempt in attempts:
            attempt.cancel()
    return rng.choice(connected) if connected and current not in connected else None


async def _resolve(endpoints: Sequence[ServerAddress]) -> dict[ServerAddress, Addresses]:
    """Leaves out the names that do not resolve in time."""
    lookups = {endpoint: start_task(addresses_of(endpoint), f"resolve {endpoint}") for endpoint in endpoints}
    try:
        done, _ = await asyncio.wait(lookups.values(), timeout=TIMEOUT_S)
    finally:
        for lookup in lookups.values():
            lookup.cancel()
    return {endpoint: lookup.result() for endpoint, lookup in lookups.items() if lookup in done and not lookup.exception()}
