"""A small write may not make every member handle much stored data, and a refusal never hides that a write was applied."""

import asyncio

import pytest

from raftkv import errors
from raftkv.client.transport.method import Repeat
from raftkv.client.transport.retry import FailedAttempts
from raftkv.pb import rpc
from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.rpc import updates, write_costs
from raftkv.server.rpc.metadata import REQUEST_ID
from raftkv_chaos.rigs.replicas import simulate
from raftkv_chaos.rigs.requests import delete, get, put, txn
from tests.server.replica.calls import call

KEYS = [b"k%02d" % number for number in range(11)]
VALUE = b"x" * 100
TOUCHES = [put(key, ignore_value=True) for key in KEYS]
ID = {REQUEST_ID: "ab-1"}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(write_costs, "MAX_REWRITTEN_BYTES", 10 * len(VALUE))
    monkeypatch.setattr(write_costs, "MAX_SEARCHED_KEYS", 3 * len(KEYS))


async def filled(cluster):
    node = await cluster.leader()
    await asyncio.gather(*[call(node, txn(put(key, VALUE))) for key in KEYS])
    return node


def appends(keys):
    return UpdateRequest(changes=[Change(kind=Change.APPEND, key=key, value=b"x") for key in keys])


def test_a_write_may_not_write_many_stored_values_again():
    async def scenario(cluster):
        node = await filled(cluster)
        await call(node, txn(*TOUCHES[:10], failure=TOUCHES[:10]))
        for request in (txn(*TOUCHES[:5], txn(failure=TOUCHES[5:])), appends(KEYS)):
            with pytest.raises(errors.WriteTooCostlyError):
                await call(node, request)
        with pytest.raises(errors.RequestTooLargeError):
            await call(node, UpdateRequest(prefix=bytes(70_000), changes=[Change()] * 1024))

    simulate(scenario, count=1)


def test_the_check_reads_a_value_once_however_many_branches_keep_it():
    class Store:
        reads = 0

        def value_bytes(self, _key):
            self.reads += 1
            return len(VALUE)

    request, store = txn(*TOUCHES[:10]), Store()
    for _ in range(5):
        request = txn(request, failure=[request])
    write_costs.check_txn_cost(request, store)
    assert store.reads == 10


@pytest.mark.parametrize(
    "search",
    [
        get(b"k", b"l", min_mod_revision=1000),
        get(b"k", b"l", sort_target=rpc.RangeRequest.MOD, sort_order=rpc.RangeRequest.DESCEND, limit=1),
        get(b"k", b"l", revision=2, count_only=True),
        txn(compare=[rpc.Compare(key=b"k", range_end=b"l", target=rpc.Compare.VERSION, version=1)]),
    ],
    ids=["filter", "sort", "old revision", "compare"],
)
def test_a_write_may_not_search_the_same_keys_again_and_again(search):
    async def scenario(cluster):
        node = await filled(cluster)
        await call(node, txn(put(b"new"), *[search] * 3, *[get(b"k", b"l")] * 10))
        await call(node, txn(*[search] * 4))
        with pytest.raises(errors.WriteTooCostlyError):
            await call(node, txn(put(b"new"), *[search] * 4))

    simulate(scenario, count=1)


def test_a_write_may_search_a_store_of_any_size(monkeypatch):
    monkeypatch.setattr(write_costs, "MAX_SEARCHED_KEYS", 1)

    async def scenario(cluster):
        response = await call(await filled(cluster), txn(put(b"new"), get(b"k", b"l", min_mod_revision=1)))
        assert len(response.responses[1].response_range.kvs) == len(KEYS)

    simulate(scenario, count=1)


@pytest.mark.parametrize(
    ("write", "max_value_bytes"),
    [(appends(KEYS[:10]), 1000), (appends(KEYS[:1]), len(VALUE) + 1), (txn(*TOUCHES[:10]), 1000)],
    ids=["appends", "a value that is full", "kept values"],
)
def test_the_retry_of_an_applied_write_gets_its_response_although_a_new_one_is_refused(write, max_value_bytes, monkeypatch):
    monkeypatch.setattr(updates, "MAX_VALUE_BYTES", max_value_bytes)

    async def scenario(cluster):
        node = await filled(cluster)
        first = await call(node, write, ID)
        await call(node, appends(KEYS[1:2]))
        with pytest.raises((errors.WriteTooCostlyError, errors.InvalidArgumentError)):
            await call(node, write, {REQUEST_ID: "ab-2"})
        assert await call(node, write, ID) == first

    simulate(scenario, count=1)


def test_a_refused_retry_leaves_the_outcome_of_the_first_attempt_unknown():
    attempts = FailedAttempts(Repeat.BY_ID, 1.0)
    attempts.add(errors.DeadlineExceededError(), in_doubt=True)
    refusal = errors.error_of_status(errors.WriteTooCostlyError.code, errors.WriteTooCostlyError.text)
    assert isinstance(attempts.rejected(refusal), errors.OutcomeUnknownError)


def test_the_keys_that_a_write_puts_count_for_its_searches():
    async def scenario(cluster):
        node, puts, search = await cluster.leader(), [put(key) for key in KEYS], get(b"k", b"l", max_mod_revision=1)
        with pytest.raises(errors.WriteTooCostlyError):
            await call(node, txn(*puts, *[search] * 4))
        await call(node, txn(*puts, *[search] * 3))

    simulate(scenario, count=1)


def test_deleted_keys_count_for_a_read_at_an_old_revision():
    async def scenario(cluster):
        node = await filled(cluster)
        search = get(b"k", b"l", revision=node.replica.store.revision, count_only=True)
        request = txn(delete(b"k", b"l"), *[search] * 3)
        await call(node, request)
        with pytest.raises(errors.WriteTooCostlyError):
            await call(node, txn(put(b"new"), *[search] * 4))
        await call(node, txn(put(b"new"), failure=[get(b"x", b"y", revision=1000)] * 4))

    simulate(scenario, count=1)


@pytest.mark.parametrize(
    "search",
    [
        get(b"k", b"l", keys_only=True),
        get(b"k", count_only=True),
        txn(compare=[rpc.Compare(key=b"k", range_end=b"l")]),
        txn(compare=[rpc.Compare(key=b"k")]),
    ],
    ids=["only keys", "only the count", "compare of a range", "compare of a key"],
)
def test_large_values_that_a_write_reads_without_returning_them_count_by_their_size(search):
    async def scenario(cluster):
        node = await cluster.leader()
        await call(node, txn(put(b"elsewhere", bytes(20_000))))
        request = txn(*[search] * 8, put(b"k", bytes(20_000)))
        first = await call(node, request, ID)
        with pytest.raises(errors.WriteTooCostlyError):
            await call(node, request)
        assert await call(node, request, ID) == first

    simulate(scenario, count=1)
