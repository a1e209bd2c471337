"""The queue's transactions, ids and parallel claims at real servers, with both clients. Their rules are tested in tests/recipes."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from raftkv.client import BlockingClient, Put, Version
from raftkv.errors import CompareFailedError, DuplicateItemError, LostError, TooManyOperationsError


async def test_concurrent_workers_complete_each_item_once_beside_postponed_ones(client, prefix):
    queue = client.queue(prefix + "q", retry_delay=300)
    await asyncio.gather(*(queue.put(str(number)) for number in range(150)))
    for number in range(70):
        job = await queue.claim()
        assert job.value == b"%d" % number
        await job.failed()

    async def work():
        with suppress(TimeoutError):
            while True:
                async with queue.take(timeout=0) as job:
                    await job.done(success=[Put(f"{prefix}results/{job.value.decode()}", "")])

    await asyncio.gather(*(work() for _ in range(10)))
    assert [each.version for each in (await client.range(prefix + "results/", prefix=True)).kvs] == [1] * 80
    assert (await client.range(prefix + "q/", prefix=True)).count == 2 * 70


async def test_the_largest_transactions_of_the_manual_fit_and_a_larger_one_names_its_remedy(client, prefix):
    queue, names = client.queue(prefix + "q"), [str(number) for number in range(129)]
    with pytest.raises(TooManyOperationsError, match="Put fewer at once"):
        await queue.put_all(names)
    await queue.put_all(names[:64], ids=names[:64])
    await queue.put_all(names[:128])
    assert await queue.put_all([]) == []
    with pytest.raises(DuplicateItemError):
        await queue.put_all(names[:64], ids=names[:64])
    await (await queue.claim()).done(compare=[Version(prefix) == 0], success=[Put(prefix + each, "") for each in names[:122]])
    assert await queue.qsize() == 191


def test_threads_put_an_id_once_and_a_hung_one_cannot_commit(endpoint, prefix):
    with BlockingClient(endpoint, timeout=20) as client, ThreadPoolExecutor(8) as pool:
        queue = client.queue(prefix + "q", time_limit=0.5, max_attempts=1)
        errors = [put.exception() for put in [pool.submit(queue.put, "x", id="7") for _ in range(8)]]
        assert sorted(isinstance(each, DuplicateItemError) for each in errors) == [False] + [True] * 7
        with pytest.raises(CompareFailedError):
            queue.put_all(["y"], compare=[Version(prefix) > 0])
        job = queue.claim()
        assert job.id == "7"
        assert job.lost.wait(20)
        with pytest.raises(LostError, match="time limit"):
            job.done(success=[Put(prefix + "result", "")])
        with client.watch(prefix + "q/dead/", prefix=True, start_revision=job.token) as watch:
            next(iter(watch))
        (letter,) = queue.dead_letters()
        assert queue.failure(letter).worker.endswith(f"pid {os.getpid()}")
        assert queue.remove(letter)
        assert client.range(prefix, prefix=True).count == 0


def test_the_error_of_a_blocking_block_is_recorded(endpoint, prefix):
    with BlockingClient(endpoint, timeout=20) as client:
        queue = client.queue(prefix + "q", max_attempts=1)
        queue.put("x")
        with suppress(KeyError), queue.take():
            raise KeyError("größe")
        assert queue.failure(*queue.dead_letters()).error == "KeyError: 'größe'"


def test_a_thread_keeps_its_claim_after_a_refused_done_and_its_block_then_fails(endpoint, prefix):
    with BlockingClient(endpoint, timeout=20) as client:
        queue, result = client.queue(prefix + "q", max_attempts=1), Put(prefix + "result", "")
        queue.put_all(["repeated", "caught"])
        for calls_again in (True, False):
            with queue.take() as job:
                with pytest.raises(CompareFailedError):
                    job.done(compare=[Version(prefix) > 0], success=[result])
                assert job.verify()
                if calls_again:
                    job.done(success=[result])
        (letter,) = queue.dead_letters()
        assert (letter.value, queue.qsize(), client.get(prefix + "result").version) == (b"caught", 0, 1)
        assert "a comparison is false" in queue.failure(letter).error


async def test_large_and_empty_values_arrive_whole(client, prefix):
    queue, values = client.queue(prefix + "q"), [os.urandom(1_400_000), b""]
    for value in values:
        await queue.put(value)
    assert [await queue.get(), await queue.get()] == values
