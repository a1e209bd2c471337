"""A hold and its work end together, and no caller ends the hold of another by accident."""

import asyncio
import inspect
from contextlib import AsyncExitStack, nullcontext

import pytest

from raftkv.errors import LostError
from raftkv.recipes.election import Election, Leadership
from raftkv.recipes.key_names import HAND_OVER
from raftkv.recipes.lock import Lock
from raftkv.recipes.requests import put, txn
from raftkv.recipes.semaphore import Semaphore
from tests.recipes.memory_cluster import cancelled, client, settle, simulate, spawn


async def hold(lock):
    async with lock:
        await settle(1000)


@pytest.mark.parametrize("before", ["lost", "released", "timed out"])
def test_a_late_release_does_not_end_the_hold_of_another_task(before):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "x")
            if before == "lost":
                cluster.delete((await lock.acquire()).key)
            elif before == "released":
                await (await lock.acquire()).release()
            other = spawn(hold(lock))
            await settle()
            if before == "timed out":
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(lock.acquire(), 1)
            assert [await lock.release(), await lock.release(), await lock.locked()] == [False, False, True]
            await cancelled(other)

    simulate(scenario)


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


@pytest.mark.parametrize("through", [in_group, asyncio.shield, asyncio.gather, spawn, lambda call: asyncio.wait_for(call, 9)])
def test_a_block_that_awaits_its_own_release_continues(through):
    async def scenario(cluster):
        async with client(cluster) as sessions, Lock(sessions, "x") as held:
            await through(held.release())
            await settle()
            assert cluster.keys() == []

    simulate(scenario)


def test_a_lease_lasts_while_its_holder_cleans_up_after_all_tasks_were_cancelled():
    async def scenario(cluster):
        async with client(cluster) as sessions, Lock(sessions, "x", ttl=2) as held:
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            await settle(4)
            assert await held.verify()

    simulate(scenario)


def test_a_former_holder_releases_for_a_running_task():
    async def produce(lock):
        await lock.acquire()
        await settle(1000)

    async def scenario(cluster):
        async with client(cluster) as sessions:
            async with (lock := Lock(sessions, "x")):
                producer = spawn(produce(lock))
            await settle()
            assert [await lock.release(), await lock.locked()] == [True, False]
            await cancelled(producer)

    simulate(scenario)


async def release(held):
    await held.release()


@pytest.mark.parametrize("call", ["held", "object", "resign", "helper of a lock"])
def test_a_block_that_starts_its_own_release_continues(call):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            source = Lock(sessions, "x") if call == "helper of a lock" else Election(sessions, "x").campaign()
            async with source as held:
                calls = {"held": type(held).release, "object": lambda _: source.release(), "resign": Leadership.resign}
                releasing = spawn(calls.get(call, release)(held))
                await settle(1)
                assert cluster.keys() == []
                await releasing

    simulate(scenario)
    assert inspect.iscoroutinefunction(Leadership.resign)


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
                    assert cluster.keys() == []
            assert seen == [held.key]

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


@pytest.mark.parametrize("together", [asyncio.gather, all_in_group, all_by_wait])
def test_a_leader_that_calls_resign_itself_may_wait_for_its_successor(together):
    async def scenario(cluster):
        async with client(cluster) as first, client(cluster) as second, Election(first, "x").campaign() as held:
            await together(held.resign(), Election(second, "x").campaign().acquire())
            (key,) = cluster.keys()
            assert key != held.key

    simulate(scenario)
