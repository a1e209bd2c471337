"""Spreads 32 shards over the live workers, with one owner for each: python examples/shards.py NAME

Start it several times, with different names. The party decides which worker should own a shard. Workers may briefly disagree about
the members, so an election for each shard decides which one does.
"""

# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import asyncio
import sys
from functools import partial
from hashlib import sha256

from raftkv.client import Client, Elector, Leadership, Put

SHARDS = 32


def owner_of(shard: int, workers: list[str]) -> str | None:
    """Rendezvous hashing: only the shards of a worker that joins or leaves move."""
    return max(workers, key=lambda worker: sha256(f"{shard} {worker}".encode()).digest(), default=None)


async def work(name: str, shard: int, leadership: Leadership) -> None:
    """Is cancelled before the next owner starts. A paused worker learns that too late, so its writes are fenced."""
    print(f"{name} takes shard {shard}", flush=True)
    while True:
        await leadership.txn(success=[Put(f"examples/results/{shard}", name)])
        await asyncio.sleep(5)


async def main(name: str) -> None:
    async with Client() as client:
        party = client.party("examples/workers", ttl=5)
        electors: dict[int, Elector] = {}
        async with party.register(name), party.observer() as observer:
            async for _ in observer.diffs():
                workers = [member.data.decode() for member in observer.members]
                mine = {shard for shard in range(SHARDS) if owner_of(shard, workers) == name}
                for shard in electors.keys() - mine:
                    await electors.pop(shard).stop()
                for shard in mine - electors.keys():
                    lead = partial(work, name, shard)
                    electors[shard] = client.elector(f"examples/shards/{shard}", value=name, ttl=5, on_started_leading=lead)
                    await electors[shard].start()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
