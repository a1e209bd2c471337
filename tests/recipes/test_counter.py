"""A counter under contention, in virtual time."""

import asyncio

import pytest

from raftkv.recipes.counter import Counter, Pace
from raftkv.recipes.sessions import Sessions
from tests.recipes.memory_cluster import ROUND_TRIP_S, kv_of, settle, simulate


def clients(cluster, count):
    made = [Sessions(cluster.caller()) for _ in range(count)]
    for sessions in made:
        sessions.rng = cluster.rng
    return made


async def contend(workers, adds):
    """Runs a loop of additions for each, until they have made so many together. Returns the sums of each."""
    left, sums = iter(range(adds)), [[] for _ in workers]

    async def work(sessions, own):
        for _ in left:
            own += [await Counter(sessions, "hits").add()]

    await asyncio.gather(*map(work, workers, sums, strict=True))
    return sums


@pytest.mark.parametrize("is_shared", [False, True], ids=["clients", "tasks of one client"])
def test_many_contenders_need_few_requests_and_all_get_their_turns(is_shared):
    async def scenario(cluster):
        workers = clients(cluster, 1) * 100 if is_shared else clients(cluster, 100)
        sums = await contend(workers, 2000)
        assert sorted(total for own in sums for total in own) == list(range(1, 2001))
        assert sum(kv_of(sessions).calls for sessions in set(workers)) < 8 * 2000  # 60 each without pauses
        assert min(map(len, sums)) >= 4

    simulate(scenario)


@pytest.mark.parametrize("count", [1, 2])
def test_a_single_collision_causes_no_pause(count, monkeypatch):
    async def scenario(cluster):
        workers = clients(cluster, count)
        monkeypatch.setattr(workers[0], "rng", None)
        monkeypatch.setattr(workers[-1], "rng", None)
        for _ in range(10):
            await contend(workers, count)
        assert sum(kv_of(sessions).calls for sessions in workers) <= 10 * (3 * count - 1)

    simulate(scenario)


@pytest.mark.parametrize("idle_s", [0, 10])
def test_a_client_is_fast_again_after_the_contention(idle_s):
    async def scenario(cluster):
        workers, clock = clients(cluster, 30), asyncio.get_running_loop().time
        await contend(workers, 200)
        await settle(idle_s)
        for sessions in workers:
            if not idle_s:
                await contend([sessions], 2)
            began = clock()
            await contend([sessions], 5)
            assert clock() - began < 5 * 4 * ROUND_TRIP_S
            assert not sessions.by_name(Pace)

    simulate(scenario)
