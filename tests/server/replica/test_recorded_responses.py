"""The responses that are kept for retries stay while a client may retry, and are bounded in bytes, alike on all members."""

import asyncio
from contextlib import suppress

import pytest

from raftkv.errors import AnswerNotKeptError, TooManyRequestsError
from raftkv.pb.command import LimitRecordedResponses, RequestId
from raftkv.pb.update import Change, UpdateRequest, UpdateResponse
from raftkv.server.replica.leader import recorded_responses
from raftkv.server.rpc import response_room
from raftkv.server.state.command import LIMIT_RECORDED_RESPONSES, UPDATE, body
from raftkv.server.state.request_ids import RecordedResponse
from raftkv.server.storage.engine import Table
from raftkv_chaos.rigs.replicas import simulate
from tests.server.replica.calls import call

ITEM = 10_000
LIMIT = 55_000


@pytest.fixture(autouse=True)
def low_limit(monkeypatch):
    monkeypatch.setattr(recorded_responses, "MAX_BYTES", LIMIT)
    monkeypatch.setattr(recorded_responses, "START_BYTES", ITEM)
    monkeypatch.setattr(recorded_responses, "KEPT_POLLS", 3)


def push_and_pop(node, sequence, size=ITEM, acknowledged=0):
    changes = [Change(kind=Change.PUSH, key=b"q", value=bytes(size)), Change(kind=Change.POP, key=b"q")]
    request = UpdateRequest(changes=[*changes, Change(kind=Change.ADD, key=b"count", amount=1)])
    return node.replica.propose(
        body(UPDATE, request.SerializeToString()), RequestId(client=b"c", sequence=sequence, acknowledged=acknowledged)
    )


async def recorded_bytes(cluster, seconds=5):
    """Gives the leader time to drop responses. Returns the size of the rows, which must be the same on all members."""
    task = cluster.tasks.create_task(recorded_responses.limit_recorded_responses((await cluster.leader()).replica))
    await asyncio.sleep(seconds)
    task.cancel()
    rows = [dict(node.replica.machine._state.scan(Table.REQUESTS)) for node in cluster.nodes.values()]
    assert rows[0] == rows[1] == rows[2]
    return sum(map(len, rows[0].values()))


def test_the_oldest_large_responses_are_dropped_and_their_retries_are_not_applied():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        small = await push_and_pop(leader, 100, size=10)
        for sequence in range(20, 0, -1):
            await push_and_pop(leader, sequence)
        assert await recorded_bytes(cluster) < LIMIT
        follower.restart()
        for sequence in range(21, 24):
            await push_and_pop(leader, sequence)
        assert 5 * ITEM < await recorded_bytes(cluster) < LIMIT

        with pytest.raises(AnswerNotKeptError) as raised:
            await push_and_pop(follower, 3)
        assert raised.value.revision == small.header.revision + 18
        assert (await push_and_pop(follower, 2)).results[1].value == bytes(ITEM)
        assert (await push_and_pop(follower, 100)).results == small.results
        assert await follower.get("count") == "24"

    simulate(scenario)


def test_responses_that_have_left_the_window_do_not_count():
    async def scenario(cluster):
        leader = await cluster.leader()
        for sequence in range(1, 1500, 128):
            await push_and_pop(leader, sequence)
        assert leader.replica.machine.requests.large_bytes == await recorded_bytes(cluster) < 2 * ITEM

    simulate(scenario)


def test_a_burst_keeps_its_responses_for_a_time_and_never_displaces_smaller_ones():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        await push_and_pop(leader, 1)
        lock_sized = await push_and_pop(leader, 2, size=500)
        await recorded_bytes(cluster)
        first = await asyncio.gather(*[push_and_pop(follower, sequence) for sequence in range(3, 43)])
        await recorded_bytes(cluster, 2.5)
        again = await asyncio.gather(*[push_and_pop(leader, sequence) for sequence in range(3, 43)])
        assert [each.results for each in again] == [each.results for each in first]
        assert await recorded_bytes(cluster) < LIMIT
        assert (await push_and_pop(leader, 2)).results == lock_sized.results

    simulate(scenario)


def test_the_limit_of_an_earlier_leader_holds_until_this_version_ends_it():
    async def scenario(cluster):
        leader = await cluster.leader()
        await push_and_pop(leader, 1, size=500)
        for sequence in range(2, 20):
            await push_and_pop(leader, sequence)
            if sequence == 10:
                limit = LimitRecordedResponses(max_bytes=LIMIT)
                await leader.replica.propose_internal(body(LIMIT_RECORDED_RESPONSES, limit.SerializeToString()))
        assert 5 * ITEM < leader.replica.machine.requests.large_bytes < 5 * ITEM + 500
        await recorded_bytes(cluster)
        await push_and_pop(leader, 20)
        assert leader.replica.machine.requests.large_bytes > LIMIT

    simulate(scenario)


def test_the_client_that_fills_the_room_is_held_back_before_its_write(monkeypatch):
    monkeypatch.setattr(response_room, "MAX_BYTES", 20 * ITEM)

    async def scenario(cluster):
        async def pop(request_id, queue=b"large"):
            request = UpdateRequest(changes=[Change(kind=Change.POP, key=queue)])
            return (await call(leader, request, {"raftkv-request-id": request_id})).results[0].value[0]

        leader = await cluster.leader()
        pushes = [Change(kind=Change.PUSH, key=b"large", value=bytes([number]) * ITEM) for number in range(30)]
        await call(leader, UpdateRequest(changes=[*pushes, Change(kind=Change.PUSH, key=b"small", value=b"s")]))
        assert [await pop(f"aa-{number + 1}") for number in range(16)] == list(range(16))
        await recorded_bytes(cluster, 1.5)
        with pytest.raises(TooManyRequestsError):
            await pop("aa-17")
        assert [await pop(f"b{number}-1") for number in range(3)] == list(range(16, 19))
        with pytest.raises(TooManyRequestsError):
            await pop("cc-1")
        assert (await pop("aa-1"), await pop("aa-18", b"small")) == (0, ord("s"))
        await recorded_bytes(cluster)
        assert await pop("aa-17") == 19

    simulate(scenario)


def test_an_acknowledgement_drops_responses():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        for sequence in (1, 2, 3):
            await push_and_pop(leader, sequence)
        await recorded_bytes(cluster)
        follower.restart()
        await push_and_pop(leader, 4, acknowledged=2)
        assert await recorded_bytes(cluster) // ITEM == 2
        assert (await push_and_pop(follower, 3)).results[1].value == bytes(ITEM)
        with suppress(AnswerNotKeptError):
            await push_and_pop(follower, 1)
        assert await follower.get("count") == "4"

    simulate(scenario)


def test_a_user_with_many_clients_leaves_room_for_another_user(monkeypatch):
    monkeypatch.setattr(response_room, "MAX_BYTES", 20 * ITEM)
    request = UpdateRequest(changes=[Change(kind=Change.COMPARE_SET, key=b"k", value=bytes(ITEM))])
    response = UpdateResponse(results=[{"value": bytes(ITEM)}])

    async def scenario(cluster):
        machine = (await cluster.leader()).replica.machine
        machine.requests.leader_drops = True
        room = response_room.ResponseRoom(machine)
        for number in range(16):
            machine.requests.record(b"%d" % number, 1, number, RecordedResponse(response, user="greedy"))
        with pytest.raises(TooManyRequestsError):
            room.check(request, RequestId(client=b"new", sequence=1), "greedy")
        assert room.check(request, RequestId(client=b"new", sequence=1), "other") == ITEM

    simulate(scenario)
