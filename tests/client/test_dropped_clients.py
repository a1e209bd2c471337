"""Clients that their program never closes."""

import asyncio
import gc

import pytest

from raftkv.client import BlockingClient
from tests.client.scripted import ScriptedServer

pytestmark = pytest.mark.builtin_transport


async def test_a_dropped_client_closes_its_connection_and_a_kept_one_does_not():
    async with ScriptedServer(lambda request: request.respond(b"")) as server, asyncio.timeout(20):
        kept = BlockingClient(server.endpoint)
        await asyncio.to_thread(lambda: BlockingClient(server.endpoint).get("a"))
        await asyncio.to_thread(kept.get, "a")
        while not server.connections[0].transport.is_closing():
            await asyncio.to_thread(gc.collect)
        assert not server.connections[1].transport.is_closing()
        await asyncio.to_thread(kept.close)
