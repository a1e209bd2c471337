"""Holds and their work in threads, electors and whole programs."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from contextvars import copy_context
from queue import Queue

import pytest

from raftkv.client import Client
from raftkv.errors import ArgumentError, LostError, NotHolderError
from tests.client.programs import run


def test_a_thread_that_has_lost_or_timed_out_does_not_release_for_another(client, name):
    lock = client.lock(name)
    with ThreadPoolExecutor(1) as thread:
        lost = thread.submit(lock.acquire).result()
        client.delete(lost.key)
        assert lost.lost.wait(30)
        with lock as held:
            assert isinstance(thread.submit(lock.release).exception(), NotHolderError)
            assert isinstance(thread.submit(lock.acquire, timeout=0).exception(), TimeoutError)
            assert isinstance(thread.submit(lock.release).exception(), NotHolderError)
            assert held.verify()


def test_a_thread_that_never_acquired_does_not_release_the_block_of_another(client, name):
    with (lock := client.lock(name)) as held, ThreadPoolExecutor(1) as thread:
        with pytest.raises(NotHolderError, match=r"held\.release\(\)"):
            thread.submit(lock.release).result()
        assert held.verify()


@pytest.mark.parametrize("releaser", ["job", "main"])
@pytest.mark.parametrize("acquirer", ["job", "other job", "main"])
def test_the_release_of_a_hold_works_whatever_the_threads_have_done_before(client, name, acquirer, releaser):
    lock = client.lock(name)

    def use():
        with suppress(TimeoutError), lock.acquire(timeout=0):
            pass

    def lose():
        with pytest.raises(LostError), lock as held:
            client.delete(held.key), held.lost.wait(30)

    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other:

        def call(caller, function):
            return function() if caller == "main" else (one if caller == "job" else other).submit(function).result()

        def acquire_and_release():
            held = call(acquirer, lock.acquire)
            call(releaser, lock.release if acquirer == releaser else held.release)
            assert not lock.locked()

        call(releaser, use)
        acquire_and_release()
        with ExitStack() as rival:
            other.submit(copy_context().run, rival.enter_context, client.lock(name)).result()
            call(releaser, use)
        acquire_and_release()
        call("job", lose)
        acquire_and_release()


def test_an_exit_stack_that_another_thread_closes_releases_its_own_place(client, name):
    slots = client.semaphore(name, 2)
    with ExitStack() as first, ExitStack() as second, ThreadPoolExecutor(1) as thread:
        places = [stack.enter_context(slots) for stack in (first, second)]
        thread.submit(first.close).result()
        assert [place.verify() for place in places] == [False, True]


def test_the_block_of_an_acquired_lock_reports_its_loss(client, name):
    held = client.lock(name).acquire()
    with ExitStack() as block:
        block.enter_context(held)
        client.delete(held.key)
        assert held.lost.wait(30)
        with pytest.raises(LostError):
            block.close()


async def test_a_resignation_from_another_task_stops_the_work_first_and_the_elector_campaigns_again(cluster, name):
    terms, events = asyncio.Queue(), []

    async def lead(leadership):
        try:
            terms.put_nowait(leadership)
            await asyncio.Event().wait()
        finally:
            events.append(await client.verify(leadership.token))

    async with (
        Client(cluster.endpoints, timeout=30) as client,
        client.elector(name, on_started_leading=lead, on_stopped_leading=lambda: events.append("stopped")),
    ):
        await (await terms.get()).resign()
        assert events == [True, "stopped"]
        await terms.get()


def test_a_resignation_from_another_thread_waits_for_the_callback(client, name):
    terms, still_held = Queue(), threading.Event()

    def lead(leadership):
        terms.put(leadership)
        if leadership.ended.wait() and client.verify(leadership.token):
            still_held.set()

    with client.elector(name, on_started_leading=lead):
        terms.get(timeout=30).resign()
        assert still_held.is_set()


def test_leader_only_rejects_generators(cluster, client, name):
    def steps(leadership):
        yield leadership

    for each in (client, Client(cluster.endpoints)):
        with pytest.raises(ArgumentError, match="generator"):
            each.leader_only(name)(steps)
    with pytest.raises(ArgumentError, match="generator"):
        client.leader_only(name)(contextmanager(steps))()


def test_leases_last_during_the_clean_up_after_sys_exit(cluster, name):
    output = run(f"""
        import asyncio, sys
        from raftkv.client import Client

        async def main():
            client = Client({cluster.endpoints!r}, timeout=30)
            async with client.lock({name!r}, ttl=4) as held, client.lease(4) as lease:
                try:
                    asyncio.get_running_loop().call_soon(sys.exit)
                    await asyncio.Event().wait()
                finally:
                    await asyncio.sleep(5)
                    print(await held.verify(), lease.alive)

        asyncio.run(main())
    """)
    assert output == "True True\n"


async def test_a_function_that_resigns_through_run_in_executor_is_cancelled_after_the_grace_and_runs_once(cluster, name):
    loop, terms = asyncio.get_running_loop(), []
    async with Client(cluster.endpoints, timeout=30) as own:

        @own.leader_only(name)
        async def lead(leadership):
            terms.append(leadership)
            await loop.run_in_executor(None, lambda: asyncio.run_coroutine_threadsafe(leadership.resign(), loop).result())

        with pytest.raises(LostError, match="released"):
            await lead()
        assert len(terms) == 1


async def test_a_blocking_leader_that_resigns_through_to_thread_keeps_the_key_for_its_block(client, name):
    with client.election(name).campaign() as held:
        await asyncio.to_thread(held.resign)
        assert client.verify(held.token)
    assert client.election(name).leader() is None


async def test_a_late_release_through_to_thread_leaves_the_hold_of_another_task(client, name):
    lock = client.lock(name)
    lost = await asyncio.to_thread(lock.acquire)
    client.delete(lost.key)
    assert lost.lost.wait(30)
    held = await asyncio.to_thread(lock.acquire)
    with pytest.raises(NotHolderError):
        await asyncio.to_thread(lock.release)
    assert held.verify()
    held.release()


def test_close_leaves_the_key_of_a_thread_until_its_block_ends(cluster, client, name):
    with cluster.client() as closed, ThreadPoolExecutor(1) as thread, suppress(LostError), closed.lock(name, ttl=600) as held:
        thread.submit(closed.close).result()
        assert held.lost.is_set()
        assert client.verify(held.token)
    cluster.wait_until(lambda: not client.verify(held.token))


async def test_a_release_after_a_cancelled_acquire_in_a_thread_leaves_the_hold_of_another_task(client, name):
    lock, waits, loop = client.lock(name), asyncio.Event(), asyncio.get_running_loop()
    held = await asyncio.to_thread(lock.acquire)
    lock.waiting_for = lambda _: loop.call_soon_threadsafe(waits.set)

    async def give_up():
        with suppress(asyncio.CancelledError):
            await asyncio.to_thread(lock.acquire, timeout=30)
        return await asyncio.to_thread(lock.release)

    other = loop.create_task(give_up())
    await asyncio.wait_for(waits.wait(), 30)
    other.cancel()
    with pytest.raises(NotHolderError):
        await other
    assert held.verify()
    lock.cancel()
    held.release()
