"""`lock.release()` on an object that several callers share ends no hold by accident."""

import asyncio
import inspect

import pytest

from raftkv.errors import NotHolderError
from raftkv.recipes.lock import Lock
from tests.recipes.memory_cluster import cancelled, client, settle, simulate, spawn


async def hold(lock):
    async with lock:
        await settle(1000)


async def time_out(lock):
    with pytest.raises(TimeoutError):
        await spawn(lock.acquire(timeout=1))


async def assert_refused(lock):
    with pytest.raises(NotHolderError, match=r"held\.release\(\)"):
        await lock.release()
    assert await lock.locked()


@pytest.mark.parametrize("before", ["nothing", "released", "timed out"])
def test_a_release_never_ends_the_block_of_another_task(before):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "x")
            if before == "released":
                await (await lock.acquire()).release()
            other = spawn(hold(lock))
            await settle()
            if before == "timed out":
                await time_out(lock)
            await assert_refused(lock)
            await assert_refused(lock)
            await cancelled(other)

    simulate(scenario)


@pytest.mark.parametrize("doubt", ["nothing", "failure", "waiter"])
def test_a_release_for_another_task_is_refused_and_the_hold_releases_itself(doubt):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "x")
            held = await spawn(lock.acquire())
            waiter = spawn(settle() if doubt == "nothing" else time_out(lock))
            await settle(2 if doubt == "failure" else 0.5)
            await assert_refused(lock)
            await waiter
            await held.release()
            assert not await lock.locked()

    simulate(scenario)


def test_a_late_release_of_a_lost_hold_leaves_the_next_one():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "x")
            cluster.delete((await lock.acquire()).key)
            await settle()
            assert not await lock.release()
            await spawn(lock.acquire())
            await assert_refused(lock)
            await assert_refused(lock)

    simulate(scenario)


def test_frameworks_recognize_the_methods_as_coroutine_functions():
    """Starlette's background tasks would call any other function in a thread, and drop its coroutine."""
    assert inspect.iscoroutinefunction(Lock.acquire)
    assert inspect.iscoroutinefunction(Lock.release)


def test_a_release_after_a_failed_acquire_leaves_a_hold_that_began_later():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "x")
            first = await spawn(lock.acquire())
            with pytest.raises(TimeoutError):
                await lock.acquire(timeout=1)
            await first.release()
            await spawn(lock.acquire())
            await assert_refused(lock)

    simulate(scenario)


@pytest.mark.parametrize("before", ["lost", "timed out", "waiter"])
def test_a_task_owns_what_it_acquires_through_wait_for(before):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "x")
            if before == "lost":
                cluster.delete((await asyncio.wait_for(lock.acquire(), 5)).key)
                await settle()
            elif before == "timed out":
                other = spawn(hold(lock))
                await settle()
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(lock.acquire(), 1)
                await cancelled(other)
            held = await asyncio.wait_for(lock.acquire(), 5)
            waiter = spawn(hold(lock) if before == "waiter" else settle())
            await settle()
            assert [await asyncio.wait_for(lock.release(), 5), await held.token.verify(sessions.calls)] == [True, False]
            await cancelled(waiter)

    simulate(scenario)
