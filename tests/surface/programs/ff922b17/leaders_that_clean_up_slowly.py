"""A leader keeps its key during a long `on_stopped_leading`, after its first callback has failed and after a resignation."""

import asyncio

from raftkv.client import Client, HealthCheck


async def keeps_key(client, name, *, fails, **options):
    terms = asyncio.Queue()
    kept = asyncio.Queue()
    tokens = []

    def start(leadership):
        tokens.append(leadership.token)
        terms.put_nowait(leadership)
        if fails:
            raise OSError("the scheduler has started only in part")

    async def clean_up():
        if len(tokens) == 1:
            await asyncio.sleep(11)
            kept.put_nowait(await client.verify(tokens[0]))

    async with client.elector(name, on_started_leading=start, on_stopped_leading=clean_up, **options):
        leadership = await terms.get()
        if not fails:
            await leadership.resign()
        return await kept.get()


async def main():
    async with Client(timeout=30) as client:
        kept = await asyncio.gather(
            keeps_key(client, "failure", fails=True),
            keeps_key(client, "resignation", fails=False, healthy=HealthCheck(lambda: True, stop_timeout=60)),
        )
    assert kept == [True, True], kept


asyncio.run(main())
