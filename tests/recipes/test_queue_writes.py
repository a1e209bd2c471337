"""What a queue commits together with an item, its ids, its order, and the time limit of a claim."""

import asyncio
from contextlib import suppress

import pytest

from raftkv.client import Delete, Put, Version
from raftkv.errors import (
    AnswerNotKeptError,
    ArgumentError,
    CompareFailedError,
    DeadlineExceededError,
    DuplicateItemError,
    LeaseNotFoundError,
    LostError,
    NoSpaceError,
    OutcomeUnknownError,
    QuotaExceededError,
    RequestTooLargeError,
)
from raftkv.recipes.lock import Lock
from raftkv.recipes.queue import Queue
from raftkv.recipes.requests import txn
from tests.recipes.memory_cluster import cancelled, client, kv_of, settle, simulate, spawn


def with_queue(scenario=None, /, *, seed=1, **options):
    if scenario is None:
        return lambda scenario: with_queue(scenario, seed=seed, **options)

    async def run(cluster):
        async with client(cluster) as sessions:
            await scenario(cluster, sessions, Queue(sessions, "q", **options))

    return simulate(run, seed=seed)


async def drain(queue):
    return [await queue.get(timeout=0) for _ in range(await queue.qsize())]


def test_a_put_commits_its_operations_with_the_item_or_not_at_all():
    @with_queue
    async def _(cluster, sessions, queue):
        cluster.txn(txn([], [Put("request/1", ""), Put("request/2", "")]))
        async with Lock(sessions, "leader") as held:
            await queue.put("1", compare=[held.guard()], success=[Delete("request/1")])
        with pytest.raises(CompareFailedError):
            await queue.put("2", compare=[held.guard()], success=[Delete("request/2")])
        assert await drain(queue) == [b"1"]
        assert cluster.keys() == [b"request/2"]


def test_a_put_with_operations_is_not_repeated_while_it_is_in_doubt():
    @with_queue
    async def _(_cluster, sessions, queue):
        await queue.put("opens the session")
        kv_of(sessions).lose_answers = 1
        doubtful, behind = spawn(queue.put("x", success=[Put("note", "")])), spawn(queue.put("behind"))
        with pytest.raises(OutcomeUnknownError):
            await doubtful
        await behind
        kv_of(sessions).lose_answers = 1
        await queue.put("y")
        assert (await drain(queue))[1:] == [b"x", b"behind", b"y"]


def test_put_all_adds_all_items_in_one_revision_or_none():
    @with_queue
    async def _(cluster, _sessions, queue):
        items = await queue.put_all(map(str, range(20)), ids=(f"id/{number}" for number in range(20)))
        assert {item.revision for item in items} == {cluster.store.revision}
        with pytest.raises(DuplicateItemError) as refusal:
            await queue.put_all(["new", "old"], ids=["new", "id/7"], success=[Put("note", "")])
        assert refusal.value.ids == ["id/7"]
        assert await queue.put_all([], success=[Put("empty", "")]) == []
        assert await drain(queue) == [b"%d" % number for number in range(20)]
        assert cluster.keys() == [b"empty"]


@pytest.mark.parametrize(
    ("values", "ids"),
    [("ab", None), (["a", "b"], "ab"), (["a", "b"], ["a"]), (["a", "b"], ["a", "a"]), (["a"], [""]), (["a"], [7])],
)
def test_put_all_refuses_arguments_that_it_would_have_to_guess(values, ids):
    @with_queue
    async def _(_cluster, _sessions, queue):
        with pytest.raises(ArgumentError):
            await queue.put_all(values, ids=ids)


@pytest.mark.parametrize("item_id", ["7", "a/b.c d%2F", "größe+hand-over"])
def test_an_id_is_in_use_for_as_long_as_its_item_or_dead_letter_exists(item_id):
    @with_queue(max_attempts=1)
    async def _(cluster, _sessions, queue):
        async def is_refused():
            with pytest.raises(DuplicateItemError):
                await queue.put("again", id=item_id)

        assert (await queue.put("x", id=item_id)).id == item_id
        await is_refused()
        job = await queue.claim()
        assert job.id == item_id
        await is_refused()
        await job.failed()
        await is_refused()
        await queue.requeue()
        await is_refused()
        await (await queue.claim()).done()
        assert cluster.keys() == []
        await queue.put("y", id=item_id)
        assert await drain(queue) == [b"y"]


def test_an_index_whose_item_is_gone_drops_no_task():
    @with_queue
    async def _(cluster, _sessions, queue):
        cluster.delete((await queue.put("old", id="7")).key)
        await queue.put("new", id="7")
        assert await drain(queue) == [b"new"]


