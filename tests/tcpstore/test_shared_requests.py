"""Clients share reads, changes and watches: that saves requests, and no client sees an older state for it."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from raftkv.pb.update import Change
from raftkv.tcpstore import Endpoint, Namespace, key_watches, protocol
from raftkv.tcpstore.key_watches import EVENT_BYTES, EVENTS_PER_WAIT, MANY_KEYS
from raftkv.tcpstore.keyspace import BATCH_BYTES, CHANGES, READS, Found, Space
from raftkv.tcpstore.protocol import Query
from tests.tcpstore.recorded import Recorded, commit, endpoint, recorded  # noqa: F401 (fixtures)
from tests.tcpstore.wire_client import WireClient, connected

# ruff: noqa: F811 (fixtures)

NAMES = [b"/%d" % number for number in range(3 * MANY_KEYS)]


@pytest.fixture
def space(endpoint: Endpoint) -> Space:
    return endpoint.space


def values(found: list[Found]) -> list[bytes | None]:
    return [each.value for each in found]


# --- reads


async def test_callers_share_the_read_of_a_key(recorded: Recorded, space: Space, other: WireClient) -> None:
    await commit(other, {b"/a": b"1"})
    found = await asyncio.gather(*(space.read([b"/a", b"/b"]) for _ in range(64)))
    assert [values(each) for each in found] == [[b"1", None]] * 64
    assert recorded.reads == [2]


@pytest.mark.parametrize("key", [b"/exception_dump", b"/default_pg/0//cuda//remote_error:0"])
async def test_polls_of_nccls_monitor_cost_one_read_and_one_watch_until_the_key_exists(recorded, one, other, key):
    assert not any([await one.check(key) for _ in range(100)])
    assert (recorded.reads, len(recorded.watches)) == ([1], 1)
    await commit(other, {key: b"rank"})
    assert await one.get(key) == b"rank"
    while not await one.check(key):
        pass
    await other.delete(key)
    assert not await one.check(key)


async def test_checks_of_other_keys_are_reads(recorded, one):
    for keys in [(b"/my_exception_dump",), (b"/exception_dump/1",), (b"/exception_dump", b"/other")] * 2:
        assert not await one.check(*keys)
    assert (len(recorded.reads), recorded.watches) == (6, [])


async def test_a_read_in_flight_is_not_shared(recorded: Recorded, space: Space, other: WireClient) -> None:
    await commit(other, {b"/a": b"old"})
    recorded.responds.clear()
    async with asyncio.TaskGroup() as tasks:
        first = tasks.create_task(space.read([b"/a"]))
        await recorded.until(reads=1)
        await commit(other, {b"/a": b"new"})
        second = tasks.create_task(space.read([b"/a"]))
        recorded.responds.set()
    assert values(first.result() + second.result()) == [b"old", b"new"]


async def test_a_get_after_a_wait_sees_what_another_endpoint_did_in_between(one: WireClient, other: WireClient) -> None:
    one.send(Query.WAIT, b"/a")
    await commit(other, {b"/a": b"old"})
    assert await one.byte() == protocol.STOP_WAITING[0]
    await commit(other, {b"/a": b"new"})
    assert await one.get(b"/a") == b"new"
    assert await other.delete(b"/a") == 1
    assert not await one.check(b"/a")


async def test_a_multi_get_returns_values_that_the_keys_had_together(
    recorded: Recorded, one: WireClient, other: WireClient
) -> None:
    await commit(other, {b"/a": b"old"})
    one.send(Query.WAIT, b"/a", b"/b")
    await recorded.until(watches=1)
    await commit(other, {b"/a": b"new", b"/b": b"new"})
    assert await one.byte() == protocol.STOP_WAITING[0]
    one.send(Query.MULTI_GET, b"/a", b"/b")
    assert (await one.data(), await one.data()) == (b"new", b"new")


@pytest.mark.parametrize(("keys", "of_others"), [(2, READS - 1), (5 * READS, 0)])
@pytest.mark.parametrize("then", ["nothing", "compact", "delete"])
async def test_keys_are_read_at_one_revision_although_they_need_several_requests(
    recorded: Recorded, space: Space, other: WireClient, *, keys: int, of_others: int, then: str
) -> None:
    names = [b"/%d" % number for number in range(keys)]
    await commit(other, dict.fromkeys(names, b"old"))
    recorded.responds.clear()
    async with asyncio.TaskGroup() as tasks:
        for number in range(of_others):
            tasks.create_task(space.read([b"/other/%d" % number]))
        reading = tasks.create_task(space.read(names))
        await recorded.until(reads=1)
        await commit(other, dict.fromkeys(names, b"new"))
        if then == "compact":
            await recorded.client.compact((await recorded.client.put("elsewhere", "")).header.revision)
        elif then == "delete":
            await other.delete(names[-1])
        recorded.responds.set()
    assert values(reading.result()) == [b"new" if then == "compact" else b"old"] * keys


async def test_a_client_reads_its_unsent_set_without_a_request(recorded: Recorded, one: WireClient) -> None:
    one.set(b"/a", b"1")
    assert await one.check(b"/a")
    one.set(b"/a", b"2")
    assert await one.get(b"/a") == b"2"
    assert recorded.reads == []
    one.set(b"/a", b"3")
    one.send(Query.APPEND, b"/a", values=(b"4",))
    assert await one.get(b"/a") == b"34"
    one.set(b"/a", b"5")
    assert not await one.check(b"/a", b"/b")


async def test_a_set_in_flight_does_not_answer_a_check(recorded: Recorded, one: WireClient, other: WireClient) -> None:
    recorded.responds.clear()
    one.set(b"/a", b"1")
    await recorded.until(updates=1)
    assert await other.delete(b"/a") == 1
    one.send(Query.CHECK, b"/a")
    await other.length(b"/q")  # a round trip, during which the endpoint receives the check
    recorded.responds.set()
    assert await one.byte() == protocol.NOT_READY[0]


async def test_callers_share_reads_that_fill_several_batches(recorded: Recorded, space: Space) -> None:
    names = [b"/%d" % number for number in range(3 * READS)]
    await asyncio.gather(*(space.read(names) for _ in range(8)))
    assert sum(recorded.reads) == len(names)


# --- waits for the same keys


@pytest.mark.parametrize("is_last_node", [False, True])
async def test_an_all_gather_reads_each_key_twice_although_the_ranks_arrive_one_by_one(recorded, endpoint, other, is_last_node):
    names = [b"/CUDASymmetricMemory/0/%d" % rank for rank in range(2 * READS)]
    if is_last_node:
        await commit(other, {name: name for name in names[8:]})
    async with AsyncExitStack() as stack:
        ranks = [await stack.enter_async_context(connected(endpoint.port)) for _ in range(8)]
        for number, rank in enumerate(ranks):
            rank.set(names[number], names[number])
            rank.send(Query.WAIT, *names)
            await recorded.until(reads=2 + number)
        if not is_last_node:
            await commit(other, {name: name for name in names[8:]})
        for rank in ranks:
            assert await rank.byte() == protocol.STOP_WAITING[0]
            rank.send(Query.MULTI_GET, *names)
            assert [await rank.data() for _ in names] == names
    assert sum(recorded.reads) <= 2 * len(names) + 7  # and one read of the revision for each later rank


@pytest.mark.parametrize("change", ["overwrite", "delete"])
async def test_a_later_wait_does_not_get_what_an_earlier_one_saw_before_its_call(recorded, space, other, change):
    await commit(other, {b"/a": b"old"})
    async with asyncio.TaskGroup() as tasks:
        first = tasks.create_task(space.wait([b"/a", b"/b"]))
        await recorded.until(watches=1)
        await (other.delete(b"/a") if change == "delete" else commit(other, {b"/a": b"new"}))
        second = tasks.create_task(space.wait([b"/a", b"/b"]))
        await recorded.until(reads=2)
        await commit(other, {b"/b": b"1"})
        await first
        if change == "delete":
            await recorded.until(watches=2)
            await commit(other, {b"/a": b"new"})
    assert values(second.result()) == [b"new", b"1"]


@pytest.mark.parametrize("is_queue", [False, True])
async def test_a_later_wait_ends_although_its_keys_are_deleted_during_it(recorded, space, other, is_queue):
    await (other.push(b"/a", b"1") if is_queue else commit(other, {b"/a": b"1"}))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(space.wait([b"/a", b"/b"]))
        await recorded.until(watches=1)
        second = tasks.create_task(space.wait([b"/a", b"/b"]))
        await recorded.until(reads=2)
        await (other.pop(b"/a") if is_queue else other.delete(b"/a"))
        other.set(b"/b", b"2")
        await other.delete(b"/b")
    assert values(second.result()) == [None if is_queue else b"1", b"2"]


async def test_a_later_wait_outlasts_the_timeout_of_the_first_and_a_compaction(recorded, space, other):
    async with asyncio.TaskGroup() as tasks:
        first = tasks.create_task(space.wait([b"/a", b"/b"]))
        await recorded.until(watches=2)
        second = tasks.create_task(space.wait([b"/a", b"/b"]))
        await recorded.until(reads=2)
        await recorded.client.compact((await recorded.client.put("elsewhere", "")).header.revision)
        first.cancel()
        await recorded.until(watches=4)
        await commit(other, {b"/a": b"1", b"/b": b"2"})
    assert values(second.result()) == [b"1", b"2"]


@pytest.mark.parametrize("first_times_out", [False, True])
async def test_a_later_wait_gets_a_key_that_was_set_deleted_and_compacted_during_it(recorded, space, other, first_times_out):
    async with asyncio.timeout(10), asyncio.TaskGroup() as tasks:
        first = tasks.create_task(space.wait([b"/b", b"/a"]))
        await recorded.until(watches=2)
        second = tasks.create_task(space.wait([b"/b", b"/a"]))
        marker = tasks.create_task(space.wait([b"/a"]))
        await recorded.until(reads=2)
        await commit(other, {b"/a": b"1"})
        await marker
        await other.delete(b"/a")
        await recorded.client.compact((await recorded.client.put("elsewhere", "")).header.revision)
        if first_times_out:
            first.cancel()
        await commit(other, {b"/b": b"2"})
    assert values(second.result()) == [b"2", b"1"]


# --- writes


async def test_adds_become_one_change_and_return_their_own_sums(recorded: Recorded, space: Space) -> None:
    assert await asyncio.gather(*(space.add(b"/n", amount) for amount in (1, 0, 5, 2))) == [1, 1, 6, 8]
    assert recorded.updates == [1]


async def test_adds_are_not_merged_across_other_changes_of_their_key(space: Space) -> None:
    async def change(kind: Change.Kind, value: bytes = b"", amount: int = 0) -> int:
        return (await space.result(space.write(kind, b"/n", value, amount=amount))).number

    steps = [change(Change.SET, b"10"), change(Change.DELETE), change(Change.ADD, amount=7), space.add(b"/n", -20)]
    results = await asyncio.gather(*(each for step in steps for each in (step, space.add(b"/n", 1))))
    assert results == [0, 11, 1, 1, 8, 9, -11, -10]


async def test_only_the_adds_that_overflow_are_refused(space: Space) -> None:
    assert await space.add(b"/n", 2**63 - 3) == 2**63 - 3
    assert await asyncio.gather(*(space.add(b"/n", 1) for _ in range(3))) == [2**63 - 2, 2**63 - 1, None]


@pytest.mark.parametrize(("earlier", "size"), [(CHANGES - 1, 1), (1, BATCH_BYTES // 3)])
async def test_a_multi_set_is_one_revision_although_the_batch_is_nearly_full(
    recorded: Recorded, one: WireClient, namespace: Namespace, earlier: int, size: int
) -> None:
    recorded.responds.clear()
    one.set(b"/in flight", b"")
    await recorded.until(updates=1)
    for number in range(earlier):
        one.set(b"/%d" % number, bytes(size))
    one.send(Query.MULTI_SET, b"/a", b"/b", values=(bytes(size), bytes(size)))
    one.send(Query.CANCEL_WAIT)  # its response shows that the endpoint has submitted the sets
    assert await one.byte() == protocol.WAIT_CANCELED[0]
    recorded.responds.set()
    await one.ping(1)
    found = await recorded.client.range(namespace.key(b"/a"), namespace.key(b"/c"))
    assert [kv.mod_revision for kv in found.kvs] == [found.kvs[0].mod_revision] * 2


async def test_a_set_wakes_a_client_even_if_a_delete_follows_at_once(
    recorded: Recorded, one: WireClient, other: WireClient
) -> None:
    one.send(Query.WAIT, b"/a")
    await recorded.until(watches=1)
    other.set(b"/a", b"1")
    assert await other.delete(b"/a") == 1
    assert await one.byte() == protocol.STOP_WAITING[0]


# --- the watch of the round


async def test_waits_for_many_keys_share_the_watch_of_the_round(
    recorded: Recorded, space: Space, other: WireClient, namespace: Namespace
) -> None:
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(space.wait([*NAMES, b"/q"]))
        await recorded.until(watches=MANY_KEYS + 1)
        await commit(other, {name: name for name in NAMES})
        await other.push(b"/q", b"1")
    assert values(waiting.result()) == [*NAMES, None]
    assert recorded.watches[MANY_KEYS:] == [namespace.prefix]


@pytest.mark.parametrize("forgotten", [False, True])
async def test_a_put_that_arrives_before_the_response_to_the_read_ends_the_wait(
    recorded: Recorded, space: Space, other: WireClient, monkeypatch: pytest.MonkeyPatch, *, forgotten: bool
) -> None:
    if forgotten:
        monkeypatch.setattr(key_watches, "RECENT_EVENTS", 0)
    async with asyncio.TaskGroup() as tasks:
        rest = tasks.create_task(space.wait(NAMES[:-2]))
        markers = {name: tasks.create_task(space.wait([name])) for name in NAMES[-2:]}
        await recorded.until(watches=MANY_KEYS + 1)
        recorded.responds.clear()
        late = tasks.create_task(space.wait([b"/late"]))
        await recorded.until(reads=2)
        await commit(other, {b"/late": b"1"})
        for name, marker in markers.items():
            await commit(other, {name: b""})
            await marker
        recorded.responds.set()
        assert values(await late) == [b"1"]
        rest.cancel()
    assert len(recorded.watches) == MANY_KEYS + 1 + forgotten


async def test_the_watch_of_the_round_does_not_end_a_wait_with_a_deleted_key(
    recorded: Recorded, space: Space, other: WireClient
) -> None:
    async with asyncio.TaskGroup() as tasks:
        rest = tasks.create_task(space.wait(NAMES))
        marker = tasks.create_task(space.wait([b"/a"]))
        await recorded.until(watches=MANY_KEYS + 1)
        await commit(other, {b"/a": b"old"})
        await marker
        await other.delete(b"/a")
        again = tasks.create_task(space.wait([b"/a"]))
        await recorded.until(reads=2)
        await commit(other, {b"/a": b"new"})
        assert values(await again) == [b"new"]
        rest.cancel()


async def test_puts_that_no_caller_waits_for_end_the_watch_of_the_round(
    recorded: Recorded, space: Space, other: WireClient, namespace: Namespace
) -> None:
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(space.wait(NAMES))
        await recorded.until(watches=MANY_KEYS + 1)
        await commit(other, {b"/large": bytes(len(NAMES) * EVENTS_PER_WAIT * EVENT_BYTES)})
        await recorded.until(watches=len(NAMES) + 1)
        another = tasks.create_task(space.wait([b"/another"]))
        await recorded.until(watches=len(NAMES) + 2)
        await commit(other, {name: name for name in [*NAMES, b"/another"]})
    assert values(waiting.result() + another.result()) == [*NAMES, b"/another"]
    assert recorded.watches.count(namespace.prefix) == 1


async def test_waits_for_many_keys_end_if_their_puts_were_compacted(
    recorded: Recorded, space: Space, other: WireClient
) -> None:
    recorded.responds.clear()
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(space.wait(NAMES))
        await recorded.until(reads=1)
        await commit(other, {name: name for name in NAMES})
        await recorded.client.compact((await recorded.client.put("elsewhere", "")).header.revision)
        recorded.responds.set()
    assert values(waiting.result()) == NAMES
