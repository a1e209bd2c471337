"""Hand-overs of a contended lock, whose first waiters need no read (`wait_at_front`)."""

import asyncio
from contextlib import suppress

import pytest

from raftkv.errors import LostError
from raftkv.recipes.lock import Lock
from raftkv.recipes.waiters import Waiters
from raftkv.server.state.mvcc.sliced_work import finish
from tests.campaigns import campaign
from tests.recipes.memory_cluster import client, kv_of, settle, simulate


def test_a_turn_costs_two_requests_and_two_commits():
    async def contend(cluster):
        async with client(cluster) as sessions:
            for _ in range(20):
                async with Lock(sessions, "job"):
                    await asyncio.sleep(0.01)
            return kv_of(sessions).calls

    async def scenario(cluster):
        before = cluster.store.revision
        return await asyncio.gather(*(contend(cluster) for _ in range(4))), cluster.store.revision - before

    assert simulate(scenario) == ([40] * 4, 160)


@pytest.mark.parametrize("together", [True, False])
def test_waiter_whose_key_is_deleted_does_not_get_the_lock(together):
    async def scenario(cluster):
        async with client(cluster) as first, client(cluster) as second:
            held = await Lock(first, "job").acquire()
            waiting = asyncio.get_running_loop().create_task(Lock(second, "job").acquire())
            await settle(0.1)
            cluster.delete(*(key for key in cluster.keys(b"job") if together or key != held.key))
            await settle(0.1)
            await held.release()
            with pytest.raises(LostError):
                await waiting

    simulate(scenario)


def test_event_that_was_delayed_by_a_pause_does_not_grant_the_lock():
    async def scenario(cluster):
        async with client(cluster) as first, client(cluster) as second:
            held = await Lock(first, "job").acquire()
            waiting = asyncio.get_running_loop().create_task(Lock(second, "job").acquire())
            await settle(0.1)
            cluster.delete(held.key)
            await settle(1e-6)  # the event is on its way
            kv_of(second).stop()
            cluster.delete(*cluster.keys())
            await settle(1)
            kv_of(second).resume()
            with pytest.raises(LostError):
                await waiting

    simulate(scenario)


@pytest.mark.parametrize("seed", range(campaign(6, 300)))
def test_every_holder_was_the_oldest_key_while_clients_give_up_and_keys_are_deleted(seed):
    def was_oldest(cluster, held):
        line = Waiters(held.name.encode() + b"/")
        states = (finish(cluster.store.range(line.oldest(99, at))) for at in range(held.token, cluster.store.revision + 1))
        return any(each.key == held.key for state in states for each in line.members(state.kvs)[:1])

    async def contend(cluster, name):
        rng = cluster.rng
        async with client(cluster) as sessions:
            for _ in range(10):
                kv_of(sessions).lose_answers = rng.random() < 0.1
                with suppress(TimeoutError, LostError):
                    async with Lock(sessions, name, timeout=rng.choice([0.04, 9, 9])) as held:
                        assert was_oldest(cluster, held)
                        await asyncio.sleep(0.03 * rng.random())
                        cluster.delete(*(key for key in cluster.keys(b"job") if rng.random() < 0.15))

    async def scenario(cluster):
        await asyncio.gather(contend(cluster, "job/3"), *(contend(cluster, "job") for _ in range(2 + seed % 6)))
        assert cluster.keys() == []

    simulate(scenario, seed=seed)
