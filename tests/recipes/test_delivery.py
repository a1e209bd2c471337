"""Calls that wait get what is theirs, and leave nothing changed if they end early."""

import asyncio

import pytest

from raftkv.errors import ClientClosedError, NotAcquiredError
from raftkv.recipes.barrier import Barrier
from raftkv.recipes.counter import Counter
from raftkv.recipes.queue import Queue
from raftkv.recipes.semaphore import Semaphore
from raftkv.recipes.session import Session
from tests.recipes.memory_cluster import cancelled, client, kv_of, settle, simulate, spawn


@pytest.mark.parametrize("method", [Queue.get, Queue.claim])
@pytest.mark.parametrize("attempts", [0, 1])
@pytest.mark.parametrize("lost_responses", [0, 2])
def test_a_call_that_is_cancelled_at_any_time_costs_neither_the_item_nor_an_attempt(method, attempts, lost_responses):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "q", max_attempts=attempts + 1)
            for milliseconds in range(0, 50, 2):
                await queue.put("item")
                for _ in range(attempts):
                    await (await queue.claim()).release()
                call = spawn(method(queue))
                await settle(milliseconds / 1000)
                kv_of(sessions).lose_answers = lost_responses
                await cancelled(call)
                kv_of(sessions).lose_answers = 0
                result = await queue.claim(5) if call.cancelled() else call.result()
                if result != b"item":
                    assert result.attempt == attempts + 1
                    await result.done()
                assert cluster.keys() == []

    simulate(scenario)


def test_an_idle_worker_outlasts_an_outage():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            getting = spawn(Queue(sessions, "q").get())
            await settle()
            kv_of(sessions).stop()
            await settle(12)
            kv_of(sessions).resume()
            await Queue(sessions, "q").put("item")
            assert await getting == b"item"

    simulate(scenario)


@pytest.mark.parametrize("callers", [8, 12])
def test_callers_that_do_not_wait_get_all_free_places_of_a_semaphore(callers):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            slots = Semaphore(sessions, "s", 8, blocking=False)
            results = await asyncio.gather(*(slots.acquire() for _ in range(callers)), return_exceptions=True)
            assert sum(isinstance(each, NotAcquiredError) for each in results) == callers - 8
            assert len(cluster.keys()) == 8

    simulate(scenario)


def test_waiters_pass_a_barrier_that_is_raised_again_at_once():
    async def scenario(cluster):
        async with client(cluster) as keeper, client(cluster) as others:
            barrier = Barrier(keeper, "b")
            await barrier.hold()
            waiting = asyncio.gather(*(Barrier(others, "b").wait(9) for _ in range(8)))
            await settle()
            kv_of(others).stop()
            await barrier.release()
            await barrier.hold()
            kv_of(others).resume()
            await waiting

    simulate(scenario)


@pytest.mark.parametrize("recipe", [Queue, Counter])
@pytest.mark.parametrize("through", [lambda call: call, spawn, asyncio.gather], ids=["await", "task", "gather"])
def test_a_cancelled_loop_of_writes_ends_and_reports_each_write(recipe, through, caplog):
    async def write(target, known):
        for _ in range(100):
            known.append(await through(target.put("x") if recipe is Queue else target.add()))

    async def scenario(cluster):
        async with client(cluster) as sessions:
            target, known = recipe(sessions, "x"), []
            for step in range(1, 40):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(step / 2000):
                        await write(target, known)
            await settle()
            unknown = await (target.qsize() if recipe is Queue else target.get()) - len(known)
            assert known
            assert 0 < unknown <= caplog.text.count("may have taken effect")

    simulate(scenario)


def test_a_claim_that_loses_its_session_and_then_its_client_reports_the_closed_client(monkeypatch):
    ends = [Session.close, lambda session: asyncio.sleep(0, session.expired())]

    async def end_session(_, session, __):
        await ends.pop()(session)
        session.check("x")

    async def scenario(cluster):
        async with client(cluster) as sessions:
            with pytest.raises(ClientClosedError):
                await Queue(sessions, "x").claim()

    monkeypatch.setattr(Queue, "_claim_first", end_session)
    simulate(scenario)
