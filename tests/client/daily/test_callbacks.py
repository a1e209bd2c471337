"""Errors and blocking in a callback of the user affect neither other leases and locks nor the client."""

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.client import BlockingClient, Client
from raftkv.client.loop_thread import loop_thread
from raftkv.errors import LostError, RaftKVError
from raftkv.recipes.lease_term import LeaseState
from raftkv_chaos.rigs.server_cluster import ServerCluster

LONG_S = 20


@pytest.fixture
async def reports() -> list[BaseException]:
    """Collects the reports to the event loop's exception handler."""
    notified: list[BaseException] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: notified.append(context["exception"]))
    return notified


@pytest.fixture
async def client(node: ServerCluster) -> Any:
    async with Client(node.endpoints[0], timeout=LONG_S) as client:
        yield client


@pytest.fixture
def blocking(node: ServerCluster) -> Iterator[BlockingClient]:
    with BlockingClient(node.endpoints[0], timeout=LONG_S) as client:
        yield client


def fail(*_: object) -> None:
    raise ValueError("the user's mistake")


async def test_an_observer_that_raises_is_reported_once_and_stops_no_renewal(client: Client, reports: list[Exception]) -> None:
    states: list[LeaseState] = []
    async with client.lease(60) as other:
        async with client.lease(6) as lease:
            lease.observe(fail)
            lease.observe(states.append)
            await client.lease_revoke(lease.id)
            await lease.wait_lost()
        assert states[-1] is LeaseState.LOST
        assert len(reports) == len(states)
        assert other.alive
        assert (await client.lease_keep_alive(other.id)).TTL == 60


async def test_every_lock_is_notified_of_its_loss_whatever_the_callbacks_raise(
    client: Client, reports: list[Exception]
) -> None:
    notified: list[str] = []

    async def note(name: str) -> None:
        notified.append(name)

    held = [await client.lock(f"callbacks/{number}", ttl=60).acquire() for number in range(3)]
    for number, each in enumerate(held):
        each.lost.add_callback(fail)
        each.lost.add_callback(lambda number=number: note(str(number)))  # a coroutine function runs, too
    await client.lease_revoke(held[0].lease)
    async with asyncio.timeout(LONG_S):
        await asyncio.gather(*(each.lost.wait() for each in held))
    await asyncio.sleep(0)
    assert sorted(notified) == ["0", "1", "2"]
    assert len(reports) == 3


async def test_an_error_in_on_lost_does_not_end_an_election(client: Client, reports: list[Exception]) -> None:
    terms: list[int] = []

    async def lead(leadership: Any) -> str:
        terms.append(leadership.token)
        if len(terms) == 1:
            await client.lease_revoke(leadership.lease)
            await leadership.lost.wait()
        return "done"

    async with asyncio.timeout(LONG_S):
        assert await client.elect("callbacks/boss", lead, on_lost=fail) == "done"
    assert len(terms) == 2
    assert len(reports) == 1


def test_callbacks_of_threads_may_call_the_client_and_wait(blocking: BlockingClient, caplog: Any) -> None:
    written, observed = threading.Event(), threading.Event()
    never = threading.Event()
    lock = blocking.lock("callbacks/blocking", ttl=60)

    def write() -> None:
        blocking.put("callbacks/lost", "yes")
        written.set()

    def observe(state: LeaseState) -> None:
        blocking.put("callbacks/state", state.value)
        observed.set()

    with pytest.raises(LostError), lock as held, blocking.lease(6) as lease:  # noqa: PT012 (the block is tested)
        lease.observe(observe)
        held.lost.add_callback(never.wait)
        held.lost.add_callback(fail)
        held.lost.add_callback(write)
        blocking.lease_revoke(held.lease)
        assert written.wait(LONG_S)
        blocking.lease_revoke(lease.id)
        assert observed.wait(LONG_S)
    never.set()
    found = blocking.get("callbacks/state")
    assert found is not None
    assert found.value == b"lost"
    assert [record.exc_info[0] for record in caplog.records if record.levelname == "ERROR"] == [ValueError]


def test_a_blocking_call_on_the_clients_own_thread_is_an_error_and_no_deadlock(blocking: BlockingClient) -> None:
    async def call() -> None:
        blocking.put("callbacks/never", "")

    with pytest.raises(RaftKVError, match="another thread"):
        loop_thread().run(call())


def test_a_coroutine_function_is_awaited_as_a_callback_of_a_blocking_client(blocking: BlockingClient) -> None:
    seen = threading.Event()

    async def notice() -> None:
        await asyncio.sleep(0)
        seen.set()

    held = blocking.lock("noticed").acquire()
    held.ended.add_callback(notice)
    held.release()
    assert seen.wait(LONG_S)


def test_the_result_of_acquire_can_be_used_in_a_with_statement(blocking: BlockingClient) -> None:
    with blocking.lock("again").acquire() as held:
        held.check()
    with blocking.lock("again").acquire(timeout=LONG_S):
        pass
