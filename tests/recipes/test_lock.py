"""The lock, in a cluster in memory under virtual time."""

import asyncio
import pickle
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Any

import pytest

from raftkv.errors import ClientClosedError, HeldAlreadyError, LostError, NotAcquiredError
from raftkv.pb import rpc
from raftkv.recipes.held import Token
from raftkv.recipes.lock import Lock
from raftkv.recipes.requests import put
from raftkv.recipes.session import LeaseOptions
from raftkv.recipes.sessions import Sessions
from tests.recipes.memory_cluster import MemoryCluster, cancelled, client, kv_of, settle, simulate


def test_clients_get_the_lock_one_at_a_time_in_the_order_of_their_requests() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        order: list[int] = []
        tokens: list[int] = []
        inside = 0

        async def contend(number: int) -> None:
            nonlocal inside
            async with client(cluster) as sessions:
                await asyncio.sleep(number)
                async with Lock(sessions, "job") as held:
                    inside += 1
                    assert inside == 1
                    order.append(number)
                    tokens.append(held.token)
                    await asyncio.sleep(20)
                    inside -= 1

        async with asyncio.TaskGroup() as tasks:
            for number in range(5):
                tasks.create_task(contend(number))
        assert order == [0, 1, 2, 3, 4]
        assert tokens == sorted(tokens)
        assert cluster.keys() == []
        assert cluster.watches == 0

    simulate(scenario)


def test_each_waiter_watches_one_key_and_polls_nothing() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as first, client(cluster) as others:
            held = await Lock(first, "job").acquire()
            async with asyncio.TaskGroup() as tasks:
                waiting = [tasks.create_task(Lock(others, "job").acquire()) for _ in range(10)]
                await settle()
                calls = kv_of(others).calls
                await settle(600)
                assert kv_of(others).calls == calls
                assert cluster.watches == 1 + 10
                await held.release()
                await settle()
                holders = [task for task in waiting if task.done()]
                assert len(holders) == 1
                await holders[0].result().release()
                for task in waiting:
                    await cancelled(task)

    simulate(scenario)


def test_a_client_that_does_not_wait_does_not_get_a_held_lock() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other:
            async with Lock(one, "job"):
                with pytest.raises(NotAcquiredError):
                    await Lock(other, "job", blocking=False).acquire()
                with pytest.raises(TimeoutError, match="job is held by another client: not acquired within 3 s"):
                    await Lock(other, "job", timeout=3).acquire()
                assert len(cluster.keys()) == 1
            async with Lock(other, "job", blocking=False):
                pass

    simulate(scenario)


@pytest.mark.parametrize("moment", [0.001, 0.006, 0.012, 0.02, 0.03, 5.0])
def test_a_cancelled_waiter_leaves_no_key(moment: float) -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other, Lock(one, "job") as held:
            await other.get(LeaseOptions(10.0))
            await asyncio.sleep(1)  # the holder watches its key by now
            waiting = asyncio.get_running_loop().create_task(Lock(other, "job").acquire())
            await asyncio.sleep(moment)
            await cancelled(waiting)
            assert cluster.keys() == [held.key]
            assert cluster.watches == 1

    simulate(scenario)


def test_closing_the_client_ends_a_wait_with_the_error_of_a_closed_client() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as holder:
            await Lock(holder, "job").acquire()

            async def wait(sessions: Sessions) -> None:
                with pytest.raises(ClientClosedError):
                    await Lock(sessions, "job").acquire()

            async with asyncio.TaskGroup() as tasks, client(cluster) as closing:
                tasks.create_task(wait(closing))
                await settle()

    simulate(scenario)


def test_acquiring_a_lock_twice_is_an_error_and_not_a_deadlock() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as sessions:
            lock = Lock(sessions, "job")
            async with lock:
                with pytest.raises(HeldAlreadyError):
                    await Lock(sessions, "job").acquire()
            async with lock:
                pass

    simulate(scenario)


def test_two_tasks_of_one_client_exclude_each_other_too() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        inside = 0

        async def contend(lock: Lock) -> None:
            nonlocal inside
            async with lock:
                inside += 1
                assert inside == 1
                await asyncio.sleep(1)
                inside -= 1

        async with client(cluster) as sessions, asyncio.TaskGroup() as tasks:
            lock = Lock(sessions, "job")
            for _ in range(4):
                tasks.create_task(contend(lock))

    simulate(scenario)


def test_an_expiring_lease_is_at_risk_then_lost_and_the_block_is_cancelled() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        loop = asyncio.get_running_loop()
        notified: list[tuple[str, float]] = []
        async with client(cluster) as one:
            with pytest.raises(LostError, match="ran out"):  # noqa: PT012 (the block is what is tested)
                async with Lock(one, "job", ttl=9) as held:
                    kv_of(one).stop()
                    stopped = loop.time()
                    held.at_risk.add_callback(lambda: notified.append(("at risk", loop.time() - stopped)))
                    held.lost.add_callback(lambda: notified.append(("lost", loop.time() - stopped)))
                    await asyncio.sleep(100)
            assert [what for what, _ in notified] == ["at risk", "lost"]
            assert notified[0][1] == pytest.approx(6, abs=0.1)
            assert notified[1][1] == pytest.approx(9, abs=0.1)
            assert not asyncio.current_task().cancelling()  # type: ignore[union-attr]
            kv_of(one).resume()

    simulate(scenario)


def test_a_lease_that_is_renewed_again_is_no_longer_at_risk() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, Lock(one, "job", ttl=9) as held:
            kv_of(one).stop()
            await held.at_risk.wait()
            kv_of(one).resume()
            await settle()
            assert not held.at_risk.is_set()
            await settle(100)
            assert await held.verify()
            held.check()

    simulate(scenario)


