"""The contract of a hold under virtual time."""

import asyncio
from contextlib import suppress
from math import inf

import anyio
import pytest

from raftkv.errors import LostError
from raftkv.recipes.election import Election
from raftkv.recipes.health import HealthCheck
from raftkv.recipes.key_names import HAND_OVER
from raftkv.recipes.lock import Lock
from raftkv.recipes.party import Party
from raftkv.recipes.queue import Queue
from raftkv.recipes.requests import put, txn
from tests.recipes.memory_cluster import cancelled, client, settle, simulate, spawn


async def piece(held, seconds=1000, clean_up=0):
    with held.working():
        try:
            await settle(seconds)
        finally:
            await settle(clean_up)


async def resign(leadership):
    await leadership.resign()


def test_a_loss_cancels_declared_work_at_once_and_no_more_can_begin():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            held = await Lock(sessions, "x").acquire()
            working = spawn(piece(held))
            await settle()
            cluster.delete(held.key)
            await settle(0.2)
            assert isinstance(working.exception(), LostError)
            with pytest.raises(LostError), held.working():
                pytest.fail("it has begun")

    simulate(scenario)


@pytest.mark.parametrize("cause", ["release", "request", "health"])
@pytest.mark.parametrize("stop_timeout", [20, inf])
def test_a_planned_end_gives_a_grace_and_keeps_the_key_until_stop_timeout(cause, stop_timeout, caplog):
    async def scenario(cluster):
        healthy = [True]
        check = HealthCheck(lambda: healthy, interval=0.1, failures=1) if cause == "health" else None
        async with client(cluster) as sessions:
            held = await Election(sessions, "x", stop_timeout=stop_timeout).campaign(healthy=check).acquire()
            short = spawn(piece(held, 3.5))
            stubborn = spawn(piece(held, clean_up=60))
            await settle(1)
            healthy.clear()
            if cause == "release":
                spawn(held.release())
            elif cause == "request":
                cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))
            await settle(19)
            assert short.exception() is None
            assert held.key in cluster.keys(b"x")
            await settle(2)
            assert (held.key in cluster.keys(b"x")) == (stop_timeout == inf)
            await settle(43)
            assert isinstance(stubborn.exception(), LostError)
            assert cluster.keys() == []

    simulate(scenario)
    assert ("released although its work has not stopped" in caplog.text) == (stop_timeout != inf)


@pytest.mark.parametrize("cause", ["request", "health"])
@pytest.mark.parametrize("stop_timeout", [None, 20])
def test_a_function_gets_the_grace_with_and_without_a_stop_timeout(cause, stop_timeout):
    async def scenario(cluster):
        healthy = [True]
        check = HealthCheck(lambda: healthy, interval=0.1, failures=1) if cause == "health" else None
        finished = []

        async def work(leadership):
            healthy.clear()
            if cause == "request":
                cluster.txn(txn([], [put(leadership.key + HAND_OVER, b"")]))
            await settle(1)
            finished.append(leadership)

        async with client(cluster) as sessions:
            leading = spawn(Election(sessions, "x", stop_timeout=stop_timeout).run(work, healthy=check))
            await settle(2)
            await cancelled(leading)
        return bool(finished)

    assert simulate(scenario)


@pytest.mark.parametrize("cause", ["resign", "request"])
def test_by_default_neither_a_resignation_nor_an_operator_has_a_limit(cause):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            began = asyncio.get_running_loop().time()
            with suppress(LostError):
                async with Election(sessions, "x").campaign() as held:
                    stubborn = spawn(piece(held, clean_up=100))
                    if cause == "resign":
                        spawn(resign(held))
                    else:
                        cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))
                    await settle(1000)
            assert asyncio.get_running_loop().time() - began == pytest.approx(103, abs=0.5)
            assert cluster.keys() == []
            await asyncio.gather(stubborn, return_exceptions=True)

    simulate(scenario)


async def through_anyio(leadership):
    async with anyio.create_task_group() as group:
        group.start_soon(resign, leadership)
    await settle(2.9)


async def through_as_completed(leadership):
    await next(iter(asyncio.as_completed([resign(leadership)])))
    await settle(2.9)


async def beside_an_upload(leadership):
    await asyncio.gather(resign(leadership), settle(3))