@pytest.mark.parametrize("seed", range(5))
def test_of_several_clients_that_put_one_id_exactly_one_adds_it(seed):
    @with_queue(seed=seed)
    async def _(cluster, _sessions, queue):
        async def put():
            async with client(cluster) as own:
                return await Queue(own, "q").put("x", id="7")

        results = await asyncio.gather(*(put() for _ in range(8)), return_exceptions=True)
        assert sorted(type(each).__name__ for each in results) == ["DuplicateItemError"] * 7 + ["Item"]
        assert await queue.qsize() == 1


def test_a_cancelled_get_puts_the_id_back_with_the_item():
    @with_queue
    async def _(_cluster, _sessions, queue):
        for milliseconds in range(0, 60, 2):
            await queue.put("x", id="7")
            getting = spawn(queue.get())
            await settle(milliseconds / 1000)
            await cancelled(getting)
            if getting.cancelled():
                with pytest.raises(DuplicateItemError):
                    await queue.put("x", id="7")
                await queue.get()


def test_a_claim_whose_response_the_cluster_has_not_kept_still_delivers_the_value(monkeypatch):
    @with_queue
    async def _(cluster, _sessions, queue):
        def forget(request, execute=cluster.txn):
            response = execute(request)
            if b"large" in response.SerializeToString():
                raise AnswerNotKeptError
            return response

        await queue.put("large")
        monkeypatch.setattr(cluster, "txn", forget)
        job = await queue.claim()
        assert (job.value, job.attempt) == (b"large", 1)


@pytest.mark.parametrize("refusal", [QuotaExceededError(b"q/"), NoSpaceError()])
def test_an_interrupted_get_keeps_its_item_until_there_is_room(monkeypatch, caplog, refusal):
    @with_queue
    async def _(cluster, _sessions, queue):
        def refuse(_request):
            raise refusal

        await queue.put("x")
        job = await queue._get(0)
        with monkeypatch.context() as full:
            full.setattr(cluster, "txn", refuse)
            await job._take_back()
            await asyncio.sleep(60)
        assert await queue.get(5) == b"x"
        assert caplog.text.count("until there is room") == 1


@pytest.mark.parametrize("seed", range(5))
def test_a_waiting_worker_gets_the_concurrent_puts_of_one_client_in_their_order(seed):
    @with_queue(seed=seed)
    async def _(cluster, sessions, _queue):
        async def work():
            async with client(cluster) as own:
                return [int(await Queue(own, "q").get()) for _ in range(130)]

        worker = spawn(work())
        await settle()
        await asyncio.gather(*(Queue(sessions, "q").put(str(n), id=str(n) if n in {3, 4} else None) for n in range(130)))
        assert await worker == list(range(130))


def test_concurrent_puts_share_writes_and_only_the_refused_one_fails(monkeypatch):
    @with_queue
    async def _(cluster, _sessions, queue):
        def refuse_large(request, execute=cluster.txn):
            if b"too large" in request.SerializeToString():
                raise RequestTooLargeError
            return execute(request)

        items = await asyncio.gather(*(queue.put("x") for _ in range(50)))
        assert len({item.revision for item in items}) == 2
        await drain(queue)
        monkeypatch.setattr(cluster, "txn", refuse_large)
        results = await asyncio.gather(*map(queue.put, ["a", "b", "too large", "c"]), return_exceptions=True)
        assert [isinstance(each, RequestTooLargeError) for each in results] == [False, False, True, False]
        assert await drain(queue) == [b"a", b"b", b"c"]


def test_a_cancelled_put_affects_no_other():
    @with_queue
    async def _(_cluster, _sessions, queue):
        for milliseconds in range(0, 60, 2):
            for victim in range(3):
                puts = [spawn(queue.put(str(number))) for number in range(3)]
                await settle(milliseconds / 1000)
                await cancelled(puts.pop(victim))
                others = [item.value for item in await asyncio.gather(*puts)]
                await settle()
                assert [each for each in await drain(queue) if int(each) != victim] == others


def test_during_an_outage_a_put_does_not_wait_for_the_timeouts_of_all_earlier_ones(monkeypatch):
    @with_queue
    async def _(_cluster, sessions, queue):
        async def unreachable(_request):
            await asyncio.sleep(5)
            raise DeadlineExceededError

        sessions.limit = 5
        monkeypatch.setattr(sessions.calls, "txn", unreachable)
        async with asyncio.timeout(11):
            results = await asyncio.gather(*(queue.put("x", id=str(n)) for n in range(50)), return_exceptions=True)
        assert {type(each) for each in results} == {DeadlineExceededError}


