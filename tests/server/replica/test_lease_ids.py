"""Clients may grant an id again as soon as its lease has ended. Nothing that the leader decided about the old lease hits the new one."""

import asyncio
from contextlib import suppress

import pytest

from raftkv.errors import LeaseExistsError
from raftkv.pb import rpc
from raftkv.server.state.command import LEASE_GRANT, LEASE_REVOKE, body
from raftkv_chaos.rigs.leases import Leases
from raftkv_chaos.rigs.replicas import simulate
from tests.campaigns import campaign

ID = 100


def grant(node, ttl, lease_id=ID):
    return node.replica.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=lease_id, TTL=ttl).SerializeToString()))


def revoke(node):
    return node.replica.propose(body(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=ID).SerializeToString()))


async def without_commits(cluster, leader, seconds):
    for node_id in cluster.nodes.keys() - {leader.node_id}:
        cluster.network.cut(node_id, leader.node_id)
    await asyncio.sleep(seconds)
    cluster.network.heal()


def test_a_lease_that_is_granted_right_after_the_expiry_of_its_id_lives():
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await grant(leader, 2)
        while True:
            with suppress(LeaseExistsError):
                await grant(leader, 60)
                break
            await asyncio.sleep(0.01)
        await leases.attach(leader, b"holder", ID)
        assert await leases.renew(leader, ID) == 60
        await asyncio.sleep(campaign(3, 55))
        assert await leader.get("holder") == ""

    simulate(scenario)


@pytest.mark.parametrize("through_leader", [True, False])
def test_an_expiry_does_not_follow_an_unapplied_revocation_and_grant(through_leader):
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        node = leader if through_leader else await cluster.follower()
        await grant(leader, 2)
        await grant(leader, 2, lease_id=7)
        await asyncio.sleep(1.8)
        revoke(node)
        granted = grant(node, 60)
        while leader.replica._raft.status().last_index < leader.replica.commit_index + 2:  # noqa: ASYNC110 (single turns)
            await asyncio.sleep(0)
        await without_commits(cluster, leader, 0.5)
        assert (await granted).TTL == 60
        await asyncio.sleep(1)
        assert leases.has(leader, ID)
        assert not leases.has(leader, 7)

    simulate(scenario)


def test_an_expiry_that_timed_out_is_not_repeated_behind_a_grant():
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await grant(leader, 2)
        await asyncio.sleep(1.9)
        asyncio.get_running_loop().call_later(0.25, grant, leader, 60)
        await without_commits(cluster, leader, 0.7)
        await asyncio.sleep(1)
        assert await leases.renew(leader, ID) == 60

    simulate(scenario, timeout_s=0.25)


def test_a_checkpoint_does_not_shorten_the_next_lease_with_its_id():
    async def scenario(cluster):
        Leases(cluster, checkpoint_interval_s=5.0)
        leader = await cluster.leader()
        await grant(leader, 8)
        await asyncio.sleep(4.8)
        revoke(leader)
        granted = grant(leader, 600)
        await without_commits(cluster, leader, 0.5)
        await granted
        await asyncio.sleep(1)
        assert leader.replica.machine.lessor.leases[ID].remaining_s == 0

    simulate(scenario)


def test_grants_that_wait_for_an_id_do_not_delay_its_expiry():
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await grant(leader, 2)
        await asyncio.sleep(1.8)
        early = grant(leader, 60)
        asyncio.get_running_loop().call_later(0.4, grant, leader, 30)
        await without_commits(cluster, leader, 0.5)
        with pytest.raises(LeaseExistsError):
            await early
        await asyncio.sleep(0.2)
        assert await leases.renew(leader, ID) == 30

    simulate(scenario)


def test_a_deposed_leader_survives_a_grant_whose_id_was_revoked_within_a_snapshot():
    async def scenario(cluster):
        leases, old = Leases(cluster), await cluster.leader()
        await leases.grant(old, ID, 60)
        await asyncio.sleep(0.1)
        leases.lessors[old.node_id].stop()  # all that follows may reach a paused process between two of its ticks
        cluster.network.isolate(old.node_id)
        await asyncio.sleep(3)
        new = await cluster.leader()
        await revoke(new)
        for number in range(30):
            await new.put("k", str(number))
        cluster.network.heal()
        await cluster.agree()
        await grant(new, 60)
        await cluster.agree()
        assert leases.has(old, ID)

    simulate(scenario, snapshot_count=5, catch_up_entries=2)
