"""Jobs whose work fails: they are retried after a pause, and become dead letters after the last attempt."""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import pairwise

import pytest

from raftkv.errors import LostError
from raftkv.pb import rpc
from raftkv.recipes.queue import LETTERS_AT_ONCE, Job, Queue
from raftkv.recipes.requests import created_at, delete, put, txn
from tests.recipes.memory_cluster import MemoryCluster, cancelled, client, kv_of, settle, simulate


async def fail_next(queue: Queue) -> bytes:
    job = await queue.claim()
    await job.failed()
    return job.value


def test_a_job_that_always_fails_does_not_delay_the_others():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue, done, attempts = Queue(sessions, "jobs", max_attempts=None), [], []
            for value in ("bad", "good", "better"):
                await queue.put(value)

            async def work():
                while True:
                    with suppress(ValueError):
                        async with queue.take() as job:
                            if job.value == b"bad":
                                attempts.append((job.attempt, asyncio.get_running_loop().time()))
                                raise ValueError("bad job")
                            done.append(job.value)

            working = asyncio.get_running_loop().create_task(work())
            await settle(1)
            assert done == [b"good", b"better"]
            await settle(29)
            assert [number for number, _ in attempts] == [1, 2, 3, 4, 5]
            times = [time for _, time in attempts]
            pauses = [later - earlier for earlier, later in pairwise(times)]
            assert pauses == pytest.approx([1, 2, 4, 8], abs=0.2)
            await cancelled(working)

    simulate(scenario)


def test_after_its_last_attempt_a_job_is_a_dead_letter_and_can_be_requeued():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs", max_attempts=2)
            await queue.put("bad")
            await queue.put("good")
            assert [await fail_next(queue), await queue.get(), await fail_next(queue)] == [b"bad", b"good", b"bad"]
            with pytest.raises(TimeoutError):
                await queue.get(timeout=600)
            (letter,) = await queue.dead_letters()
            assert (letter.value, await queue.qsize()) == (b"bad", 0)
            await queue.put("later")
            assert (await queue.requeue(letter), await queue.requeue(letter)) == (1, 0)
            job = await queue.claim()
            assert (job.value, job.attempt) == (b"bad", 1)
            await job.done()
            assert await queue.dead_letters() == []

    simulate(scenario)


def test_all_dead_letters_can_be_requeued_at_once():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs", max_attempts=1)
            for number in range(3):
                await queue.put(str(number))
            for _ in range(3):
                await fail_next(queue)
            assert await queue.requeue() == 3
            assert [await queue.get() for _ in range(3)] == [b"0", b"1", b"2"]
            assert cluster.keys() == []

    simulate(scenario)


def test_a_job_that_kills_its_workers_becomes_a_dead_letter():
    async def scenario(cluster):
        queue_of = partial(Queue, name="jobs", ttl=9, max_attempts=3)
        async with client(cluster) as sessions:
            await queue_of(sessions).put("deadly")
            for _ in range(3):
                async with client(cluster) as worker:
                    assert (await queue_of(worker).claim()).value == b"deadly"
                    kv_of(worker).stop()
                    await settle(20)
                    kv_of(worker).resume()
            with pytest.raises(TimeoutError):
                await queue_of(sessions).get(timeout=0)
            assert [letter.value for letter in await queue_of(sessions).dead_letters()] == [b"deadly"]

    simulate(scenario)


def test_the_items_and_claims_that_earlier_versions_have_stored_count():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs")
            theirs = b"jobs/items/80000000%016x-694d" % 1
            cluster.txn(rpc.TxnRequest(success=[put(theirs, b"old")]))
            assert await fail_next(queue) == b"old"
            claim = theirs.replace(b"items", b"claims")
            assert not cluster.txn(txn([created_at(claim, 0)])).succeeded  # the pause is a claim too
            await settle(5)
            lease = cluster.grant(10)
            assert cluster.txn(txn([created_at(claim, 0)], [put(claim, b"%x" % lease, lease)])).succeeded
            with pytest.raises(TimeoutError):
                await queue.get(timeout=0)
            cluster.txn(rpc.TxnRequest(success=[delete(theirs), delete(claim)]))
            assert await queue.qsize() == 0
            assert cluster.keys() == []

    simulate(scenario)


def test_a_lost_response_leaves_no_claim_without_a_worker():
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs")
            await queue.put("job")
            claiming = asyncio.get_running_loop().create_task(queue.claim())
            await asyncio.sleep(0.012)
            kv_of(sessions).lose_answers = 2
            job = await claiming
            assert job.value == b"job"
            await job.done()
            assert cluster.keys() == []

    simulate(scenario)


def test_an_item_that_was_changed_during_the_work_is_processed_again():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs", max_attempts=1)
            item = await queue.put("old")
            for end in (Job.done, Job.failed):
                job = await queue.claim(timeout=5)
                cluster.delete(item.key)
                cluster.txn(rpc.TxnRequest(success=[put(item.key, b"new")]))
                with suppress(LostError):
                    await end(job)
                await settle()
            assert await queue.get(timeout=5) == b"new"
            assert cluster.keys() == []


def test_a_wait_that_is_cancelled_at_any_time_leaves_the_job_to_others():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs")
            for after_ms in range(100):
                waiting = asyncio.get_running_loop().create_task(queue.claim())
                await settle(1)
                await queue.put("job")
                await settle(after_ms / 1000)
                if waiting.done():
                    return
                await cancelled(waiting)
                assert await queue.get(timeout=1) == b"job", after_ms
        pytest.fail("it never got a job")

    simulate(scenario)


def test_a_take_reads_only_the_value_that_it_takes(monkeypatch):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs", retry_delay=100)
            for _ in range(20):
                await queue.put(bytes(10_000))
                await (await queue.claim()).failed()
            for _ in range(3):
                await queue.put(b"x" * 10_000)
            received = []

            async def counted(call, request):
                received.append(await call(request))
                return received[-1]

            for name in ("range", "txn"):
                monkeypatch.setattr(sessions.store, name, partial(counted, getattr(sessions.store, name)))
            assert await queue.get() == b"x" * 10_000
            assert sum(response.ByteSize() for response in received) < 30_000  # the rest are keys

    simulate(scenario)


def test_dead_letters_are_listed_in_several_responses():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs", max_attempts=1)
            values = [b"%d" % number for number in range(LETTERS_AT_ONCE + 1)]
            for value in values:
                await queue.put(value)
                await (await queue.claim()).failed()
            assert [letter.value for letter in await queue.dead_letters()] == values

    simulate(scenario)
