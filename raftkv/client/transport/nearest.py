"""Measures the distances of endpoints for `endpoint_policy`, by racing TCP connects.

The current endpoint takes part in the race, so a busy event loop delays all alike.
"""

import asyncio
from collections.abc import Sequence

from raftkv._net.dns import Addresses
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.endpoint_policy import near_limit_s
from raftkv.client.transport.http2 import addresses_of, connect_socket, start_task

TIMEOUT_S = 1.0
"""For the lookups, for the first connection, and for the others."""


async def measure_connects(current: ServerAddress, others: Sequence[ServerAddress]) -> dict[ServerAddress, float]:
    """Returns the seconds in which endpoints have connected. Ends as soon as `current` has proved much farther than another."""
    loop = asyncio.get_running_loop()
    resolved = await _resolve([current, *others])
    if current not in resolved:
        return {}
    connect_s: dict[ServerAddress, float] = {}
    first_connected = loop.create_future()

    async def connect(endpoint: ServerAddress) -> None:
        (await connect_socket(endpoint, resolved[endpoint])).close()
        connect_s[endpoint] = loop.time() - began
        if not first_connected.done():
            first_connected.set_result(None)

    began = loop.time()
    attempts = [start_task(connect(endpoint), f"measure {endpoint}") for endpoint in resolved]
    try:
        await asyncio.wait([first_connected], timeout=TIMEOUT_S)
        fastest_s = loop.time() - began
        await asyncio.wait(attempts, timeout=near_limit_s(fastest_s) - fastest_s)
        if current in connect_s:
            await asyncio.wait(attempts, timeout=TIMEOUT_S)
    finally:
        for attempt in attempts:
            attempt.cancel()
    return connect_s


async def _resolve(endpoints: Sequence[ServerAddress]) -> dict[ServerAddress, Addresses]:
    """Leaves out the names that do not resolve in time."""
    lookups = {endpoint: start_task(addresses_of(endpoint), f"resolve {endpoint}") for endpoint in endpoints}
    try:
        done, _ = await asyncio.wait(lookups.values(), timeout=TIMEOUT_S)
    finally:
        for lookup in lookups.values():
            lookup.cancel()
    return {endpoint: lookup.result() for endpoint, lookup in lookups.items() if lookup in done and not lookup.exception()}
