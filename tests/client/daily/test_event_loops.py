"""Programs create a client at import, and use it in one or several event loops."""

import asyncio
import threading

import pytest

from raftkv.client import Client
from raftkv.errors import ClientClosedError, LostError, RaftKVError
from raftkv_chaos.rigs.server_cluster import ServerCluster

LONG_S = 20


def test_a_client_made_at_import_serves_one_asyncio_run_after_the_other(node: ServerCluster) -> None:
    client = Client(node.endpoints[0], timeout=LONG_S)
    lock = client.lock("loops/lock", blocking=False)

    async def count() -> int:
        async with lock, client.watch("loops/count") as watch, client.lease(60):
            total = await client.counter("loops/count").add()
            assert await watch.next() is not None
            return total

    assert [asyncio.run(count()) for _ in range(3)] == [1, 2, 3]
    asyncio.run(client.close())
    asyncio.run(client.close())
    with pytest.raises(ClientClosedError):
        asyncio.run(client.get("loops/count"))


def test_locks_are_released_when_their_event_loop_ends(node: ServerCluster) -> None:
    client = Client(node.endpoints[0], timeout=LONG_S)
    notified: list[str] = []

    async def acquire() -> tuple:
        held = await client.lock("loops/left", ttl=600, blocking=False).acquire()
        lease = client.lease(600)
        await lease.open()
        held.lost.add_callback(lambda: notified.append("lost"))
        return held, lease

    async def release(held, lease) -> None:
        assert not lease.alive
        await held.release()
        await lease.close()
        with pytest.raises(LostError, match="event loop"):
            held.check()

    for _ in range(2):
        held, lease = asyncio.run(acquire())
        assert notified == []
        asyncio.run(release(held, lease))
        notified.clear()
    assert asyncio.run(client.leases()).leases == []


async def test_a_client_on_two_open_event_loops_is_an_error_with_advice(node: ServerCluster) -> None:
    async with Client(node.endpoints[0], timeout=LONG_S) as client:
        await client.put("loops/two", "")
        refusals: list[str] = []

        def other() -> None:
            for call in (lambda: client.get("loops/two"), client.close):
                with pytest.raises(RaftKVError, match="a Client for each loop") as refused:
                    asyncio.run(call())
                refusals.append(str(refused.value))

        thread = threading.Thread(target=other)
        thread.start()
        await asyncio.to_thread(thread.join)
        assert len(refusals) == 2
        assert await client.get("loops/two") is not None
