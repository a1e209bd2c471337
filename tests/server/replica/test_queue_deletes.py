"""An update that deletes items of a queue between two pops."""

import asyncio

import pytest

from raftkv.errors import RequestError
from raftkv.pb.update import Change, UpdateRequest
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.state.updates import queue_range
from raftkv_chaos.rigs.replicas import simulate
from tests.server.replica.test_write_costs import call


def test_the_second_pop_finds_the_next_item_or_the_update_is_refused():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        await call(leader, UpdateRequest(changes=[Change(kind=Change.PUSH, key=b"q", value=b"%d" % n) for n in range(5)]))
        items, pop = leader.replica.store.first_keys(*queue_range(b"q"), 3), Change(kind=Change.POP, key=b"q")
        request = UpdateRequest(changes=[pop, *[Change(kind=Change.DELETE, key=item) for item in items[1:]], pop])

        follower.restart()
        del follower.replica.peer_rpc._handlers[PeerMethod.NEWEST_COMMAND]
        await asyncio.sleep(1)
        with pytest.raises(RequestError, match="earlier version"):
            await call(leader, request)

        follower.restart()
        await asyncio.sleep(1)
        assert [result.value for result in (await call(leader, request)).results] == [b"0", b"", b"", b"3"]

    simulate(scenario)
