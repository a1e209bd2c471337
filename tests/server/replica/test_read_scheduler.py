"""Long reads take turns; errors and cancellation reach the caller."""

import asyncio
from collections.abc import Generator
from typing import Any

import pytest

from raftkv._runtime.clock import ManualClock
from raftkv.errors import CompactedError, StoppedError, StorageError, TooManyRequestsError
from raftkv.server.replica.read_scheduler import MAX_IN_PROGRESS, MAX_WAITING, TURN_SHARE_S, ReadScheduler
from raftkv.server.reply import Reply


class SlowClock:
    """Every look costs a whole turn's share, so each turn runs one slice."""

    def __init__(self) -> None:
        self._clock = ManualClock()

    def now(self) -> float:
        self._clock.advance(TURN_SHARE_S)
        return self._clock.now()


def counting(name: str, slices: int, trace: list[str]) -> Generator[None, None, str]:
    for _ in range(slices):
        trace.append(name)
        yield
    return name


async def test_short_answers_are_given_at_once() -> None:
    future: Reply[Any] = Reply()
    ReadScheduler(asyncio.get_running_loop(), ManualClock(), failed=pytest.fail).answer(lambda: 42, future)
    assert future.result() == 42


async def test_long_reads_take_turns() -> None:
    loop, trace = asyncio.get_running_loop(), list[str]()
    slices = ReadScheduler(loop, SlowClock(), failed=pytest.fail)
    futures = [Reply[Any]() for _ in range(2)]
    for name, future in zip("ab", futures, strict=True):
        slices.answer(lambda name=name: counting(name, 3, trace), future)  # type: ignore[misc] # binds the loop's name
    assert await asyncio.gather(*futures) == ["a", "b"]
    assert trace == list("ababab")


async def test_an_error_in_a_later_slice_reaches_the_caller() -> None:
    def failing() -> Generator[None]:
        yield
        raise CompactedError

    future: Reply[Any] = Reply()
    ReadScheduler(asyncio.get_running_loop(), SlowClock(), failed=pytest.fail).answer(failing, future)
    with pytest.raises(CompactedError):
        await future


async def test_a_bug_in_a_read_costs_that_call_and_nothing_else() -> None:
    def buggy() -> None:
        raise ZeroDivisionError

    slices = ReadScheduler(asyncio.get_running_loop(), SlowClock(), failed=pytest.fail)
    first, second = (Reply[Any]() for _ in range(2))
    slices.answer(buggy, first)
    slices.answer(lambda: 42, second)
    assert isinstance(first.exception(), ZeroDivisionError)
    assert second.result() == 42


async def test_a_caller_that_gives_up_ends_the_work() -> None:
    closed = asyncio.Event()

    def endless() -> Generator[None]:
        try:
            while True:
                yield
        finally:
            closed.set()

    future: Reply[Any] = Reply()
    ReadScheduler(asyncio.get_running_loop(), SlowClock(), failed=pytest.fail).answer(endless, future)
    await asyncio.sleep(0)
    future.cancel()
    await closed.wait()


async def test_long_reads_under_way_are_bounded_and_the_rest_wait_their_turn() -> None:
    loop, trace = asyncio.get_running_loop(), list[str]()
    slices = ReadScheduler(loop, ManualClock(), failed=pytest.fail)
    replies = [Reply[Any]() for _ in range(MAX_IN_PROGRESS + 10)]
    for reply in replies:
        slices.answer(lambda: counting("x", 3, trace), reply)
    gave_up = replies[-1]
    gave_up.cancel()
    assert [await reply for reply in replies[:-1]] == ["x"] * (MAX_IN_PROGRESS + 9)
    assert len(trace) == 3 * (MAX_IN_PROGRESS + 9)


async def test_waiting_reads_are_bounded_too() -> None:
    slices = ReadScheduler(asyncio.get_running_loop(), ManualClock(), failed=pytest.fail)
    replies = [Reply[Any]() for _ in range(MAX_IN_PROGRESS + MAX_WAITING + 1)]
    for reply in replies:
        slices.answer(lambda: counting("x", 10, []), reply)
    assert isinstance(replies[-1].exception(), TooManyRequestsError)
    assert not replies[-2].done()
    slices.stop()
    assert isinstance(replies[-2].exception(), StoppedError)


async def test_a_short_read_is_answered_however_many_reads_are_under_way() -> None:
    slices = ReadScheduler(asyncio.get_running_loop(), ManualClock(), failed=pytest.fail)
    for _ in range(MAX_IN_PROGRESS):
        slices.answer(lambda: counting("x", 10, []), Reply())
    reply: Reply[Any] = Reply()
    slices.answer(lambda: 42, reply)
    assert reply.result() == 42


async def test_a_read_does_not_wait_for_much_longer_ones() -> None:
    slices, trace = ReadScheduler(asyncio.get_running_loop(), SlowClock(), failed=pytest.fail), []
    for _ in range(500):
        slices.answer(lambda: counting("long", 20, trace), Reply(), rows=10_000)
    reply = Reply()
    slices.answer(lambda: counting("medium", 2, trace), reply, rows=1000)
    await reply
    assert trace.count("long") < 10
    slices.stop()


async def test_disk_that_cannot_be_read_ends_the_node_in_whatever_slice() -> None:
    def damaged() -> Generator[None]:
        yield
        raise StorageError("checksum mismatch")

    failures: list[StorageError] = []
    reply: Reply[Any] = Reply()
    ReadScheduler(asyncio.get_running_loop(), SlowClock(), failed=failures.append).answer(damaged, reply)
    with pytest.raises(StoppedError):
        await reply
    assert [str(error) for error in failures] == ["checksum mismatch"]


async def test_short_reads_that_are_slow_leave_the_event_loop_its_turn() -> None:
    clock = ManualClock()
    scheduler = ReadScheduler(asyncio.get_running_loop(), clock, failed=pytest.fail)
    replies = [Reply[Any]() for _ in range(100)]
    for reply in replies:
        scheduler.answer(lambda: clock.advance(0.01), reply)
    assert sum(reply.done() for reply in replies) <= 3
    await asyncio.gather(*replies)
    later: Reply[Any] = Reply()
    scheduler.answer(lambda: 42, later)
    assert later.result() == 42
