"""Responses that arrive after what they report has ended, as the recorded response to a retry does. Under virtual time."""

import asyncio

import pytest

from raftkv.errors import LostError
from raftkv.recipes.barrier import DoubleBarrier
from raftkv.recipes.lock import Lock
from raftkv.recipes.party import Party
from raftkv.recipes.queue import Queue
from raftkv.recipes.semaphore import Semaphore
from tests.recipes.memory_cluster import client, delay, kv_of, settle, simulate

TTL = 4
BLOCKS = {
    "lock": lambda sessions: Lock(sessions, "x", ttl=TTL),
    "semaphore": lambda sessions: Semaphore(sessions, "x", 1, ttl=TTL),
    "party": lambda sessions: Party(sessions, "x", ttl=TTL).join(),
    "double barrier": lambda sessions: DoubleBarrier(sessions, "x", 1, ttl=TTL),
    "queue": lambda sessions: Queue(sessions, "x", ttl=TTL).take(),
}


@pytest.mark.parametrize("late", [{"before": TTL + 1}, {"after": TTL + 1}], ids=["request", "response"])
@pytest.mark.parametrize("block", BLOCKS.values(), ids=BLOCKS)
def test_a_block_holds_also_if_the_grant_took_longer_than_the_ttl(block, late):
    async def scenario(cluster):
        async with client(cluster) as producer, client(cluster) as sessions:
            await Queue(producer, "x").put("work")
            delay(sessions, "grant", **late)
            async with block(sessions) as held:
                await settle(3 * TTL)
                assert await held.verify()

    simulate(scenario)


@pytest.mark.parametrize("block", BLOCKS.values(), ids=BLOCKS)
def test_no_block_begins_if_all_grants_take_longer_than_the_ttl(block):
    async def scenario(cluster):
        async with client(cluster) as producer, client(cluster) as sessions:
            await Queue(producer, "x").put("work")
            delay(sessions, "grant", before=TTL + 1, times=100)
            with pytest.raises(LostError):
                async with block(sessions):
                    pytest.fail("the block has begun")

    simulate(scenario)


def test_a_worker_claims_with_a_new_session_if_its_session_was_lost_while_it_read_the_items():
    async def scenario(cluster):
        async with client(cluster) as producer, client(cluster) as worker:
            await Queue(producer, "x").put("work")
            delay(worker, "keep_alive", after=TTL)  # the cluster keeps the lease for longer than the worker relies on it
            delay(worker, "txn", after=TTL + 0.5)
            async with Queue(worker, "x", ttl=TTL).take() as job:
                assert (await job.verify(), job.attempt) == (True, 1)

    simulate(scenario)


def test_a_worker_gets_no_item_whose_claim_was_lost_while_it_left_the_line():
    async def scenario(cluster):
        async with client(cluster) as producer, client(cluster) as worker:
            delay(worker, "keep_alive", before=2 * TTL)
            claiming = asyncio.get_running_loop().create_task(Queue(worker, "x", ttl=TTL).claim())
            await settle()
            delay(worker, "txn", after=2 * TTL, skip=2)  # after the read and the claim
            await Queue(producer, "x").put("work")
            job = await claiming  # with a new claim
            assert (await job.verify(), job.attempt) == (True, 1)

    simulate(scenario)


def test_a_failed_item_returns_if_its_pause_has_passed_before_the_grant_returns():
    async def scenario(cluster):
        async with client(cluster) as worker:
            queue = Queue(worker, "x", retry_delay=2)
            await queue.put("work")
            job = await queue.claim()
            delay(worker, "grant", after=3)
            await job.failed()
            assert (await queue.claim(0)).attempt == 2

    simulate(scenario)


@pytest.mark.parametrize("blocking", [True, False])
def test_a_lock_is_not_acquired_by_a_late_response_if_another_client_holds_it_by_then(blocking):
    async def scenario(cluster):
        async with client(cluster) as first, client(cluster) as second:
            delay(first, "txn", after=2)
            acquiring = asyncio.get_running_loop().create_task(Lock(first, "x").acquire(blocking))
            await settle()
            cluster.revoke(*cluster.leases)  # as disconnect_grace does, when the connection breaks before the response
            await Lock(second, "x").acquire()
            with pytest.raises(LostError):
                await acquiring

    simulate(scenario)


def test_clients_enter_a_double_barrier_after_all_clients_of_its_round_have_died():
    async def scenario(cluster):
        async with client(cluster) as dead, client(cluster) as restarted:
            await asyncio.gather(*(DoubleBarrier(dead, "x", 2, ttl=TTL).enter() for _ in range(2)))
            kv_of(dead).stop()
            asyncio.get_running_loop().call_later(3 * TTL, kv_of(dead).resume)
            await asyncio.gather(*(DoubleBarrier(restarted, "x", 2, timeout=2 * TTL).enter() for _ in range(2)))

    simulate(scenario)


def test_a_wait_at_a_double_barrier_does_not_poll_after_a_compaction():
    async def scenario(cluster):
        async with client(cluster) as sessions, client(cluster) as other:
            entering = asyncio.get_running_loop().create_task(DoubleBarrier(sessions, "x", 2).enter())
            await settle()
            kv_of(sessions).stop()
            for _ in range(3):
                await Queue(other, "y").put("work")
            cluster.compact()
            kv_of(sessions).resume()
            await settle(5)
            await asyncio.gather(entering, DoubleBarrier(other, "x", 2).enter())
            assert kv_of(sessions).calls < 10

    simulate(scenario)


def test_a_client_keeps_waiting_at_a_double_barrier_if_the_response_to_its_entry_is_lost():
    async def scenario(cluster):
        async with client(cluster) as sessions, client(cluster) as other:
            kv_of(sessions).lose_answers = 1
            entering = asyncio.get_running_loop().create_task(DoubleBarrier(sessions, "x", 2).enter())
            await settle()
            held, _ = await asyncio.gather(entering, DoubleBarrier(other, "x", 2, timeout=TTL).enter())
            assert await held.verify()

    simulate(scenario)


def test_a_late_request_of_an_earlier_round_does_not_open_a_double_barrier():
    async def scenario(cluster):
        async with client(cluster) as first, client(cluster) as slow, client(cluster) as alone:
            waiting = asyncio.get_running_loop().create_task(DoubleBarrier(first, "x", 2, timeout=2).enter())
            await settle()
            delay(slow, "txn", before=3, skip=2)
            opening = asyncio.get_running_loop().create_task(DoubleBarrier(slow, "x", 2, ttl=60).enter())
            await settle(2)
            cluster.delete(*cluster.keys())
            results = await asyncio.gather(
                waiting, opening, DoubleBarrier(alone, "x", 2, timeout=TTL).enter(), return_exceptions=True
            )
            assert [type(each) for each in results] == [TimeoutError, LostError, TimeoutError]

    simulate(scenario)
