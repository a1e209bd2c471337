"""The semaphore's slots, counts and limits, in a cluster in memory under virtual time."""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from raftkv.errors import AnswerNotKeptError, ArgumentError, LimitConflictError, LimitTooLowError, LostError, NotAcquiredError
from raftkv.recipes.key_names import HAND_OVER
from raftkv.recipes.requests import put, txn
from raftkv.recipes.semaphore import MAX_COUNT, Semaphore
from raftkv.recipes.session import LeaseOptions
from raftkv.recipes.slot_keys import Holder, holder_of, limit_key
from tests.recipes.memory_cluster import ROUND_TRIP_S, cancelled, client, delay, kv_of, settle, simulate, spawn


def run(scenario, clients=1, seed=1):
    """Runs `scenario(cluster, *sessions)`. Each client already has its lease."""

    async def main(cluster):
        async with AsyncExitStack() as stack:
            sessions = [await stack.enter_async_context(client(cluster)) for _ in range(clients)]
            for each in sessions:
                await each.get(LeaseOptions(10.0))
            await scenario(cluster, *sessions)

    simulate(main, seed=seed)


async def waiting(semaphore, **options):
    task = spawn(semaphore.acquire(**options))
    await settle()
    assert not task.done()
    return task


def put_key_of_last_release(cluster, folder):
    lease = cluster.grant(600)
    key = b"g/%s/%x" % (folder, lease)
    cluster.txn(txn([], [put(key, b"", lease)]))
    return key


# --- slots


def test_a_hold_has_the_lowest_free_numbers():
    async def scenario(cluster, sessions):
        gpus = Semaphore(sessions, "g", 5)
        holds = [await gpus.acquire() for _ in range(4)]
        assert [held.slots for held in holds] == [(0,), (1,), (2,), (3,)]
        await holds[0].release()
        await holds[2].release()
        assert (await gpus.acquire(count=3)).slots == (0, 2, 4)
        assert len(cluster.keys(b"g/held/")) == 5
        assert await gpus.locked()

    run(scenario)


@pytest.mark.parametrize("seed", range(4))
def test_no_slot_has_two_holders_among_clients_that_wait_and_clients_that_do_not(seed):
    async def scenario(cluster, *clients):
        taken, rng = set(), cluster.rng

        async def work(sessions):
            for _ in range(15):
                count = rng.choice((1, 1, 2, 3))
                kv_of(sessions).lose_answers = rng.random() < 0.1
                try:
                    async with Semaphore(sessions, "g", 12, count=count, blocking=rng.random() < 0.3) as held:
                        assert len(set(held.slots) & set(range(12)) - taken) == count
                        taken.update(held.slots)
                        await asyncio.sleep(0.03 * rng.random())
                        taken.difference_update(held.slots)
                except NotAcquiredError:
                    pass

        await asyncio.gather(*map(work, clients))
        assert cluster.keys() == []

    run(scenario, clients=7, seed=seed)


def test_the_later_of_two_clients_that_have_chosen_the_same_number_chooses_again():
    async def scenario(_, first, slow, fast):
        held = await Semaphore(first, "g", 3).acquire()
        delay(slow, "txn", before=3, skip=1)
        late = await waiting(Semaphore(slow, "g", 3))  # has chosen 1
        await held.release()
        assert (await Semaphore(fast, "g", 3).acquire(blocking=False)).slots == (1,)
        assert (await late).slots == (0,)

    run(scenario, clients=3)


def test_contenders_has_one_entry_for_each_hold_and_waiter():
    async def scenario(_, sessions):
        gpus = Semaphore(sessions, "g", 4, count=3, label="größe")
        held = await gpus.acquire()
        await waiting(gpus, count=2, label="next")
        holder, waiter = await gpus.contenders()
        assert (holder.key, holder.token, holder.holds, waiter.holds) == (held.key, held.token, True, False)
        assert (json.loads(holder.value)["slots"], json.loads(holder.value)["label"]) == ([0, 1, 2], held.label)
        assert holder_of(waiter.value) == Holder(4, 2, (), "next")

    run(scenario)


@pytest.mark.parametrize("options", [{"count": 0}, {"count": MAX_COUNT + 1}, {"label": "x" * 256}, {"label": 7}])
def test_a_wrong_count_or_label_is_rejected(options):
    async def scenario(_, sessions):
        with pytest.raises(ArgumentError):
            Semaphore(sessions, "g", 100, **options)
        with pytest.raises(ArgumentError):
            await Semaphore(sessions, "g", 100).acquire(**options)

    run(scenario)


@pytest.mark.parametrize("value", [b"", b"\xff", b"7", b"[" * 100_000, b'{"limit":4}'], ids=range(5))
def test_a_foreign_value_is_no_holder(value):
    assert holder_of(value) is None


# --- several at once


def test_four_tasks_that_need_two_slots_each_all_finish():
    async def scenario(cluster, sessions):
        async def work():
            async with Semaphore(sessions, "g", 4, count=2) as held:
                await settle()
                return held.slots

        assert sorted(await asyncio.gather(*(work() for _ in range(4)))) == [(0, 1), (0, 1), (2, 3), (2, 3)]
        assert cluster.keys() == []

    run(scenario)


