"""A hold and its work end together."""

import asyncio
from contextlib import AsyncExitStack, nullcontext

import pytest

from raftkv.errors import LostError
from raftkv.recipes.election import Election
from raftkv.recipes.key_names import HAND_OVER
from raftkv.recipes.lock import Lock
from raftkv.recipes.requests import put, txn
from raftkv.recipes.semaphore import Semaphore
from tests.recipes.memory_cluster import client, settle, simulate, spawn


def test_an_exit_stack_releases_its_own_place():
    async def scenario(cluster):
        async with client(cluster) as sessions, AsyncExitStack() as first, AsyncExitStack() as second:
            slots = Semaphore(sessions, "x", 2)
            places = [await stack.enter_async_context(slots) for stack in (first, second)]
            await first.pop_all().aclose()
            assert cluster.keys() == [places[1].key]

    simulate(scenario)


@pytest.mark.parametrize("end", ["release", "request", "close", "loss"])
def test_the_block_of_a_hold_is_cancelled_and_only_a_loss_deletes_the_key_first(end):
    async def work(cluster, held, seen):
        async with held:
            try:
                await settle(1000)
            finally:
                await settle(3)
                seen.append(held.key in cluster.keys(b"x"))

    async def scenario(cluster):
        async with client(cluster) as sessions:
            other, held, seen = await Lock(sessions, "y").acquire(), await Lock(sessions, "x").acquire(), []
            working = spawn(work(cluster, held, seen))
            await settle()
            if end == "request":
                cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))
            elif end == "loss":
                cluster.delete(held.key)
            else:
                await (held.release() if end == "release" else sessions.close())
            with pytest.raises(LostError):
                await asyncio.wait_for(working, 10)
            assert seen == [end != "loss"]
            assert cluster.keys() == ([] if end == "close" else [other.key])

    simulate(scenario)


async def in_group(call):
    async with asyncio.TaskGroup() as group:
        group.create_task(call)


def test_a_lease_lasts_while_its_holder_cleans_up_after_all_tasks_were_cancelled():
    async def scenario(cluster):
        async with client(cluster) as sessions, Lock(sessions, "x", ttl=2) as held:
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            await settle(4)
            assert await held.verify()

    simulate(scenario)


async def release(held):
    await held.release()


@pytest.mark.parametrize("through", [in_group, asyncio.shield, asyncio.gather, spawn])
@pytest.mark.parametrize("seconds", [1, 9])
def test_a_release_by_a_helper_keeps_the_key_for_the_block_and_cancels_it_after_the_grace(through, seconds):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            with nullcontext() if seconds == 1 else pytest.raises(LostError):
                async with Lock(sessions, "x") as held:
                    await through(held.release())
                    await settle(seconds)
                    assert cluster.keys() == [held.key]
            assert cluster.keys() == []

    simulate(scenario)


@pytest.mark.parametrize("call", ["held", "object"])
def test_a_block_that_releases_itself_gives_up_the_key_and_continues(call):
    async def scenario(cluster):
        async with client(cluster) as sessions, (lock := Lock(sessions, "x")) as held:
            await (held if call == "held" else lock).release()
            assert cluster.keys() == []
            await settle(100)

    simulate(scenario)


@pytest.mark.parametrize(
    "start",
    [
        lambda held: asyncio.gather(settle(9), release(held)),
        lambda held: spawn(release(held)) and settle(9),
        lambda held: asyncio.get_running_loop().call_later(1, lambda: spawn(held.resign())) and settle(9),
    ],
    ids=["gather", "task", "timer"],
)
def test_a_leader_stops_when_its_helper_resigns(start):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            with pytest.raises(LostError):
                async with Election(sessions, "x").campaign() as held:
                    await start(held)

    simulate(scenario)


def test_a_leader_whose_gathered_work_stops_by_itself_gets_no_error():
    async def scenario(cluster):
        async with client(cluster) as sessions, Election(sessions, "x").campaign() as held:
            await asyncio.gather(held.ended.wait(), release(held))
        assert cluster.keys() == []

    simulate(scenario)


async def all_in_group(*calls):
    async with asyncio.TaskGroup() as group:
        for call in calls:
            group.create_task(call)


async def all_by_wait(*calls):
    tasks = [spawn(call) for call in calls]
    try:
        await asyncio.wait(tasks)
    finally:
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize("together", [asyncio.gather, all_in_group, all_by_wait])
@pytest.mark.parametrize("seconds", [1, 9])
def test_work_beside_a_resignation_ends_before_the_key_is_deleted(together, seconds):
    async def work(cluster, seen):
        try:
            await settle(seconds)
        finally:
            seen.extend(cluster.keys())

    async def scenario(cluster):
        async with client(cluster) as sessions:
            with nullcontext() if seconds == 1 else pytest.raises(LostError):
                async with Election(sessions, "x").campaign() as held:
                    await together(work(cluster, seen := []), release(held))
            assert (seen, cluster.keys()) == ([held.key], [])

    simulate(scenario)


@pytest.mark.parametrize("together", [asyncio.gather, all_in_group, all_by_wait])
def test_two_resignations_do_not_wait_for_each_other(together):
    async def scenario(cluster):
        async with (
            client(cluster) as sessions,
            Election(sessions, "x").campaign() as x,
            Election(sessions, "y").campaign() as y,
        ):
            await together(x.resign(), y.resign())
        assert cluster.keys() == []

    simulate(scenario)