def test_the_deletion_of_its_key_is_reported_to_the_holder_at_once() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one:
            with pytest.raises(LostError, match="deleted"):  # noqa: PT012 (as above)
                async with Lock(one, "job") as held:
                    cluster.delete(held.key)
                    await asyncio.sleep(0.1)
                    pytest.fail("still in the block")
            with pytest.raises(LostError):
                held.check()

    simulate(scenario)


def test_a_block_that_swallows_the_cancellation_ends_with_lost_error() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one:
            with pytest.raises(LostError):  # noqa: PT012 (as above)
                async with Lock(one, "job") as held:
                    cluster.delete(held.key)
                    with suppress(asyncio.CancelledError):
                        await asyncio.sleep(10)
            await asyncio.sleep(0.1)

    simulate(scenario)


def test_a_cancellation_by_the_program_stays_a_cancelled_error() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one:

            async def hold() -> None:
                async with Lock(one, "job"):
                    await asyncio.sleep(100)

            task = asyncio.get_running_loop().create_task(hold())
            await settle()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert cluster.keys() == []

    simulate(scenario)


def test_the_next_holders_token_is_larger_and_the_old_guard_fails() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other:
            old = await Lock(one, "job", ttl=9).acquire()
            kv_of(one).stop()
            new = await Lock(other, "job").acquire()
            assert new.token > old.token
            assert not await old.token.verify(other.store)
            assert await new.token.verify(other.store)
            kv_of(one).resume()
            with pytest.raises(LostError):
                await old.txn(success=[put(b"result", b"old")])
            await new.txn(success=[put(b"result", b"new")])
            assert cluster.keys(b"result")
            await old.release()
            assert await new.verify()
            await new.release()

    simulate(scenario)


def test_a_guarded_transaction_returns_the_response_of_the_transaction_itself() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, Lock(one, "job") as held:
            compare = rpc.Compare(key=b"a", target=rpc.Compare.VERSION, version=5)
            response = await held.txn([compare], [], [put(b"a", b"1")])
            assert not response.succeeded
            assert response.header.revision == cluster.store.revision

    simulate(scenario)


def test_a_lost_response_does_not_put_a_client_into_the_queue_twice() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one:
            await one.get(LeaseOptions(10.0))
            kv_of(one).lose_answers = 2
            async with Lock(one, "job") as held:
                assert cluster.keys() == [held.key]
            assert cluster.keys() == []

    simulate(scenario)


def test_a_compaction_does_not_end_the_wait() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one, client(cluster) as other:
            held = await Lock(one, "job").acquire()
            waiting = asyncio.get_running_loop().create_task(Lock(other, "job").acquire())
            await settle()
            for _ in range(3):
                cluster.txn(rpc.TxnRequest(success=[put(b"x", b"")]))
                cluster.compact()
                await settle()
            assert not waiting.done()
            await held.release()
            await (await waiting).release()

    simulate(scenario)


def test_the_lock_delay_applies_after_a_loss_but_not_after_a_release() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        loop = asyncio.get_running_loop()
        options: dict[str, Any] = {"ttl": 9, "delay": 30}
        async with client(cluster) as one, client(cluster) as other:
            held = await Lock(one, "job", **options).acquire()
            await held.release()
            begun = loop.time()
            held = await Lock(one, "job", **options).acquire()
            assert loop.time() - begun < 1
            kv_of(one).stop()
            begun = loop.time()
            async with asyncio.timeout(9.1):
                await held.lost.wait()
            with pytest.raises(NotAcquiredError):
                await Lock(other, "job", blocking=False).acquire()
            new = await Lock(other, "job").acquire()
            assert 9 + 30 - 0.1 < loop.time() - begun < 9 + 30 + 1
            await new.release()
            assert cluster.keys() == []
            kv_of(one).resume()

    simulate(scenario)


def test_a_token_can_be_encoded_and_pickled() -> None:
    token = Token(17, b"job/694d")
    for copy in (Token.decode(token.encode()), pickle.loads(pickle.dumps(token))):
        assert copy == 17
        assert copy.key == token.key
    with pytest.raises(ValueError, match="not a fencing token"):
        Token.decode("17")


def test_a_lease_that_expired_unnoticed_is_replaced() -> None:
    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one:
            cluster.revoke((await one.get(LeaseOptions(10.0))).lease)
            async with Lock(one, "job") as held:
                assert await held.verify()

    simulate(scenario)


def test_a_block_that_another_task_leaves_releases_the_lock() -> None:
    async def numbers(lock: Lock) -> AsyncGenerator[int]:
        async with lock:
            for number in range(3):
                yield number

    async def scenario(cluster: MemoryCluster) -> None:
        async with client(cluster) as one:
            source = numbers(Lock(one, "job"))
            assert await anext(source) == 0
            await asyncio.get_running_loop().create_task(source.aclose())  # as asyncio does at the end of an abandoned one
            assert cluster.keys() == []

    simulate(scenario)


def test_a_block_is_cancelled_if_its_own_call_finds_that_the_lease_was_revoked():
    async def scenario(cluster):
        async def work(sessions):
            async with Lock(sessions, "outer") as held:
                cluster.revoke(held.lease)
                await Lock(sessions, "inner").acquire()
                continued.append(True)

        continued = []
        async with client(cluster) as sessions:
            with pytest.raises(LostError, match="outer"):
                await work(sessions)
            assert not continued
            held = await Lock(sessions, "idle").acquire()
            cluster.revoke(held.lease)
            await Lock(sessions, "outside of a block").acquire()

    simulate(scenario)
