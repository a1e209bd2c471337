"""Registers: reads, writes and compare-and-sets of unique values.

Other keys are used after a while, because the cost of checking a register grows with its history. Serializable reads are
checked against the log, not against real time.
"""

from itertools import count
from random import Random

from raftkv_chaos.live.recording_client import NoResponseError, RecordingClient
from raftkv_chaos.live.workloads.workload import WorkloadContext

HISTORY = "register"
WORKERS = 6
KEYS = 4
OPERATIONS_PER_KEY = 120


class Registers:
    """The current registers, shared by all workers."""

    def __init__(self) -> None:
        self._values = count(1)
        self._operations = count()
        self._seen: dict[str, int | None] = {}

    async def __call__(self, context: WorkloadContext, number: int) -> None:
        rng, client = context.new_rng(), context.new_client("register", number)
        while await context.wait_for_next_operation(rng, WORKERS):
            try:
                await self._run_operation(client, rng)
            except NoResponseError:
                continue

    async def _run_operation(self, client: RecordingClient, rng: Random) -> None:
        generation = next(self._operations) // (KEYS * OPERATIONS_PER_KEY)
        key = f"{client.prefix}r/{generation}/{rng.randrange(KEYS)}"
        share = rng.random()
        if share < 0.08:
            await client.call("range", {"key": key, "serializable": True})
        elif share < 0.45:
            self._seen[key] = await client.record(HISTORY, "read", None, lambda: _read(client, key), key=key, writes=False)
        elif share < 0.8 or self._seen.get(key) is None:
            value = next(self._values)
            await client.record(HISTORY, "write", value, lambda: _write(client, key, value), key=key)
        else:
            pair = [self._seen[key], next(self._values)]
            await client.record(HISTORY, "cas", pair, lambda: _swap(client, key, pair), key=key)


async def _read(client: RecordingClient, key: str) -> int | None:
    rows = (await client.call("range", {"key": key}))["kvs"]
    return int(rows[0][1]) if rows else None


async def _write(client: RecordingClient, key: str, value: int) -> None:
    await client.call("put", {"key": key, "value": str(value)})


async def _swap(client: RecordingClient, key: str, pair: list[int | None]) -> bool:
    old, new = pair
    condition = [key, "value", "=", str(old)]
    response = await client.call("txn", {"compare": [condition], "success": [["put", {"key": key, "value": str(new)}]]})
    return bool(response["succeeded"])