async def by_itself(leadership):
    with leadership.working():
        await leadership.resign()
        await settle(100)


@pytest.mark.parametrize("work", [through_anyio, through_as_completed, beside_an_upload, by_itself])
def test_a_leader_that_resigns_continues(work):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            await Election(sessions, "x").run(work, on_lost=pytest.fail)
            await settle()
            assert cluster.keys() == []

    simulate(scenario)


def test_a_function_that_outlasts_its_resignation_is_cancelled_and_does_not_run_again():
    async def scenario(cluster):
        async with client(cluster) as sessions, asyncio.timeout(4):
            with pytest.raises(LostError, match="released"):
                await Election(sessions, "x").run(lambda held: asyncio.gather(resign(held), settle(1000)))

    simulate(scenario)


def test_a_second_release_of_a_hold_leaves_the_next_one():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            lock = Lock(sessions, "x")
            first = await lock.acquire()
            await spawn(first.release())
            second = await lock.acquire()
            await first.release()
            assert cluster.keys() == [second.key]

    simulate(scenario)


def test_giving_up_a_seat_cancels_nothing():
    async def member(seat):
        async with seat:
            await settle(100)

    async def scenario(cluster):
        async with client(cluster) as sessions:
            seat = await Party(sessions, "x").join().acquire()
            serving = spawn(member(seat))
            await settle()
            await seat.release()
            assert cluster.keys() == []
            await serving

    simulate(scenario)


def test_a_registration_whose_seat_is_given_up_joins_again():
    async def scenario(cluster):
        async with client(cluster) as sessions, Party(sessions, "x").register() as registration:
            await settle()
            await registration.seat.release()
            await settle(3)
            assert cluster.keys() == [registration.seat.key]

    simulate(scenario)


@pytest.mark.parametrize("also_fails", [False, True])
def test_a_function_whose_task_group_reports_only_the_hand_over_runs_again(also_fails):
    async def pieces(held):
        while True:
            await piece(held, 1)

    async def other():
        try:
            await settle(1000)
        finally:
            if also_fails:
                raise OSError

    async def scenario(cluster):
        terms = []

        async def lead(held):
            terms.append(held)
            if len(terms) < 3:
                async with asyncio.TaskGroup() as group:
                    group.create_task(pieces(held))
                    group.create_task(other())
                    cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))

        async with client(cluster) as sessions:
            leader = spawn(Election(sessions, "x").run(lead))
            await settle(10)
            assert isinstance(leader.exception(), ExceptionGroup) == also_fails
            assert len(terms) == (1 if also_fails else 3)

    simulate(scenario)


def test_a_failed_check_cancels_the_other_tasks_of_its_gather():
    async def checks(held):
        await held.ended.wait()
        held.check()

    async def scenario(cluster):
        async with client(cluster) as sessions:
            with suppress(LostError):
                async with Election(sessions, "x", stop_timeout=60).campaign() as held:
                    other = spawn(settle(1000))
                    cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))
                    await asyncio.gather(checks(held), other)
            await settle()
            assert other.cancelled()

    simulate(scenario)


def test_workers_that_stop_on_ended_keep_the_grace():
    async def work(held, seconds):
        while not held.ended.is_set():
            await piece(held, seconds)

    async def scenario(cluster):
        async with client(cluster) as sessions:
            saved = []
            with pytest.raises(LostError):  # noqa: PT012
                async with Lock(sessions, "x") as held:
                    cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))
                    await asyncio.gather(work(held, 0.1), work(held, 2.3))
                    saved.append(await held.txn(success=[put(b"offset", b"7")]))
            assert saved

    simulate(scenario)


def test_a_failed_check_cancels_no_work_that_its_block_does_not_await():
    async def checks(held):
        await held.ended.wait()
        held.check()

    async def scenario(cluster):
        async def lead():
            async with held:
                await asyncio.gather(checks(held))

        async with client(cluster) as sessions:
            held = await Election(sessions, "x").campaign().acquire()
            declared = spawn(piece(held, 2))
            outside = spawn(settle(5))
            cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))
            with pytest.raises(LostError):
                await asyncio.gather(lead(), outside)
            await asyncio.gather(declared, outside)

    simulate(scenario)


