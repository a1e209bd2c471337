"""Bad health stops all tasks of a function, and waits for a loop that polls beside a callback that has returned."""

import asyncio

from raftkv.client import Client, HealthCheck


async def in_a_task_group(*coroutines):
    async with asyncio.TaskGroup() as group:
        for coroutine in coroutines:
            group.create_task(coroutine)


async def stops_all_tasks(client, together):
    running = []
    terms = []

    async def checks(leadership):
        while True:
            leadership.check()
            await asyncio.sleep(1)

    async def serves():
        running.append("serves")
        try:
            await asyncio.Event().wait()
        finally:
            running.clear()

    check = HealthCheck(lambda: len(terms) != 1 or terms[0].ended.is_set(), interval=0.2)

    @client.leader_only(together.__name__, healthy=check)
    async def lead(leadership):
        terms.append(leadership)
        if len(terms) == 1:
            await together(checks(leadership), serves())

    await lead()
    assert not running


async def waits_for_a_loop(client):
    terms = asyncio.Queue()
    healthy = [True]
    check = HealthCheck(lambda: healthy, interval=0.5, stop_timeout=60)
    async with client.elector("beside a callback", on_started_leading=terms.put, healthy=check) as elector:
        leadership = await terms.get()
        assert elector.is_leader
        healthy.clear()
        await leadership.ended.wait()
        await asyncio.sleep(0.3)  # the rest of a piece of work
        assert await client.verify(leadership.token)


async def main():
    async with Client(timeout=30) as client:
        await asyncio.gather(
            stops_all_tasks(client, asyncio.gather), stops_all_tasks(client, in_a_task_group), waits_for_a_loop(client)
        )


asyncio.run(main())
