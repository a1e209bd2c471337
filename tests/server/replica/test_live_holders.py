"""A holder that renews in time keeps its lease, whatever other clients and the leader's disk do."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from raftkv.errors import RequestError
from raftkv.server.replica.renewals import BoundStream
from raftkv_chaos.rigs.leases import Leases
from raftkv_chaos.rigs.replicas import simulate, until


@pytest.mark.parametrize("promise", ["plain keepalive", "ended stream", "longer grace", "earlier leader", "earlier process"])
def test_a_closed_connection_does_not_shorten_what_another_renewal_was_promised(promise):
    async def scenario(cluster):
        leases, leader, node = Leases(cluster), await cluster.leader(), await cluster.follower()
        await leases.grant(leader, 7, 20)
        holder, other = None if promise == "plain keepalive" else BoundStream(20_000), BoundStream(0)
        renewed_at = cluster.now()
        await leases.renewals[(leader if promise == "earlier leader" else node).node_id].renew(7, holder)
        if promise == "ended stream":
            leases.renewals[node.node_id].release(holder)
        elif promise == "earlier leader":
            await leader.replica.transfer_leadership()
        elif promise == "earlier process":
            leases.restart(node)
        elif promise == "longer grace":
            leases.renewals[node.node_id].disconnected(holder)
        await asyncio.sleep(1)
        await leases.renewals[node.node_id].renew(7, other)
        leases.renewals[node.node_id].disconnected(other)
        assert 20 <= await leases.expiry(7, [leader]) - renewed_at < 23

    simulate(scenario)


def test_a_renewal_does_not_wait_for_long_reads():
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await leases.grant(leader, 7, 10)
        loop, looks = asyncio.get_running_loop(), iter(range(10**9))
        leader.replica._clock.now = lambda: loop.time() + 0.0001 * next(looks)
        lists = [leader.replica.read_local(lambda: (None for _ in range(200))) for _ in range(500)]
        loop.call_soon = partial(loop.call_later, 0.001)
        assert await leases.renew(leader, 7) == 10
        assert not any(reply.done() for reply in lists)

    simulate(scenario)


@pytest.mark.parametrize("slow", ["leader", "all"])
def test_slow_disks_end_no_renewed_lease_and_only_a_slower_leader_hands_over(slow):
    async def scenario(cluster):
        leases, leader, follower = Leases(cluster), await cluster.leader(), await cluster.follower()
        await leases.grant(leader, 7, 2)
        await asyncio.sleep(0.5)
        for node in [leader] if slow == "leader" else cluster.nodes.values():
            node.storage._call_soon = partial(asyncio.get_running_loop().call_later, 4.5)
        for _ in range(30):
            follower.put("key", "value")
            await asyncio.sleep(0.6)
            assert await leases.renew(follower, 7) == 2
        assert leader.replica.is_leader == (slow == "all")

    simulate(scenario)


def test_a_lease_does_not_expire_while_its_renewal_waits_for_a_long_entry():
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await leases.grant(leader, 7, 2)
        await leases.grant(leader, 8, 2)
        raft = leader.replica._raft
        raft._node.log.applied -= 1  # Raft returns no further entries until this one is applied
        await (await cluster.follower()).put("key", "value")
        with suppress(RequestError):
            await leases.renew(leader, 7)
        raft.applied_to(leader.replica.machine.applied_index)
        await until(lambda: not leases.has(leader, 8))
        assert await leases.renew(leader, 7) == 2

    simulate(scenario)