def test_done_commits_its_operations_with_the_removal_and_keeps_the_claim_after_a_refusal():
    @with_queue
    async def _(cluster, _sessions, queue):
        await queue.put("x")
        job = await queue.claim()
        with pytest.raises(CompareFailedError):
            await job.done(compare=[Version("missing") > 0], success=[Put("result", "")])
        with pytest.raises(LeaseNotFoundError):
            await job.done(success=[Put("result", "", lease=7)])
        await settle(60)
        assert await job.verify()
        assert cluster.keys(b"result") == []
        await job.done(compare=[Version("missing") == 0], success=[Put("result", "")])
        assert cluster.keys() == [b"result"]


@pytest.mark.parametrize("is_noticed", [False, True])
def test_a_claim_that_is_lost_after_a_false_comparison_writes_nothing(is_noticed):
    @with_queue
    async def _(cluster, _sessions, queue):
        await queue.put("x")
        job = await queue.claim()
        with pytest.raises(CompareFailedError):
            await job.done(compare=[Version("missing") > 0])
        cluster.delete(job.key)
        if is_noticed:
            await job.lost.wait()
        with pytest.raises(LostError):
            await job.done(compare=[Version("missing") > 0], success=[Put("result", "")])
        assert await drain(queue) == [b"x"]
        assert cluster.keys() == []


def test_a_block_that_catches_a_refused_done_has_failed_unless_it_calls_done_again():
    @with_queue(max_attempts=1)
    async def _(_cluster, _sessions, queue):
        await queue.put_all(["caught", "repeated"])
        for calls_again in (False, True):
            async with queue.take() as job:
                with suppress(CompareFailedError):
                    await job.done(compare=[Version("missing") > 0], success=[Put("result", "")])
                if calls_again:
                    await job.done()
        (letter,) = await queue.dead_letters()
        assert (letter.value, await queue.qsize()) == (b"caught", 0)
        assert "a comparison is false" in (await queue.failure(letter)).error


def test_a_repeated_write_adds_nothing_if_workers_have_removed_only_some_of_its_items(monkeypatch):
    @with_queue
    async def _(cluster, sessions, queue):
        def remove_first(request, execute=cluster.txn):
            monkeypatch.undo()
            response = execute(request)
            cluster.delete(cluster.keys()[0])
            return response

        monkeypatch.setattr(cluster, "txn", remove_first)
        kv_of(sessions).lose_answers = 1
        await queue.put_all(["a", "b", "c"])
        assert await drain(queue) == [b"b", b"c"]


def test_concurrent_puts_with_ids_share_writes_and_only_duplicates_fail():
    @with_queue
    async def _(_cluster, _sessions, queue):
        ids = ["a", "b", "a", "c", "d", "d", "e"]
        results = await asyncio.gather(*(queue.put(each, id=each) for each in ids), return_exceptions=True)
        assert [at for at, each in enumerate(results) if isinstance(each, DuplicateItemError)] == [2, 5]
        assert results[1].revision == results[3].revision == results[4].revision
        assert await drain(queue) == [b"a", b"b", b"c", b"d", b"e"]


def test_a_hung_worker_loses_its_item_at_the_time_limit_and_is_fenced():
    @with_queue(time_limit=30, max_attempts=2, retry_delay=5)
    async def _(cluster, _sessions, queue):
        await queue.put("x")
        hung = await queue.claim()
        with suppress(CompareFailedError):
            await hung.done(compare=[Version("missing") > 0])
        await settle(29)
        hung.check()
        await settle(2)
        assert not cluster.txn(txn([hung.guard()])).succeeded
        for write in (hung.done, hung.txn):
            with pytest.raises(LostError):
                await write(success=[Put("result", "")])
        with pytest.raises(LostError, match="time limit of 30 s"):
            async with queue.take():
                await asyncio.Event().wait()
        await settle()
        (letter,) = await queue.dead_letters()
        assert "time limit of 30 s" in (await queue.failure(letter)).error


def test_the_time_limit_counts_neither_the_wait_for_an_item_nor_the_time_after_the_work():
    @with_queue(time_limit=3, max_attempts=1)
    async def _(cluster, _sessions, queue):
        claiming = spawn(queue.claim())
        await settle(60)
        await queue.put("x")
        job = await claiming
        await settle(2)
        await job.done()
        await settle(5)
        assert not job.lost.is_set()
        assert cluster.keys() == []


def test_a_dead_letter_has_its_last_error_until_it_is_removed():
    @with_queue(max_attempts=2)
    async def _(cluster, _sessions, queue):
        item = await queue.put("x", id="7")
        for _attempt in range(2):
            with suppress(ValueError):
                async with queue.take() as job:
                    raise ValueError(f"attempt {job.attempt}")
        (letter,) = await queue.dead_letters()
        assert (await queue.failure(letter))[:2] == ("ValueError: attempt 2", 2)
        assert (await queue.remove(item), await queue.remove(letter)) == (True, False)
        assert cluster.keys() == []