@pytest.mark.parametrize("recipe", ["election", "queue"])
def test_the_end_of_a_block_keeps_the_key_for_slow_work_and_logs_the_remedy(recipe, caplog):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            queue = Queue(sessions, "jobs")
            await queue.put("item")
            holds = []

            async def hold():
                async with queue.take() if recipe == "queue" else Election(sessions, "x").campaign() as held:
                    holds.append(held)
                    await asyncio.shield(asyncio.gather(piece(held, clean_up=100), return_exceptions=True))

            holder = spawn(hold())
            await settle(1)
            holder.cancel()
            await settle(102)
            assert await holds[0].token.verify(sessions.calls)
            await settle(2)
            assert not await holds[0].token.verify(sessions.calls)
            assert holder.cancelled()

    simulate(scenario)
    assert caplog.text.count("keeps its key for working() in task piece. End that work") == 1


@pytest.mark.parametrize(("cause", "seconds"), [("health", 25), ("resign", 103)])
def test_only_bad_health_ends_the_wait_after_a_block(cause, seconds, caplog):
    async def scenario(cluster):
        loop = asyncio.get_running_loop()
        healthy = [True]
        check = HealthCheck(lambda: healthy, interval=0.2, failures=1, stop_timeout=5)
        async with client(cluster) as sessions:
            async with Election(sessions, "x").campaign(healthy=check) as held:
                stubborn = spawn(piece(held, clean_up=100))
                await settle()
                began = loop.time()
                loop.call_later(20, healthy.clear if cause == "health" else lambda: spawn(held.resign()))
            assert loop.time() - began == pytest.approx(seconds, abs=0.5)
            await asyncio.gather(stubborn, return_exceptions=True)

    simulate(scenario)
    assert ("released although its work has not stopped" in caplog.text) == (cause == "health")


def test_a_release_by_a_handler_that_the_block_of_a_lock_has_registered_comes_from_outside():
    async def scenario(cluster):
        async with client(cluster) as sessions:
            with suppress(LostError):
                async with Lock(sessions, "x") as held:
                    asyncio.get_running_loop().call_soon(lambda: spawn(held.release()))  # as `add_signal_handler` calls it
                    await settle(2)
                    assert held.ended.is_set()
                    assert cluster.keys() == [held.key]
                    await settle(2)
                    pytest.fail("it is not cancelled after the grace")
            assert cluster.keys() == []

    simulate(scenario)


@pytest.mark.parametrize("declares", [False, True])
def test_a_hold_without_a_block_outlasts_a_hand_over_only_before_its_first_working(declares):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            held = await Lock(sessions, "x").acquire()
            if declares:
                await piece(held, 1)
            cluster.txn(txn([], [put(held.key + HAND_OVER, b"30.0")]))
            await settle(60)
            assert held.hand_over_requested.is_set()
            assert (held.key in cluster.keys(b"x")) != declares

    simulate(scenario)


def test_a_release_from_outside_returns_after_the_clients_timeout_and_names_the_work(caplog):
    async def scenario(cluster):
        async with client(cluster) as sessions:
            sessions.limit = 5
            held = await Lock(sessions, "x").acquire()
            stubborn = spawn(piece(held, clean_up=100))
            await settle()
            async with asyncio.timeout(5.1):
                await held.release()
            assert "x: still stopping, and keeps its key for working() in task piece" in caplog.text
            await settle(97)
            assert cluster.keys() == [held.key]
            await settle(2)
            assert cluster.keys() == []
            assert isinstance(stubborn.exception(), LostError)

    simulate(scenario)


@pytest.mark.parametrize("end", ["leaves", "is lost"])
def test_a_working_block_that_releases_keeps_the_key_and_only_a_loss_cancels_it(end):
    async def job(held):
        with held.working():
            async with asyncio.timeout(0.01):
                await held.release()
            await settle(100)

    async def scenario(cluster):
        async with client(cluster) as sessions:
            held = await Lock(sessions, "x").acquire()
            working = spawn(job(held))
            await settle(50)
            assert cluster.keys() == [held.key]
            assert not working.done()
            if end == "is lost":
                cluster.delete(held.key)
            await settle(1 if end == "is lost" else 51)
            assert isinstance(working.exception(), LostError) == (end == "is lost")
            assert cluster.keys() == []

    simulate(scenario)
