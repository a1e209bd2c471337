"""A worker gets the first available item, at a cost that grows neither with the claims nor with the workers."""

import asyncio
from contextlib import AsyncExitStack
from random import Random

import pytest

from raftkv.recipes.backlog import Backlog
from raftkv.recipes.queue import Queue
from raftkv.recipes.queue_keys import QueueKeys
from raftkv.recipes.requests import delete, put, txn
from tests.recipes.memory_cluster import cancelled, client, settle, simulate, spawn

KEYS = QueueKeys(b"q")


def name(number, priority=0):
    return b"%08x%016x-694d" % (2**31 + priority, number)


def count_traffic(cluster, monkeypatch):
    """The number of transactions, and of the keys that they have read."""
    counts = {"transactions": 0, "keys": 0}

    def counted(request, execute=cluster.txn):
        response = execute(request)
        counts["transactions"] += 1
        counts["keys"] += sum(len(each.response_range.kvs) for each in response.responses)
        return response

    monkeypatch.setattr(cluster, "txn", counted)
    return counts


@pytest.mark.parametrize("seed", range(6))
def test_the_choice_equals_that_of_a_full_scan(seed, monkeypatch):
    monkeypatch.setattr("raftkv.recipes.backlog.MARK_EVERY", 2 + seed)

    async def scenario(cluster):
        rng, backlog, calls = Random(seed), Backlog(KEYS), cluster.caller()
        items, claims = set(), set()
        if seed % 2:
            cluster.txn(txn([], [put(KEYS.items + name(150)[:20], b"no item"), put(KEYS.claims + name(200), b"no item")]))
        for number in range(201, 700):
            chosen = await backlog.choose(calls)
            first = min(items - claims, default=None)
            assert (chosen and chosen.key) == (first and KEYS.items + first)
            writes = []
            if claims and rng.random() < (0.15 if number < 500 else 0.9):
                ended = rng.choice(sorted(claims))
                claims.remove(ended)
                writes.append(delete(KEYS.claims + ended))
                if rng.random() < 0.6:
                    items.remove(ended)
                    writes.append(delete(KEYS.items + ended))
            if first is not None:
                claims.add(first)
                writes.append(put(KEYS.claims + first, b""))
            if number < 500:
                items.add(new := name(number, rng.choice((0, 0, 0, -1, 1))))
                writes.append(put(KEYS.items + new, b""))
            cluster.txn(txn([], writes))

    simulate(scenario)


def test_a_take_reads_few_keys_beside_thousands_of_postponed_items(monkeypatch):
    async def scenario(cluster):
        for number in range(2000):
            cluster.txn(txn([], [put(KEYS.items + name(number), b"%d" % number), put(KEYS.claims + name(number), b"")]))
        async with client(cluster) as sessions:
            await Queue(sessions, "q").put_all(["new"] * 11)
            await Queue(sessions, "q").get()
            counts = count_traffic(cluster, monkeypatch)
            for due in range(7, 2000, 200):
                cluster.delete(KEYS.claims + name(due))
                assert [await Queue(sessions, "q").get() for _ in range(2)] == [b"%d" % due, b"new"]
            assert counts["keys"] < 20 * 500

    simulate(scenario)


@pytest.mark.parametrize("workers", [2, 10, 60])
def test_workers_that_start_together_get_exactly_the_first_items(workers):
    async def scenario(cluster):
        async with AsyncExitStack() as stack:
            queues = [Queue(await stack.enter_async_context(client(cluster)), "q") for _ in range(workers)]
            await queues[0].put_all(map(str, range(120)))
            jobs = await asyncio.gather(*(each.claim() for each in queues))
            assert sorted(int(job.value) for job in jobs) == list(range(workers))
            assert cluster.keys(KEYS.tickets) == []

    simulate(scenario)


def test_many_workers_claim_in_parallel_with_few_requests(monkeypatch):
    async def scenario(cluster):
        async def work():
            async with client(cluster) as own:
                for _ in range(10):
                    async with Queue(own, "q").take() as job:
                        done.append(int(job.value))

        done, clock = [], asyncio.get_running_loop().time
        async with client(cluster) as sessions:
            await asyncio.gather(*(Queue(sessions, "q").put(str(number)) for number in range(600)))
        counts, began = count_traffic(cluster, monkeypatch), clock()
        await asyncio.gather(*(work() for _ in range(50)))
        assert sorted(done) == list(range(500))
        assert counts["transactions"] < 6 * 500
        assert clock() - began < 2  # 500 claims in turn would take 15 virtual seconds

    simulate(scenario)


def test_a_worker_that_is_cancelled_at_any_time_leaves_no_ticket():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "q")
            for milliseconds in range(0, 80, 2):
                await queue.put_all(["a", "b", "c"])
                calls = [spawn(queue.get()) for _ in range(3)]
                await settle(milliseconds / 1000)
                await asyncio.gather(*map(cancelled, calls))
                await settle()
                for _ in range(sum(call.cancelled() for call in calls)):
                    await queue.get(timeout=0)
                assert cluster.keys() == []

    simulate(scenario)


def test_the_ticket_of_a_dead_worker_keeps_no_item_from_the_others():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "q")
            cluster.txn(txn([], [put(KEYS.tickets + b"t7", b"", cluster.grant(1000))]))
            await queue.put_all(["a", "b", "c"])
            assert sorted(await asyncio.gather(*(queue.get(timeout=0) for _ in range(3)))) == [b"a", b"b", b"c"]

    simulate(scenario)
