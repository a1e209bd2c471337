"""The state of held locks: while they are held, after the release, and after a pause of the whole process."""

import asyncio

import pytest

from raftkv.errors import ArgumentError, LostError
from raftkv.recipes.barrier import Barrier, DoubleBarrier
from raftkv.recipes.counter import Counter
from raftkv.recipes.election import Election
from raftkv.recipes.lock import Lock, ReadWriteLock
from raftkv.recipes.party import Party
from raftkv.recipes.queue import Queue
from raftkv.recipes.semaphore import Semaphore
from tests.recipes.memory_cluster import client, kv_of, settle, simulate


def pause_process(seconds):
    """Lets time pass without running callbacks, as between SIGSTOP and SIGCONT."""
    asyncio.get_running_loop()._virtual.elapsed += seconds


def test_a_released_lock_is_no_longer_held():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            async with Lock(sessions, "job") as held:
                helper = asyncio.get_running_loop().create_task(held.ended.wait())
                await settle()
                assert held.remaining > 0
                assert not helper.done()
            await helper
            with pytest.raises(LostError, match="released"):
                held.check()
            with pytest.raises(LostError, match="released"):
                await held.txn()
            assert (held.remaining, held.lost.is_set(), await held.verify()) == (0, False, False)

    simulate(scenario)


def test_a_release_within_the_block_is_not_an_error():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            async with Lock(sessions, "job") as held:
                await held.release()
            queue = Queue(sessions, "jobs")
            await queue.put("job")
            async with queue.take() as job:
                await job.release()
            assert await queue.get() == b"job"

    simulate(scenario)


def test_the_first_check_after_a_pause_of_the_process_reports_the_loss():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            held = await Lock(sessions, "job", ttl=9).acquire()
            assert not held.lost.is_set()
            pause_process(7)
            assert held.at_risk.is_set()
            pause_process(3)
            assert held.lost.is_set()
            assert held.ended.is_set()
            assert held.remaining == 0
            with pytest.raises(LostError, match="ran out"):
                held.check()
            async with Lock(sessions, "job", ttl=9) as new:
                assert new.token > held.token

    simulate(scenario)


def test_a_block_that_continues_after_a_long_pause_ends_with_lost_error():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            with pytest.raises(LostError, match="ran out"):
                async with Lock(sessions, "job", ttl=9):
                    pause_process(10)

    simulate(scenario)


def all_locks(sessions):
    rw = ReadWriteLock(sessions, "rw")
    campaign = Election(sessions, "boss").campaign("me")
    return [Lock(sessions, "job"), rw.read(), rw.write(), Semaphore(sessions, "slots", 1), campaign]


def test_all_kinds_of_locks_have_acquire_release_and_locked():
    async def scenario(cluster):
        async with client(cluster) as one, client(cluster) as other:
            for lock, others in zip(all_locks(one), all_locks(other), strict=True):
                assert not await others.locked()
                held = await lock.acquire()
                shared = "ReadLock" in repr(lock)
                assert await others.locked() is not shared
                assert f"held token={int(held.token)}" in repr(lock)
                assert await lock.release()
                assert not await lock.release()
                assert held.ended.is_set()
                assert not await others.locked()
            assert cluster.keys() == []

    simulate(scenario)


def test_another_task_may_release_a_hold():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "job")
            held = await lock.acquire()
            await asyncio.get_running_loop().create_task(held.release())
            assert not await lock.locked()

    simulate(scenario)


def test_a_task_may_hold_several_places_of_a_semaphore():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            slots = Semaphore(sessions, "slots", 2)
            async with slots:
                async with slots:
                    assert await slots.locked()
                assert not await slots.locked()
            assert cluster.keys() == []

    simulate(scenario)


def test_a_timeout_of_zero_acquires_a_free_lock():
    async def scenario(cluster):
        async with client(cluster) as one, client(cluster) as other:
            held = await Lock(one, "job").acquire(timeout=0)
            with pytest.raises(TimeoutError):
                await Lock(other, "job").acquire(timeout=0)
            await held.release()
            queue, barrier = Queue(one, "jobs"), Barrier(one, "go")
            await queue.put("job")
            assert await queue.get(timeout=0) == b"job"
            with pytest.raises(TimeoutError):
                await queue.get(timeout=0)
            await barrier.wait(0)
            await barrier.hold()
            with pytest.raises(TimeoutError):
                await barrier.wait(0)

    simulate(scenario)


def test_recipes_have_readable_reprs():
    async def scenario(cluster):
        async with client(cluster) as one:
            lock = Lock(one, "job")
            held = await lock.acquire()
            token = int(held.token)
            assert repr(held) == f"<Held 'job' token={token} remaining={held.remaining:.1f}s>"
            assert repr(lock) == f"<Lock 'job' ttl=10s held token={token}>"
            await held.release()
            assert repr(held) == f"<Held 'job' token={token} released>"
            lost = await lock.acquire()
            kv_of(one).stop()
            await settle(11)
            assert repr(lost) == f"<Held 'job' token={int(lost.token)} lost>"
            kv_of(one).resume()
            assert [
                *map(repr, (Queue(one, "q"), Election(one, b"e", ttl=2.5), DoubleBarrier(one, "d", 2), Counter(one, "c")))
            ] == [
                "<Queue 'q' ttl=10s>",
                "<Election 'e' ttl=2.5s>",
                "<DoubleBarrier 'd' count=2 ttl=10s>",
                "<Counter 'c'>",
            ]

    simulate(scenario)


RECIPES = (Lock, ReadWriteLock, DoubleBarrier, Semaphore, Queue, Party, Election)


@pytest.mark.parametrize("recipe", RECIPES)
def test_invalid_arguments_raise_the_same_error_in_all_recipes(recipe):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            count = [2] if recipe in {DoubleBarrier, Semaphore} else []
            for ttl in (0, -1, float("nan"), "10"):
                with pytest.raises(ArgumentError, match="ttl must be a finite number of seconds above 0"):
                    recipe(sessions, "x", *count, ttl=ttl)
            with pytest.raises(ArgumentError, match="a name must be str or bytes, not int"):
                recipe(sessions, 7, *count)
            assert recipe(sessions, b"x", *count, ttl=2.5).name == "x"

    simulate(scenario)


def test_values_are_text_or_bytes():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            for use in (lambda: Queue(sessions, "q").put(7), lambda: Party(sessions, "p").join(7).acquire()):
                with pytest.raises(ArgumentError, match="a value must be str or bytes, not int"):
                    await use()
            with pytest.raises(ArgumentError, match="timeout must be a number"):
                await Lock(sessions, "l").acquire(timeout=-1)

    simulate(scenario)
