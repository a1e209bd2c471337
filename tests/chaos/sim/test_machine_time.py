"""The clock of a simulated machine, which can run fast or slow, pause and stop."""

import asyncio

from raftkv_chaos.sim.machine.loop import run
from raftkv_chaos.sim.machine.machine_time import MachineTime, PowerLossError


def machine(**options: float) -> tuple[MachineTime, list[str]]:
    seen: list[str] = []
    return MachineTime(asyncio.get_running_loop(), on_step=lambda: seen.append("step"), **options), seen


def test_timers_fire_early_on_a_fast_clock() -> None:
    async def scenario() -> None:
        time, _ = machine()
        time.drift(0.25)
        due: list[float] = []
        time.call_later(5.0, lambda: due.append(asyncio.get_running_loop().time()))
        await asyncio.sleep(10)
        assert due == [4.0]
        assert time.now() == 12.5

    run(scenario())


def test_a_paused_machine_runs_its_callbacks_afterwards_in_order() -> None:
    async def scenario() -> None:
        time, seen = machine()
        time.pause()
        for name in "abc":
            time.call_later(ord(name) - 96, seen.append, name)
        await asyncio.sleep(10)
        assert seen == []
        time.resume()
        await asyncio.sleep(0)
        assert seen == ["a", "step", "b", "step", "c", "step"]

    run(scenario())


def test_the_end_of_a_pause_does_not_end_a_later_one() -> None:
    async def scenario() -> None:
        time, seen = machine()
        end_first = time.pause()
        time.resume()
        end_second = time.pause()
        time.call_soon(seen.append, "a")
        end_first()
        await asyncio.sleep(1)
        assert seen == []
        end_second()
        await asyncio.sleep(1)
        assert seen == ["a", "step"]

    run(scenario())


def test_a_stopped_machine_runs_no_callbacks() -> None:
    async def scenario() -> None:
        time, seen = machine()
        time.call_soon(seen.append, "late")
        time.kill()
        await asyncio.sleep(1)
        assert seen == []

    run(scenario())


def test_a_timer_cancelled_during_a_pause_does_not_fire() -> None:
    async def scenario() -> None:
        time, seen = machine()
        handle = time.call_soon(seen.append, "cancelled")
        time.pause()
        await asyncio.sleep(1)
        handle.cancel()
        time.resume()
        await asyncio.sleep(1)
        assert seen == []

    run(scenario())


def test_a_node_that_crashes_within_a_callback_logs_no_error() -> None:
    async def scenario() -> None:
        time, seen = machine()

        def end() -> None:
            raise PowerLossError

        time.call_soon(end)
        await asyncio.sleep(1)
        assert seen == []

    run(scenario())


def test_callbacks_wait_for_the_work_before_them() -> None:
    async def scenario() -> None:
        time, _ = machine(step_s=0.25)
        began: list[float] = []
        for delay_s in (0.0, 0.125, 0.125, 2.0):
            time.call_later(delay_s, lambda: began.append(asyncio.get_running_loop().time()))
        await asyncio.sleep(3)
        assert began == [0.0, 0.25, 0.5, 2.0]

    run(scenario())


def test_a_process_is_preempted_between_some_reads_of_its_clock() -> None:
    async def scenario() -> None:
        time, _ = machine(clock_read_s=0.0025)
        looks: list[float] = []
        time.call_soon(lambda: looks.extend(time.now() for _ in range(4)))
        await asyncio.sleep(1)
        assert looks == [0.0, 0.005, 0.005, 0.01]
        assert time.now() == 1.0

    run(scenario())
