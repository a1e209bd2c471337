"""A block ends after a loss, also if it spends its time in `wait_for`."""

import asyncio
from contextlib import suppress

import pytest

from raftkv.errors import LostError
from raftkv.recipes.lock import Lock
from tests.recipes.memory_cluster import cancelled, client, settle, simulate, spawn


async def call(turns):
    for _ in range(turns):
        await asyncio.sleep(0)


async def consume(turns, cleaned):
    try:
        for _ in range(300):
            await asyncio.wait_for(call(turns), 1)
        raise AssertionError("the work went on")
    finally:
        await asyncio.wait_for(call(turns), 1)
        await call(3)
        cleaned.append(True)


async def in_group(work):
    async with asyncio.TaskGroup() as group:
        group.create_task(work)


async def in_generator(work):
    async def items():
        yield await work

    async for _ in items():
        pass


FORMS = {
    "directly": lambda work: work,
    "task": spawn,
    "generator": in_generator,
    "gather": asyncio.gather,
    "group": in_group,
    "wait_for": lambda work: asyncio.wait_for(work, 100),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("turns", [1, 2])  # a loop with 0 never suspends
def test_a_loss_in_any_turn_ends_a_loop_of_wait_for_and_spares_its_clean_up(form, turns):
    async def work(held, cleaned):
        async with held:
            await FORMS[form](consume(turns, cleaned))

    async def scenario(cluster):
        async with client(cluster) as sessions:
            for delay in range(6):
                held, cleaned = await Lock(sessions, "x").acquire(), []
                await settle()
                working = spawn(work(held, cleaned))
                await call(3 + delay)
                held._lose("its lease has expired")  # no virtual time passes in this loop, so no event would arrive
                with pytest.raises(LostError):
                    await working
                cluster.delete(held.key)
                assert cleaned == [True]

    simulate(scenario)


@pytest.mark.parametrize("ignores", [False, True])
def test_work_that_ignores_its_loss_is_logged(ignores, caplog):
    async def work(held):
        async with held:
            with suppress(asyncio.CancelledError):
                await settle(1000)
            await settle(1000 if ignores else 1)

    async def scenario(cluster):
        async with client(cluster) as sessions:
            held = await Lock(sessions, "x").acquire()
            working = spawn(work(held))
            await settle()
            cluster.delete(held.key)
            await settle(10)
            if ignores:
                await cancelled(working)
            else:
                assert isinstance(working.exception(), LostError)

    simulate(scenario)
    assert ("x: its work still runs 5 s after the loss" in caplog.text) == ignores