@pytest.mark.parametrize("count", [2, 7, 20])
def test_small_requests_do_not_overtake_a_large_one(count):
    async def scenario(cluster, sessions):
        gpus = Semaphore(sessions, "g", count)
        held = await gpus.acquire()
        large, small = await waiting(gpus, count=count), await waiting(gpus)
        assert len(cluster.keys(b"g/line/")) == count + 1
        with pytest.raises(NotAcquiredError):
            await gpus.acquire(blocking=False)
        await held.release()
        await (await large).release()
        await small

    run(scenario)


@pytest.mark.parametrize("is_free", [True, False])
@pytest.mark.parametrize("moment", [0.002, 0.006, 0.012, 0.016, 0.02, 0.03])
def test_a_cancelled_request_leaves_none_of_its_keys(moment, is_free):
    async def scenario(cluster, sessions):
        gpus = Semaphore(sessions, "g", 3 + is_free)
        held = await gpus.acquire()
        task = spawn(gpus.acquire(count=3))
        await asyncio.sleep(moment)
        await cancelled(task)
        if not task.cancelled():
            await task.result().release()
        assert cluster.keys() == [held.key]

    run(scenario)


@pytest.mark.parametrize("releases", [False, True])
def test_the_deletion_of_the_first_key_frees_all_slots_and_leaves_no_key(releases):
    async def scenario(cluster, stuck, other):
        held = await Semaphore(stuck, "g", 3).acquire(count=3)
        successor = await waiting(Semaphore(other, "g", 3), count=3)
        kv_of(stuck).stop()
        cluster.delete(held.key)
        await (await successor).release()
        kv_of(stuck).resume()
        await (held.release() if releases else held.lost.wait())
        await settle()
        assert cluster.keys() == []

    run(scenario, clients=2)


def test_the_deletion_of_a_further_key_frees_no_slot():
    async def scenario(cluster, sessions):
        gpus = Semaphore(sessions, "g", 2)
        held = await gpus.acquire(count=2)
        cluster.delete(*set(cluster.keys()) - {held.key})
        with pytest.raises(NotAcquiredError):
            await gpus.acquire(blocking=False)

    run(scenario)


def test_a_hand_over_ends_the_whole_hold():
    async def scenario(cluster, sessions):
        with pytest.raises(LostError):  # noqa: PT012 (the block is what is tested)
            async with Semaphore(sessions, "g", 3, count=3) as held:
                cluster.txn(txn([], [put(held.key + HAND_OVER, b"")]))
                await settle(60)
        assert cluster.keys() == []

    run(scenario)


@pytest.mark.parametrize("position", [0, 1])
def test_a_waiter_whose_first_key_was_deleted_fails_and_leaves_no_key(position):
    async def scenario(cluster, sessions):
        gpus = Semaphore(sessions, "g", 2, count=2)
        held = await gpus.acquire()
        tasks = [await waiting(gpus), await waiting(gpus)]
        cluster.delete((await gpus.contenders())[1 + position].key)
        await held.release()
        await (await tasks[1 - position]).release()
        with pytest.raises(LostError):
            await tasks[position]
        assert cluster.keys() == []

    run(scenario)


# --- one limit


@pytest.mark.parametrize("blocking", [True, False])
@pytest.mark.parametrize("waiters", [0, 7])
@pytest.mark.parametrize("limit", [2, 8])
def test_another_limit_than_that_of_a_holder_fails_at_once(limit, waiters, blocking):
    async def scenario(cluster, sessions):
        gpus = Semaphore(sessions, "g", 4)
        await gpus.acquire(count=4)
        for _ in range(waiters):
            await waiting(gpus)
        keys = cluster.keys()
        with pytest.raises(LimitConflictError, match=f"limit 4, .* passed {limit}.*raftkv lock g --set-limit {limit}"):
            await Semaphore(sessions, "g", limit).acquire(blocking, 0.1)
        assert cluster.keys() == keys

    run(scenario)


def test_another_limit_than_that_of_a_waiter_fails_behind_clients_of_the_last_release():
    async def scenario(cluster, sessions):
        for folder in (b"held", *[b"line"] * 6):
            put_key_of_last_release(cluster, folder)
        await waiting(Semaphore(sessions, "g", 1))
        with pytest.raises(LimitConflictError):
            await Semaphore(sessions, "g", 8).acquire(timeout=0.1)

    run(scenario)


def test_a_client_with_a_wrong_limit_makes_no_other_client_fail():
    async def scenario(_, sessions, wrong):
        gpus = Semaphore(sessions, "g", 4)
        await gpus.acquire()
        delay(wrong, "txn", after=3)
        failing = await waiting(Semaphore(wrong, "g", 8))
        await gpus.acquire(blocking=False)
        await gpus.acquire()
        with pytest.raises(LimitConflictError):
            await failing

    run(scenario, clients=2)


def test_a_program_may_change_its_limit_while_no_client_holds():
    async def scenario(cluster, sessions):
        for limit in (2, 8, 1):
            async with Semaphore(sessions, "g", limit, count=limit):
                pass
        assert cluster.keys() == []

    run(scenario)


