"""Locks, elections and other recipes wait only for their own keys, in the client and in the server."""

import asyncio

import pytest

from raftkv.client import Client
from raftkv.client.transport.method import Method
from raftkv.errors import NotAcquiredError
from raftkv.pb import election, lock
from raftkv_chaos.rigs.server_cluster import ServerCluster

LONG_S = 20
LOCK = Method("/v3lockpb.Lock/Lock", lock.LockResponse)
UNLOCK = Method("/v3lockpb.Lock/Unlock", lock.UnlockResponse)
CAMPAIGN = Method("/v3electionpb.Election/Campaign", election.CampaignResponse)
LEADER = Method("/v3electionpb.Election/Leader", election.LeaderResponse)


@pytest.fixture
async def client(node: ServerCluster):
    async with Client(node.endpoints[0], timeout=LONG_S) as client:
        yield client


async def test_recipes_do_not_wait_for_keys_below_their_names(client: Client) -> None:
    async with client.lease(60) as worker, client.lock("job/8"), client.read_write_lock("job/9").write():
        await client.put("job/step", "17")
        await client.put("job/3", "10.0.0.3", lease=worker.id)
        await client.put("job/worker/3", "10.0.0.3", lease=worker.id)
        async with asyncio.timeout(LONG_S):
            async with client.lock("job", blocking=False):
                pass
            async with client.election("job").campaign("me", blocking=False):
                leader = (await client.call(LEADER, election.LeaderRequest(name=b"job"))).kv
                assert leader.value == b"me"
            theirs = await client.call(LOCK, lock.LockRequest(name=b"job"))
            await client.call(UNLOCK, lock.UnlockRequest(key=theirs.key))
            won = await client.call(CAMPAIGN, election.CampaignRequest(name=b"job", value=b"node-1"))
            await client.lease_revoke(won.leader.lease)


async def test_locks_of_the_lock_service_and_of_the_client_exclude_each_other(client: Client) -> None:
    theirs = await client.call(LOCK, lock.LockRequest(name=b"shared"))
    notified: asyncio.Queue[bytes] = asyncio.Queue()
    ours = client.lock("shared")
    ours.waiting_for = notified.put_nowait
    with pytest.raises(NotAcquiredError):
        await ours.acquire(blocking=False)
    async with asyncio.TaskGroup() as tasks:
        acquiring = tasks.create_task(ours.acquire())
        assert await notified.get() == theirs.key
        await client.call(UNLOCK, lock.UnlockRequest(key=theirs.key))
    await acquiring.result().release()
