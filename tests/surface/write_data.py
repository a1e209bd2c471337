"""`write_data.py ENDPOINT`: fills every part of the state, using only what the first release has."""

import asyncio
import os
import sys

from raftkv.client import Client
from raftkv.pb.rendezvous import JobSettings


async def main(endpoint):
    client = Client(endpoint, timeout=30)
    for number in range(120):
        await client.put(f"/keys/{number % 50}", bytes([number]) * number * 20)
    await client.delete("/keys/7")
    await client.compact(30)
    await client.put("/leased", "größe", lease=(await client.lease_grant(3600)).ID)
    await client.counter("/counter").add(5)
    async with client.rendezvous("mnist").participant("node-0", JobSettings(min_nodes=1, max_nodes=1), address="a:1") as node:
        await node.next_round(timeout=30)
        await node.announce(100, "/checkpoints/100")
        await node.succeed()
    await client.role_add("reader")
    await client.user_add("alice", "secret")
    await client.user_grant_role("alice", "reader")
    await client.user_add("root", "secret")
    await client.user_grant_role("root", "root")
    await client.auth_enable()
    os._exit(0)  # keeps the lease


asyncio.run(main(sys.argv[1]))