def test_a_stored_limit_overrides_all_arguments_and_a_higher_one_admits_waiters():
    async def scenario(_, sessions):
        gpus = Semaphore(sessions, "g", 1)
        await gpus.acquire()
        tasks = [await waiting(gpus) for _ in range(2)]
        await gpus.set_limit(6)
        assert [(await task).slots for task in tasks] == [(1,), (2,)]
        assert (await Semaphore(sessions, "g", 2).acquire(count=3)).slots == (3, 4, 5)
        assert await gpus.get_limit() == 6
        assert await Semaphore(sessions, "g", 99).locked()

    run(scenario)


def test_a_lower_limit_evicts_no_holder_and_new_holders_get_numbers_below_it():
    async def scenario(_, sessions):
        gpus = Semaphore(sessions, "g", 4)
        holds = [await gpus.acquire() for _ in range(4)]
        await gpus.set_limit(2)
        task = await waiting(gpus)
        await holds[0].release()
        await holds[2].release()
        await settle()
        assert not task.done()
        await holds[1].release()
        assert (await task).slots == (0,)
        assert await holds[3].verify()

    run(scenario)


def test_an_exchange_in_flight_obeys_a_limit_that_was_lowered_before_it():
    async def scenario(_, sessions, slow):
        gpus = Semaphore(sessions, "g", 2)
        await gpus.acquire()
        delay(slow, "txn", before=3, skip=1)
        task = await waiting(Semaphore(slow, "g", 2))
        await gpus.set_limit(1)
        await settle(5)
        assert not task.done()

    run(scenario, clients=2)


def test_clients_with_one_argument_continue_after_the_stored_limit_is_removed():
    async def scenario(cluster, sessions):
        gpus = Semaphore(sessions, "g", 2)
        await gpus.set_limit(1)
        await gpus.acquire()
        task = await waiting(gpus)
        await gpus.set_limit(None)
        assert ((await task).slots, await gpus.get_limit()) == ((1,), 2)
        assert cluster.keys(limit_key(b"g")) == []

    run(scenario)


def test_a_count_above_the_limit_fails_at_once_even_behind_waiters():
    async def scenario(_, sessions):
        gpus = Semaphore(sessions, "g", 2)
        await gpus.acquire(count=2)
        await waiting(gpus)
        with pytest.raises(LimitTooLowError, match=r"limit 2, .* 3 slots"):
            await gpus.acquire(count=3, timeout=0.1)

    run(scenario)


def test_a_waiter_whose_count_exceeds_a_lowered_limit_fails_and_blocks_no_other():
    async def scenario(_, sessions):
        gpus = Semaphore(sessions, "g", 4)
        await gpus.acquire()
        *large, small = [await waiting(gpus, count=count) for count in (4, 3, 1)]
        await gpus.set_limit(2)
        assert [type(each) for each in await asyncio.gather(*large, return_exceptions=True)] == [LimitTooLowError] * 2
        assert (await small).slots == (1,)

    run(scenario)


def test_the_data_of_a_program_is_no_stored_limit():
    async def scenario(cluster, sessions):
        cluster.txn(txn([], [put(b"g/limit", b"1"), put(limit_key(b"g"), b"many"), put(b"g/line/note", b"")]))
        assert (await Semaphore(sessions, "g", 2).acquire(count=2)).slots == (0, 1)

    run(scenario)


# --- costs


def test_an_uncontended_acquisition_needs_two_requests():
    async def scenario(_, sessions):
        await Semaphore(sessions, "g", 4).acquire(count=2)
        assert kv_of(sessions).calls == 2

    run(scenario)


def test_clients_that_do_not_wait_acquire_side_by_side():
    async def scenario(_, sessions):
        gpus = Semaphore(sessions, "g", 40, blocking=False)
        async with asyncio.timeout(6 * ROUND_TRIP_S):
            holds = await asyncio.gather(*(gpus.acquire() for _ in range(40)))
        assert sorted(held.slots for held in holds) == [(slot,) for slot in range(40)]

    run(scenario)


def test_a_release_wakes_only_the_first_waiters():
    async def scenario(_, holder, *others):
        held = await Semaphore(holder, "g", 2).acquire(count=2)
        for sessions in others:
            await waiting(Semaphore(sessions, "g", 2), count=2)
            kv_of(sessions).calls = 0
        await held.release()
        await settle()
        assert [kv_of(sessions).calls for sessions in others[2:]] == [0] * 10

    run(scenario, clients=13)


@pytest.mark.parametrize("lost", [1, 2])
def test_a_write_whose_response_the_cluster_has_not_kept_is_repeated(lost, monkeypatch):
    async def scenario(cluster, sessions):
        def forget(request, execute=cluster.txn):
            responses.append(execute(request))
            if len(responses) == lost:
                raise AnswerNotKeptError
            return responses[-1]

        responses = []
        monkeypatch.setattr(cluster, "txn", forget)
        async with Semaphore(sessions, "g", 4, count=2) as held:
            assert (held.slots, len(cluster.keys())) == ((0, 1), 2)

    run(scenario)
