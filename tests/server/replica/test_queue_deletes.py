"""An update that deletes items of a queue between two pops."""

import asyncio

import pytest

from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.state.updates import queue_range
from raftkv_chaos.rigs.replicas import simulate
from tests.server.replica.calls import call


def test_the_second_pop_finds_the_next_item():
    async def scenario(cluster):
        leader = await cluster.leader()
        await call(leader, UpdateRequest(changes=[Change(kind=Change.PUSH, key=b"q", value=b"%d" % n) for n in range(5)]))
        items, pop = leader.replica.store.first_keys(*queue_range(b"q"), 3), Change(kind=Change.POP, key=b"q")
        request = UpdateRequest(changes=[pop, *[Change(kind=Change.DELETE, key=item) for item in items[1:]], pop])
        assert [result.value for result in (await call(leader, request)).results] == [b"0", b"", b"", b"3"]

    simulate(scenario)


@pytest.mark.parametrize(("length", "deleted", "second"), [(5, 4, b"1"), (5, 2, b"1"), (5, 0, b"1"), (2, 1, b"")])
def test_what_earlier_versions_apply_correctly_works_while_a_member_is_down(length, deleted, second):
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        await call(leader, UpdateRequest(changes=[Change(kind=Change.PUSH, key=b"q", value=b"%d" % n) for n in range(length)]))
        items, pop = leader.replica.store.first_keys(*queue_range(b"q"), length), Change(kind=Change.POP, key=b"q")
        follower.crash()
        await asyncio.sleep(1)
        response = await call(leader, UpdateRequest(changes=[pop, Change(kind=Change.DELETE, key=items[deleted]), pop]))
        assert [result.value for result in response.results] == [b"0", b"", second]

    simulate(scenario)
