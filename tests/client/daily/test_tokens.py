"""After its token has expired, a client authenticates again and repeats the call or stream."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing

import pytest

from raftkv.client import Client
from raftkv_chaos.rigs.server_cluster import ServerCluster

LONG_S = 20
ROOT = {"user": "root", "password": "secret", "timeout": LONG_S}


@pytest.fixture
async def operator(node: ServerCluster) -> AsyncIterator[Client]:
    async with Client(node.endpoints[0], timeout=LONG_S) as client:
        await client.user_add("root", "secret")
        await client.user_grant_role("root", "root")
        await client.auth_enable()
    async with Client(node.endpoints[0], **ROOT) as client:
        yield client
        await client.auth_disable()
        await client.user_delete("root")


async def put(client: Client, lease: int) -> None:
    await client.put("k", "v", lease=lease)


async def renew(client: Client, lease: int) -> None:
    assert (await client.lease_keep_alive(lease)).TTL == 600


async def adopt(client: Client, lease: int) -> None:
    async with client.adopt_lease(lease) as adopted:
        assert adopted.alive


async def watch(client: Client, lease: int) -> None:
    async with client.watch("watched") as changes:
        await client.put("watched", "v", lease=lease)
        assert await changes.next() is not None


async def lock(client: Client, lease: int) -> None:
    async with client.lock(f"lock/{lease}", blocking=False):
        pass


async def save(client: Client, lease: int) -> None:
    assert len([piece async for piece in client.snapshot()]) > 1


async def follow(client: Client, lease: int) -> None:
    async with aclosing(client.rendezvous("job").watch()) as standings:
        assert (await anext(standings)).job == "job"


@pytest.mark.parametrize("act", [put, renew, adopt, watch, lock, save, follow])
async def test_the_first_call_after_the_expiry_of_a_token_succeeds(
    node: ServerCluster, operator: Client, act: Callable[[Client, int], Awaitable[None]]
) -> None:
    async with Client(node.endpoints[0], **ROOT) as client:
        lease = (await client.lease_grant(600)).ID
        await operator.auth_disable()
        await operator.auth_enable()  # no token is good any more
        async with asyncio.timeout(LONG_S):
            await act(client, lease)
        await client.lease_revoke(lease)
