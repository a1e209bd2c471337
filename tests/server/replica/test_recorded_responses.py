"""The responses that are kept for retries are bounded in bytes, alike on all members."""

import asyncio

import pytest

from raftkv.errors import AnswerNotKeptError
from raftkv.pb.command import RequestId
from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader import recorded_responses
from raftkv.server.state.command import UPDATE, body
from raftkv.server.storage.engine import Table
from raftkv_chaos.rigs.replicas import simulate

ITEM = 10_000
LIMIT = 55_000


@pytest.fixture(autouse=True)
def low_limit(monkeypatch):
    monkeypatch.setattr(recorded_responses, "MAX_BYTES", LIMIT)
    monkeypatch.setattr(recorded_responses, "START_BYTES", ITEM)


def push_and_pop(node, sequence, size=ITEM):
    changes = [Change(kind=Change.PUSH, key=b"q", value=bytes(size)), Change(kind=Change.POP, key=b"q")]
    request = UpdateRequest(changes=[*changes, Change(kind=Change.ADD, key=b"count", amount=1)])
    return node.replica.propose(body(UPDATE, request.SerializeToString()), RequestId(client=b"c", sequence=sequence))


async def recorded_bytes(cluster):
    """Gives the leader time to propose the limit. Returns the size of the rows, which must be the same on all members."""
    task = cluster.tasks.create_task(recorded_responses.limit_recorded_responses((await cluster.leader()).replica))
    await asyncio.sleep(5)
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

        with pytest.raises(AnswerNotKeptError):
            await push_and_pop(follower, 3)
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


def test_nothing_is_dropped_while_a_member_has_an_earlier_version():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        follower.restart()
        del follower.replica.peer_rpc._handlers[PeerMethod.NEWEST_COMMAND]
        for sequence in range(1, 11):
            await push_and_pop(leader, sequence)
        assert await recorded_bytes(cluster) > 10 * ITEM
        follower.restart()
        assert await recorded_bytes(cluster) < LIMIT

    simulate(scenario)
