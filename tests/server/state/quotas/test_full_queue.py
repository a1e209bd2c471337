"""Workers empty a queue that is at its quota, on real members."""

import asyncio
from contextlib import suppress

import pytest

from raftkv.client import Client
from raftkv.errors import QuotaExceededError, RecipeError
from raftkv.testing import Cluster


@pytest.fixture(scope="module")
def endpoints():
    with Cluster() as cluster:
        yield cluster.endpoints


async def full_queue(client, name, limit, **options):
    """Returns the queue and its values."""
    queue, values = client.queue(name, **options), []
    await client.quota_set(f"{name}/", **({"max_bytes": 600} if limit == "bytes" else {"max_keys": 8}))
    with suppress(QuotaExceededError):
        while True:
            values.append((await queue.put(str(len(values)))).value)
    if limit == "lowered":
        await client.quota_set(f"{name}/", max_keys=0, max_bytes=0)
    return queue, values


@pytest.mark.parametrize("limit", ["keys", "bytes", "lowered"])
async def test_get_take_and_claim_empty_a_full_queue(endpoints, limit):
    async with Client(endpoints) as client:
        queue, values = await full_queue(client, limit, limit)
        assert await queue.get(0) == values[0]
        async with queue.take(0) as job:
            assert job.value == values[1]
        jobs = [await queue.claim(0) for _ in values[2:]]
        assert [job.value for job in jobs] == values[2:]
        with pytest.raises(QuotaExceededError):
            await queue.put("more")
        for job in jobs:
            await job.done()
        assert not (await client.range(f"{limit}/", prefix=True)).kvs


async def test_waiting_workers_empty_a_full_queue_through_failures_pauses_and_dead_letters(endpoints):
    async with Client(endpoints) as client:
        queue, values = await full_queue(client, "failing", "lowered", max_attempts=2)
        ended, empty = [], asyncio.Event()

        async def work():
            async with Client(endpoints) as own:
                while True:
                    job = await own.queue("failing", max_attempts=2).claim()
                    await (job.failed() if job.attempt == 1 or int(job.value) % 2 else job.done())
                    ended.append(job.value)
                    if len(ended) == 2 * len(values):
                        empty.set()

        async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
            workers = [tasks.create_task(work()) for _ in range(4)]
            await empty.wait()
            for worker in workers:
                worker.cancel()
        assert await queue.qsize() == 0
        assert [letter.value for letter in await queue.dead_letters()] == values[1::2]


@pytest.mark.parametrize("limit", ["keys", "bytes", "lowered"])
@pytest.mark.parametrize("has_lease", [True, False])
async def test_an_interrupted_get_returns_its_item_to_a_queue_that_is_full_again(endpoints, limit, has_lease):
    async with Client(endpoints) as client:
        name = f"{limit}-{has_lease}"
        await client.queue(name).put("first", id="first")
        queue, values = await full_queue(client, name, limit)
        job = await queue._get(0)
        with suppress(QuotaExceededError):
            while True:
                values.append((await queue.put("later")).value)
        if not has_lease:
            await client.lease_revoke(job.lease)
        await job._take_back()
        await client._sessions.finish_undoing()
        assert [await queue.get(0) for _ in range(await queue.qsize())] == [b"first", *values]


async def test_a_quota_of_the_claims_alone_limits_them(endpoints):
    async with Client(endpoints) as client:
        queue = client.queue("narrow")
        await queue.put_all(["a", "b"])
        await client.quota_set("narrow/claims/", max_keys=1)
        async with queue.take(0):
            with pytest.raises(QuotaExceededError):
                await queue.claim(0)


async def test_get_refuses_under_a_quota_that_could_reject_the_return_of_its_item():
    with Cluster(3) as cluster:
        cluster.nodes[2].kill()
        async with Client(cluster.endpoints) as client:
            queue, unlimited = client.queue("limited"), client.queue("unlimited")
            await queue.put_all(["a", "b"])
            await unlimited.put("c")
            await client.quota_set("limited/", max_keys=3)
            await client.quota_set("unlimited/", max_watches=100)
            assert await unlimited.get(0) == b"c"
            with pytest.raises(RecipeError, match="Use `take`"):
                await queue.get(0)
            async with queue.take(0) as job:
                assert (job.value, job.attempt) == (b"a", 1)
            cluster.nodes[2].start()
            async with asyncio.timeout(30):
                while await queue.qsize():
                    with suppress(RecipeError):
                        assert await queue.get(0) == b"b"
