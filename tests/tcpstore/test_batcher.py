import asyncio

import pytest

from raftkv.tcpstore.batcher import COLLECTIVE_DELAY_S, MAX_DELAY_S, ExpectedClients, RequestBatcher
from raftkv_chaos.sim.machine.loop import VirtualLoop


class Cluster:
    """Responds to a batch when the test lets it."""

    def __init__(self) -> None:
        self.seen: list[list[int]] = []
        self.resume = asyncio.Event()

    async def send(self, items: list[int]) -> list[int]:
        self.seen.append(items)
        await self.resume.wait()
        if 13 in items:
            raise OSError("unlucky")
        return [item * 10 for item in items]


async def settle() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_requests_that_arrive_during_a_batch_form_the_next_one_in_order() -> None:
    cluster = Cluster()
    batches: RequestBatcher[int, list[int]] = RequestBatcher(cluster.send, max_items=4, max_bytes=100, max_in_flight=1)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(batches.run())
        first = batches.submit(0, 1)
        await settle()
        later = [batches.submit(number, 1) for number in range(1, 7)]
        await settle()
        assert cluster.seen == [[0]]
        cluster.resume.set()
        responses = [(await batch.wait())[place] for batch, place in [first, *later]]
        running.cancel()
    assert cluster.seen == [[0], [1, 2, 3, 4], [5, 6]]
    assert responses == [0, 10, 20, 30, 40, 50, 60]


async def test_batches_keep_to_the_limits_except_for_a_single_large_item() -> None:
    cluster = Cluster()
    cluster.resume.set()
    batches: RequestBatcher[int, list[int]] = RequestBatcher(cluster.send, max_items=9, max_bytes=10, max_in_flight=1)
    last = [batches.submit(size, size) for size in (6, 5, 5, 50, 1)][-1]
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(batches.run())
        await last[0].wait()
        running.cancel()
    assert cluster.seen == [[6], [5, 5], [50], [1]]


async def test_a_failed_batch_fails_all_its_requests_and_no_others() -> None:
    cluster = Cluster()
    cluster.resume.set()
    batches: RequestBatcher[int, list[int]] = RequestBatcher(cluster.send, max_items=2, max_bytes=10, max_in_flight=1)
    one, other, third = (batches.submit(number, 1) for number in (13, 1, 2))
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(batches.run())
        for batch, _ in (one, other):
            with pytest.raises(OSError, match="unlucky"):
                await batch.wait()
        assert await third[0].wait() == [20]
        running.cancel()


async def test_several_full_batches_can_be_in_flight() -> None:
    cluster = Cluster()
    batches: RequestBatcher[int, list[int]] = RequestBatcher(cluster.send, max_items=1, max_bytes=10, max_in_flight=2)
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(batches.run())
        for number in range(3):
            batches.submit(number, 1)
        await settle()
        assert cluster.seen == [[0], [1]]
        running.cancel()


def round_trips(turnarounds_s: list[float], round_trip_s: float, *, collective=False) -> list[tuple[float, list[int]]]:
    """Returns the start in ms and the clients of each batch. Client 1 starts a little later; each one sends three requests."""
    sent: list[tuple[float, list[int]]] = []

    async def send(items: list[int]) -> None:
        sent.append((round(1000 * asyncio.get_running_loop().time(), 3), items))
        await asyncio.sleep(round_trip_s)

    async def client(number: int, batches: RequestBatcher[int, None], expected: ExpectedClients) -> None:
        await asyncio.sleep(number * round_trip_s / 2)
        for _ in range(3):
            expected.discard(number)
            batch, _ = batches.submit(number, 1)
            batch.collective = collective
            await batch.wait()
            expected.add(number)
            await asyncio.sleep(turnarounds_s[number])

    async def run() -> None:
        expected = ExpectedClients()
        batches = RequestBatcher(send, max_items=9, max_bytes=9, max_in_flight=2, expected=expected)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(batches.run())
            await asyncio.gather(*(client(number, batches, expected) for number in range(len(turnarounds_s))))
            running.cancel()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(run())
    return sent


def test_a_single_client_is_not_delayed() -> None:
    assert round_trips([0.001], 0.002) == [(0, [0]), (3, [0]), (6, [0])]


def test_a_batch_waits_for_the_clients_that_have_just_got_a_response() -> None:
    assert round_trips([0.001, 0.001], 0.002)[:3] == [(0, [0]), (3, [1, 0]), (6, [1, 0])]


@pytest.mark.parametrize(("round_trip_s", "delay_s"), [(0.002, 0.002), (1.0, MAX_DELAY_S)])
def test_a_client_that_sends_nothing_more_delays_only_one_batch(round_trip_s: float, delay_s: float) -> None:
    (_, _), (second, _), (third, _) = round_trips([100, 0], round_trip_s)[:3]
    assert (second, third) == pytest.approx((1000 * (round_trip_s + delay_s), 1000 * (2 * round_trip_s + delay_s)))


def test_a_collective_batch_waits_for_clients_that_need_longer_than_a_round_trip():
    assert round_trips([0.02, 0.03], 0.002, collective=True)[:3] == [(0, [0]), (22, [1, 0]), (54, [0, 1])]


def test_clients_outside_the_groups_delay_all_collective_batches_together_by_a_bounded_time():
    async def run():
        expected = ExpectedClients()
        batches = RequestBatcher(lambda _: asyncio.sleep(0), max_items=9, max_bytes=9, max_in_flight=1, expected=expected)
        running = asyncio.get_running_loop().create_task(batches.run())
        for number in range(100):
            expected.add(number)
            batch, _ = batches.submit(number, 1)
            batch.collective = True
            await batch.wait()
        running.cancel()
        return asyncio.get_running_loop().time()

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        assert COLLECTIVE_DELAY_S < runner.run(run()) < 2 * COLLECTIVE_DELAY_S
