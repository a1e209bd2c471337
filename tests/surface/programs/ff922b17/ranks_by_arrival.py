"""A launcher that starts its head node first gives it rank 0, whatever the names are."""

import asyncio

from raftkv.client import Client
from raftkv.pb.rendezvous import JobSettings


async def main():
    settings = JobSettings(min_nodes=2, max_nodes=2)
    async with Client(timeout=30) as client:
        job = client.rendezvous("head-first")
        async with job.participant("head", settings) as head, job.participant("gpu-1", settings) as worker:
            first = asyncio.get_running_loop().create_task(head.next_round())
            async for status in job.watch():
                if status.ready:
                    break
            rounds = await asyncio.gather(first, worker.next_round())
            assert [each.rank for each in rounds] == [0, 1]


asyncio.run(main())
