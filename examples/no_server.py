"""Three copies of a service elect a leader, with no other server. Run each in its own terminal:

    python examples/no_server.py 127.0.0.1:4001
    python examples/no_server.py 127.0.0.1:4003
    python examples/no_server.py 127.0.0.1:4005

Kill the leader, and another copy takes over. Start it again, and it rejoins. The count of leaders survives a restart of all three.
"""
# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import asyncio
import os
import sys

from raftkv.client import Leadership
from raftkv.embed import Member

COPIES = os.environ.get("COPIES", "127.0.0.1:4001,127.0.0.1:4003,127.0.0.1:4005")
me = sys.argv[1]

with Member(me, COPIES, data_dir=f"data-{me}") as member:
    client = member.client()

    @client.leader_only("scheduler", ttl=5)
    async def schedule(_leadership: Leadership) -> None:
        await client.put("last-leader", me)
        last = await client.get("last-leader")
        print(f"{me} is leader number {last and last.version}", flush=True)
        await asyncio.Event().wait()

    asyncio.run(schedule())
