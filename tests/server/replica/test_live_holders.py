"""A holder that renews in time keeps its lease, whatever other clients and the leader's disk do."""

import asyncio
from functools import partial

import pytest

from raftkv.pb import rpc
from raftkv.server.replica.renewals import BoundStream
from raftkv.server.state.command import LEASE_REVOKE, body
from raftkv_chaos.rigs.leases import Leases
from raftkv_chaos.rigs.replicas import simulate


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


def begin_long_entry(node):
    """Raft returns no further entries until the returned function is called."""
    raft = node.replica._raft
    raft._node.log.applied -= 1
    return lambda: raft.applied_to(node.replica.machine.applied_index)


def test_a_renewal_overtakes_a_long_entry_but_not_the_grant_or_revocation_of_its_lease():
    async def scenario(cluster):
        leases, leader, follower = Leases(cluster), await cluster.leader(), await cluster.follower()
        await leases.grant(leader, 7, 10)
        await leases.grant(leader, 8, 10)
        end_long_entry = begin_long_entry(leader)
        await follower.replica.propose(body(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=8).SerializeToString()))
        await leases.grant(follower, 9, 10)
        revoked, granted = leases.renewals[leader.node_id].renew(8), leases.renewals[follower.node_id].renew(9)
        await asyncio.sleep(1)
        async with asyncio.timeout(0.2):
            assert await leases.renew(leader, 7) == 10
        end_long_entry()
        assert (await revoked, await granted) == (0, 10)

    simulate(scenario)


def test_renewals_of_ended_leases_do_not_hold_back_their_batch():
    async def scenario(cluster):
        leases, leader, follower = Leases(cluster), await cluster.leader(), await cluster.follower()
        for lease_id, ttl in ((6, 2), (7, 10), (8, 10)):
            await leases.grant(leader, lease_id, ttl)
        end_long_entry = begin_long_entry(leader)
        await follower.replica.propose(body(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=8).SerializeToString()))
        await leases.expiry(6, [follower])
        await leases.grant(follower, 9, 10)
        unknown, expired, live, revoked, granted = map(leases.renewals[follower.node_id].renew, range(5, 10))
        async with asyncio.timeout(0.2):
            assert (await live, await unknown) == (10, 0)
        await asyncio.sleep(1)
        assert not any(each.done() for each in (expired, revoked, granted))
        end_long_entry()
        assert (await expired, await revoked, await granted) == (0, 0, 10)

    simulate(scenario)


def test_a_new_leader_renews_before_it_has_applied_a_long_entry():
    async def scenario(cluster):
        leases, old, new = Leases(cluster, checkpoint_interval_s=15), await cluster.leader(), await cluster.follower()
        await leases.grant(old, 6, 20)
        await asyncio.sleep(14)
        await leases.grant(old, 7, 10)
        await leases.grant(old, 8, 10)
        await cluster.agree()
        end_long_entry = begin_long_entry(new)
        await old.replica.propose(body(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=8).SerializeToString()))
        await asyncio.sleep(2)
        await old.replica.transfer_leadership(new.node_id)
        renewed_at = cluster.now()
        checkpointed, live, revoked = map(leases.renewals[old.node_id].renew, (6, 7, 8))
        async with asyncio.timeout(0.5):
            assert await live == 10
        end_long_entry()
        assert (await checkpointed, await revoked) == (20, 0)
        assert await leases.expiry(7, [new]) >= renewed_at + 10
        assert await leases.expiry(6, [new]) >= renewed_at + 20

    simulate(scenario)
