"""A function whose program resigns runs once and finishes, and a candidate has the key <name>/<lease>."""

import asyncio
import signal

from raftkv.client import Client


async def until_sigterm(leadership):
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, lambda: loop.create_task(leadership.resign()))
    signal.raise_signal(signal.SIGTERM)
    while not leadership.ended.is_set():  # noqa: ASYNC110 (pieces of work)
        await asyncio.sleep(0.2)


async def resign(leadership):
    await leadership.resign()


async def beside_an_upload(leadership):
    await asyncio.gather(asyncio.sleep(2.2), resign(leadership))


async def through_as_completed(leadership):
    for helper in asyncio.as_completed([resign(leadership)]):
        await helper


async def through_a_thread(leadership):
    loop = asyncio.get_running_loop()
    await loop.run_in_executor(None, lambda: asyncio.run_coroutine_threadsafe(leadership.resign(), loop).result())


async def runs_once(work):
    terms = []
    async with Client(timeout=30) as client:

        @client.leader_only(work.__name__)
        async def lead(leadership):
            assert not terms, f"{work.__name__} runs again"
            terms.append(leadership)
            await work(leadership)
            return leadership.key

        assert await lead() == f"{work.__name__}/{terms[0].lease:x}".encode()


async def main():
    await asyncio.gather(*map(runs_once, [until_sigterm, beside_an_upload, through_as_completed, through_a_thread]))


asyncio.run(main())
