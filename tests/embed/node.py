"""A node of a job with its own members, without torch: node.py NODES NAME. Options are variables, and commands are lines."""

import asyncio
import os
import sys
from pathlib import Path

import raftkv.embed.job
from raftkv.client import Client
from raftkv.embed.job import job_members_from_environment
from raftkv.pb.rendezvous import JobSettings


async def main(nodes):
    members = job_members_from_environment("job")
    try:
        await members.enter(300)
        async with Client(members.access.endpoints, tls=members.access.tls, timeout=300) as client:
            job = client.rendezvous("job")
            async with job.participant(sys.argv[2], JobSettings(min_nodes=nodes, max_nodes=nodes)) as node:
                await obey(members, job, node)
    finally:
        await members.leave()


async def obey(members, job, node):
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        if words[0] == "join":
            await members.next_round(node.node, node.next_round())
        elif words[0] == "announce":
            await node.announce(int(words[1]), f"/{words[1]}")
        elif words[0] == "succeed":
            await node.succeed()
        print([(each.step, each.shards[0].location) for each in await job.checkpoints(shards=True)], flush=True)  # noqa: T201


if moved := os.environ.get("LOCALHOST_IS_ELSEWHERE_UNTIL"):  # a name that still has the address of a replaced pod
    raftkv.embed.job.is_this_host = lambda host: host != "localhost" or Path(moved).exists()
asyncio.run(main(int(sys.argv[1])))
