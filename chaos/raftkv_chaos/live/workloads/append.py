"""Transactions over lists: a read of all lists, then a write that succeeds only if none of them has changed.

The store has no lists, so clients build such transactions from compare-and-swap. Appended values are unique.
"""

from functools import partial
from itertools import count
from random import Random
from typing import Any

from raftkv.errors import RequestError
from raftkv_chaos.live.recording_client import NoResponseError, RecordingClient
from raftkv_chaos.live.workloads.workload import WorkloadContext

HISTORY = "append"
WORKERS = 4
KEYS = 4
TRANSACTIONS_PER_GENERATION = 100
"""New lists are used afterwards, because the cost of checking a list grows with its length."""
MAX_STEPS = 4

Step = list[Any]
"""["append", key, value] or ["r", key, list or None]."""


class Lists:
    """The current lists, shared by all workers."""

    def __init__(self) -> None:
        self._values = count(1)
        self._transactions = count()

    async def __call__(self, context: WorkloadContext, number: int) -> None:
        rng, client = context.new_rng(), context.new_client("append", number)
        while await context.wait_for_next_operation(rng, WORKERS):
            steps = self._steps(rng, client.prefix)
            try:
                await client.record(HISTORY, "txn", steps, partial(_run, client, steps))
            except NoResponseError:
                continue

    def _steps(self, rng: Random, prefix: str) -> list[Step]:
        generation = next(self._transactions) // TRANSACTIONS_PER_GENERATION
        steps: list[Step] = []
        for _ in range(rng.randint(1, MAX_STEPS)):
            key = f"{prefix}a/{generation}/{rng.randrange(KEYS)}"
            steps.append(["r", key, None] if rng.random() < 0.5 else ["append", key, next(self._values)])
        return steps


async def _run(client: RecordingClient, steps: list[Step]) -> list[Step]:
    keys = sorted({key for _, key, _ in steps})
    found = await client.call("txn", {"success": [["range", {"key": key}] for key in keys]})
    rows = {key: part["kvs"] for key, part in zip(keys, found["responses"], strict=True)}
    lists = {key: _parse(rows[key][0][1]) if rows[key] else [] for key in keys}
    done = _apply_steps(steps, lists)
    changed = sorted({key for f, key, _ in steps if f == "append"})
    if changed:
        compare = [[key, "mod", "=", rows[key][0][3] if rows[key] else 0] for key in keys]
        puts = [["put", {"key": key, "value": ",".join(map(str, lists[key]))}] for key in changed]
        response = await client.call("txn", {"compare": compare, "success": puts})
        if not response["succeeded"]:
            raise NoResponseError(RequestError("the transaction conflicts with another one"), unknown=False)
    return done


def _parse(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]


def _apply_steps(steps: list[Step], lists: dict[str, list[int]]) -> list[Step]:
    """Returns the steps with the results of their reads. Applies the appends to `lists`."""
    done: list[Step] = []
    for f, key, value in steps:
        if f == "append":
            lists[key].append(value)
            done.append([f, key, value])
        else:
            done.append([f, key, list(lists[key])])
    return done
