"""A write is applied once and gets its own response, whatever happens to its member meanwhile."""

import asyncio

import pytest

from raftkv.errors import RequestError, StorageError, UnavailableError
from raftkv_chaos.rigs.replicas import insist, simulate, until
from raftkv_chaos.rigs.requests import get, run


def stored(node, key):
    return run(node.replica.store, get(key.encode())).kvs[0]


def test_concurrent_writes_at_all_members_get_their_own_responses():
    async def scenario(cluster):
        await cluster.leader()
        replies = {node: node.put(f"k{node.node_id}", "v") for node in cluster.nodes.values()}
        for node, reply in replies.items():
            assert (await reply).header.revision == stored(node, f"k{node.node_id}").mod_revision

    simulate(scenario)


def test_a_write_after_a_restart_does_not_get_the_response_of_one_before_it():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        await cluster.agree()
        cluster.network.cut(leader.node_id, follower.node_id)
        follower.put("before", "v")
        await until(lambda: leader.look("before"))
        follower.restart()
        cluster.network.heal()
        assert (await follower.put("after", "v")).header.revision == stored(leader, "before").mod_revision + 1

    simulate(scenario)


def test_a_write_that_a_snapshot_contains_is_not_proposed_again_in_the_next_term():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        await cluster.agree()
        cluster.network.cut(leader.node_id, follower.node_id)
        reply = follower.put("once", "v")
        for _ in range(30):
            await leader.put("other", "v")
            await asyncio.sleep(0.01)
        cluster.network.heal()
        await cluster.agree()
        leader.restart()
        await insist(lambda: follower.put("other", "v"))
        with pytest.raises(RequestError):
            await reply
        assert stored(follower, "once").version == 1

    simulate(scenario, snapshot_count=5, catch_up_entries=2)


@pytest.mark.parametrize("pause_s", [0.0, 0.01, 0.3])
def test_no_write_is_lost_or_repeated_by_a_power_loss_soon_after_it(pause_s):
    async def scenario(cluster):
        node = await cluster.leader()
        for writes in range(1, 12):
            before = node.replica.store.revision
            for _ in range(writes):
                await node.put("k", "v")
            await asyncio.sleep(pause_s)
            node.restart()
            await node.get("k")
            assert node.replica.store.revision == before + writes

    simulate(scenario, count=1, snapshot_count=5, catch_up_entries=0)


def test_a_failed_sync_is_not_repeated_because_the_next_one_would_succeed_without_the_data():
    async def scenario(cluster):
        node = await cluster.leader()
        await node.put("k", "v")
        node.engine.faults.syncs_before_failure = 0
        with pytest.raises(UnavailableError):
            await node.put("k", "w")
        assert isinstance(node.replica.failed.exception(), StorageError)

    simulate(scenario, count=1)
