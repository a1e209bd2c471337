"""A hand-over and bad health end the work of a function or a callback as a loss does, so it begins no further piece."""

import asyncio
import sys

from raftkv.client import Client, HealthCheck

COMMAND = [sys.executable, "-P", "-c", "from raftkv_cli.main import main; raise SystemExit(main())"]


async def as_a_function(client, name, work, check):
    await client.leader_only(name, healthy=check)(work)()


async def as_a_callback(client, name, work, check):
    async with client.elector(name, on_started_leading=work, healthy=check):
        await asyncio.Event().wait()


async def stops_at_once(client, lead, cause):
    name = f"{lead.__name__}-{cause}"
    events = asyncio.Queue()
    healthy = [True]

    async def work(leadership):
        events.put_nowait("leads")
        try:
            await leadership.lost.wait()
            await asyncio.sleep(0.3)
            events.put_nowait("works after the loss")
        finally:
            events.put_nowait("has stopped")

    check = HealthCheck(lambda: healthy, interval=0.5) if cause == "health" else None
    leader = asyncio.get_running_loop().create_task(lead(client, name, work, check))
    assert await events.get() == "leads"
    if cause == "health":
        healthy.clear()
    else:
        operator = await asyncio.create_subprocess_exec(*COMMAND, "hand-over", name, "--without-successor")
        assert await operator.wait() == 0
    assert await events.get() == "has stopped", name
    leader.cancel()
    await asyncio.wait([leader])


async def main():
    async with Client(timeout=30) as client:
        for lead in (as_a_function, as_a_callback):
            await asyncio.gather(stops_at_once(client, lead, "health"), stops_at_once(client, lead, "operator"))


asyncio.run(main())
