"""Work on a state ends with that state."""

import asyncio

import pytest

from raftkv.errors import UnavailableError
from raftkv.pb import rpc
from raftkv.server.state.command import COMPACT, LEASE_GRANT, body
from raftkv_chaos.rigs.replicas import simulate, until


def take_time(node):
    """Each look at the clock takes a turn's share, and each turn a millisecond, so timers fire between the slices of long work."""
    loop, looks = asyncio.get_running_loop(), iter(range(10**9))
    node.replica._clock.now = lambda: loop.time() + 0.004 * next(looks)
    loop.call_soon = lambda callback, *args, context=None: loop.call_later(0.001, callback, *args, context=context)


async def leave_behind(cluster, leader, follower):
    cluster.network.isolate(follower.node_id)
    for number in range(40):
        await leader.put("later", str(number))


def test_a_snapshot_that_arrives_while_versions_are_deleted_keeps_its_revision(monkeypatch):
    monkeypatch.setattr("raftkv.server.state.mvcc.compaction.STEP_LOOKUPS", 1)
    monkeypatch.setattr("raftkv.server.state.lease.lessor.SLICE_ROWS", 1)

    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        for lease in range(1, 30):
            await leader.replica.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=60).SerializeToString()))
        await asyncio.gather(*[leader.put("key", str(number)) for number in range(900)])
        await cluster.agree()
        await leader.replica.propose(body(COMPACT, rpc.CompactionRequest(revision=900).SerializeToString()))
        size = follower.replica.store.size_in_use
        await until(lambda: follower.replica.store.size_in_use < size)
        await leave_behind(cluster, leader, follower)
        assert follower.replica.store.gc_pending
        take_time(follower)
        cluster.network.heal()
        await cluster.agree()
        assert follower.replica.incoming_snapshots.received
        assert follower.replica.store.revision == leader.replica.store.revision
        await until(lambda: not follower.replica.store.gc_pending)

    simulate(scenario, snapshot_count=10, catch_up_entries=2)


def test_a_long_read_ends_when_a_snapshot_replaces_its_state():
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()

        def read():
            while not follower.replica.incoming_snapshots.received:
                assert not follower.replica.incoming_snapshots.installing
                yield

        await leave_behind(cluster, leader, follower)
        take_time(follower)
        cluster.network.heal()
        with pytest.raises(UnavailableError, match="installing a snapshot"):
            await follower.replica.read_local(read)
        await cluster.agree()
        assert await follower.replica.read_local(lambda: follower.look("later")) == "39"

    simulate(scenario, snapshot_count=10, catch_up_entries=2)
