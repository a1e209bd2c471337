"""Grants that are late, or whose first response was lost, under virtual time."""

import asyncio

import pytest

from raftkv.client.transport.channel import CallResult
from raftkv.client.transport.method import LEASE_GRANT, LEASE_TIME_TO_LIVE
from raftkv.errors import Code, DeadlineExceededError, LeaseExistsError, LeaseLostError
from raftkv.pb import rpc
from raftkv_chaos.sim.machine.loop import run
from tests.client.cluster_in_memory import ClusterInMemory


def cluster_with_late_grants(seconds, *, times=1, expired=False):
    """With `expired` they get the response to a retry: the lease exists. It is gone when the client looks it up."""
    cluster = ClusterInMemory(1)
    (node,) = cluster.nodes
    prompt, late = node.unary, [True] * times

    async def unary(call):
        if call.path == LEASE_TIME_TO_LIVE.path:
            return CallResult(Code.OK, "", rpc.LeaseTimeToLiveResponse(TTL=-1).SerializeToString(), ())
        if call.path == LEASE_GRANT.path and late and late.pop():
            call.connected = call.sent = True
            await asyncio.sleep(seconds)
            if expired:
                return CallResult(LeaseExistsError.code, LeaseExistsError.text, b"", ())
        return await prompt(call)

    node.unary = unary
    return cluster


def test_a_lease_that_has_expired_before_its_grant_returns_is_replaced():
    async def main():
        cluster = cluster_with_late_grants(3, expired=True)
        async with cluster.client() as client:
            response = await client.lease_grant(2)
            assert cluster.leases == {response.ID: 2} == {response.ID: response.TTL}

    run(main())


@pytest.mark.parametrize("timeout", [None, 4.0])
def test_the_timeout_of_a_grant_is_for_all_its_requests(timeout):
    async def main():
        async with cluster_with_late_grants(3, times=5, expired=True).client(timeout=5.0) as client:
            began = asyncio.get_running_loop().time()
            with pytest.raises(DeadlineExceededError):
                await client.lease_grant(2, timeout=timeout)
            assert asyncio.get_running_loop().time() - began == pytest.approx(timeout or 5.0)

    run(main())


@pytest.mark.parametrize("expired", [False, True])
def test_a_lease_is_kept_alive_also_if_its_grant_took_longer_than_the_ttl(expired):
    async def main():
        async with cluster_with_late_grants(3, expired=expired).client() as client, client.lease(2) as lease:
            await asyncio.sleep(10)
            lease.check()

    run(main())


def test_a_lease_is_adopted_also_if_its_first_renewal_took_longer_than_the_ttl():
    async def main():
        cluster = ClusterInMemory()
        cluster.leases[7] = 2
        cluster.nodes[0].hang()
        async with cluster.client() as client, client.adopt_lease(7) as lease:
            await asyncio.sleep(10)
            lease.check()

    run(main())


@pytest.mark.parametrize(("lease_id", "times"), [(7, 1), (0, 2)], ids=["chosen id", "late again"])
def test_no_block_begins_with_a_lease_that_may_have_expired(lease_id, times):
    async def main():
        async with cluster_with_late_grants(3, times=times).client() as client:
            with pytest.raises(LeaseLostError, match="took longer than its TTL"):
                await client.lease(2, lease_id=lease_id).open()

    run(main())
