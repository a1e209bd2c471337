"""No client keeps a lease alive without renewing it, whatever it sends."""

import asyncio
from collections import deque
from contextlib import suppress
from functools import partial

import pytest

from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv.server.raft.config import Config
from raftkv.server.state.auth.store import AuthInfo
from raftkv_chaos.rigs import replicas
from raftkv_chaos.rigs.leases import Leases
from raftkv_chaos.rigs.replicas import simulate
from tests.server.state.auth.served import Served, change, lagging_member, set_up

ID = 100


def slow_down(network):
    """Delays each message by 50 ms."""
    deliver, frames = network._deliver, deque()

    def delay(frame):
        frames.append(frame)
        asyncio.get_running_loop().call_later(0.05, lambda: deliver(frames.popleft()))

    network._deliver = delay


async def repeat(request, after_s):
    await asyncio.sleep(after_s)
    while True:
        with suppress(RequestError):
            await request()
        await asyncio.sleep(0.01)


async def survives(leader, requests):
    """Whether the lease of two seconds still exists after four, while clients repeat each of these requests."""
    leases = leader.replica.machine.lessor.leases
    granted = leases[ID]
    async with asyncio.TaskGroup() as tasks:
        clients = [tasks.create_task(repeat(request, 1.5 + 0.017 * number)) for number, request in enumerate(requests)]
        await asyncio.sleep(4)
        for client in clients:
            client.cancel()
        return leases.get(ID) is granted


@pytest.mark.interpreted
def test_a_user_who_may_not_revoke_a_lease_cannot_delay_its_expiry():
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await leases.grant(leader, ID, 2)
        await leases.attach(leader, b"of another user", ID)
        await set_up(leader)
        slow_down(cluster.network)
        call = Served(leader).call
        revoke = partial(call, "Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=ID), "rw")
        grant = partial(call, "Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=ID, TTL=60), "rw")
        assert not await survives(leader, [revoke, grant] * 3)

    simulate(scenario)


@pytest.mark.interpreted
def test_a_lagging_member_does_not_reject_a_revocation_for_a_key_that_is_deleted():
    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        await leases.grant(leader, ID, 60)
        await leases.attach(leader, b"of another user", ID)
        await set_up(leader)
        call = Served(await lagging_member(cluster)).call
        root = AuthInfo("root", leader.replica.machine.auth.revision)
        await change(leader, root, delete_range=rpc.DeleteRangeRequest(key=b"of another user"))
        await call("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=ID), "rw")
        assert not leases.has(leader, ID)

    simulate(scenario)


@pytest.mark.interpreted
@pytest.mark.parametrize("through_leader", [True, False])
def test_a_lease_expires_while_the_leader_has_no_room_for_writes(monkeypatch, through_leader):
    monkeypatch.setattr(replicas, "Config", partial(Config, max_uncommitted_bytes=5000))

    async def scenario(cluster):
        leases, leader = Leases(cluster), await cluster.leader()
        node = leader if through_leader else await cluster.follower()
        await leases.grant(leader, ID, 2)
        slow_down(cluster.network)
        assert not await survives(leader, [partial(node.put, "k", "x" * 1000)] * 20)

    simulate(scenario)
