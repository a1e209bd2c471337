"""The event loop with virtual time: waiting takes no real time, timers keep their order, and a deadlock is an error."""

import asyncio
from contextlib import suppress

import pytest

from raftkv_chaos.sim.machine.loop import DeadlockError, LoopClock, run


def test_a_simulated_day_takes_no_real_time() -> None:
    async def day() -> float:
        await asyncio.sleep(86_400)
        return LoopClock(asyncio.get_running_loop()).now()

    assert run(day()) == pytest.approx(86_400)


def test_timers_fire_in_order() -> None:
    async def race() -> list[int]:
        rung: list[int] = []
        loop = asyncio.get_running_loop()
        for number, delay in ((3, 0.3), (1, 0.1), (2, 0.2)):
            loop.call_later(delay, rung.append, number)
        await asyncio.sleep(1)
        return rung

    assert run(race()) == [1, 2, 3]


def test_a_deadlock_is_an_error() -> None:
    async def forever() -> None:
        await asyncio.get_running_loop().create_future()

    with pytest.raises(DeadlockError):
        run(forever())


def test_sets_of_tasks_have_the_same_order_at_any_addresses() -> None:
    async def order_of_cancellation() -> list[int]:
        order: list[int] = []

        async def wait(number: int) -> None:
            try:
                await asyncio.sleep(1)
            finally:
                order.append(number)

        with suppress(TimeoutError):
            async with asyncio.timeout(0.5), asyncio.TaskGroup() as group:
                kept.extend(group.create_task(wait(number)) for number in range(50))
        return order

    kept: list[asyncio.Task[None]] = []
    assert run(order_of_cancellation()) == run(order_of_cancellation())
