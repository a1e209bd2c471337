"""Lazy endpoints leave the grant of the round's lease to another one, and keep the keys as well as any."""

import asyncio
from dataclasses import replace

import pytest

from raftkv.client import Client
from raftkv.errors import LeaseLostError
from raftkv.tcpstore import Namespace, serve
from tests.tcpstore.wire_client import WireClient, connected


async def test_lazy_endpoints_open_and_read_without_log_entries(client: Client, namespace: Namespace, one: WireClient) -> None:
    await one.add(b"/a", 1)
    before = (await client.status()).raftIndex
    for _ in range(20):
        async with Client(client.endpoints, timeout=None) as own, serve(own, namespace, lazy=True) as lazy:
            assert (await lazy.space.wait([b"/a"]))[0].value == b"1"
    assert (await client.status()).raftIndex - before < 10  # the member has a few entries of its own


async def test_lazy_endpoint_grants_the_lease_if_it_is_the_first(client: Client, namespace: Namespace) -> None:
    async with serve(client, namespace, lazy=True) as lazy, connected(lazy.port) as first:
        assert await first.add(b"/a", 1) == 1
    assert [kv.lease for kv in (await client.range(namespace.prefix, prefix=True)).kvs] == [namespace.lease_id]


@pytest.mark.slow
async def test_unused_lazy_endpoint_keeps_the_keys_of_a_closed_one(client: Client, namespace: Namespace) -> None:
    namespace = replace(namespace, ttl_s=3)
    async with serve(client, namespace, lazy=True) as lazy:
        async with Client(client.endpoints, timeout=None) as own, serve(own, namespace) as first:
            await first.space.add(b"/a", 1)
        put = await client.put("expires later", "", lease=(await client.lease_grant(namespace.ttl_s)).ID)
        async with client.watch("expires later", start_revision=put.header.revision + 1) as watch:
            await anext(aiter(watch))
        assert await lazy.space.check([b"/a"])


@pytest.mark.slow
async def test_lazy_endpoint_that_has_only_read_ends_with_the_lease(client: Client, namespace: Namespace) -> None:
    namespace = replace(namespace, ttl_s=4)
    async with serve(client, namespace) as first:
        await first.space.add(b"/a", 1)
    with pytest.RaisesGroup(LeaseLostError, flatten_subgroups=True):
        async with serve(client, namespace, lazy=True) as lazy:
            assert await lazy.space.check([b"/a"])
            await client.lease_revoke(namespace.lease_id)
            await asyncio.Event().wait()
