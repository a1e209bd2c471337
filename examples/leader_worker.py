"""A worker that runs in one process at a time: python leader_worker.py ENDPOINTS NAME STEPS

Start it several times. One instance leads and counts steps. Stop it, and another one continues at the same step.

A killed leader is replaced after the rest of its TTL. `disconnect_grace=0.5` makes that half a second, but also replaces a leader
whose connection broke while it still works: so fence its writes (docs/applications/leader-election.md).
"""

# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import asyncio
import sys

from raftkv.client import Client, Leadership, Put


async def main(endpoints: str, name: str, steps: int) -> None:
    async with Client(endpoints) as client:

        @client.leader_only("example-leader", value=name, ttl=3, on_lost=lambda error: print(f"{name}: {error}", flush=True))
        async def work(leadership: Leadership) -> None:
            print(f"{name}: leads with token {int(leadership.token)}", flush=True)
            found = await client.get("example-step")
            for step in range(int(found.value) if found else 0, steps):
                await leadership.txn(success=[Put("example-step", str(step + 1))])  # fails after a loss of leadership
                print(f"{name}: step {step + 1}", flush=True)
                await asyncio.sleep(0.05)  # the work

        await work()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
