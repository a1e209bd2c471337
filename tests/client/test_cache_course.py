"""The start and the end of a tree cache, under virtual time."""

import asyncio
import gc

import pytest

from raftkv_chaos.sim.machine.loop import run
from tests.client.cluster_in_memory import ClusterInMemory, Node


def test_the_close_of_its_client_ends_it_without_a_traceback_in_the_log():
    reported = []

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["message"]))
        async with ClusterInMemory().client() as client:
            await client.tree_cache("a/").open()
            await asyncio.sleep(1.0)
        await asyncio.sleep(1.0)

    run(main())
    gc.collect()
    assert reported == []


@pytest.fixture
def slow_calls(monkeypatch):
    unary = Node.unary

    async def slowly(node, call):
        await asyncio.sleep(0.1)
        return await unary(node, call)

    monkeypatch.setattr(Node, "unary", slowly)


def test_a_close_during_the_first_read_leaves_no_watch(slow_calls):
    async def main():
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            cache = client.tree_cache("a/")
            await asyncio.gather(cache.open(), cache.close())
            cluster.change(b"a/1")
            await asyncio.sleep(1.0)
            assert len(cache) == 0

    run(main())


def test_of_two_opens_at_once_one_is_rejected_so_that_close_ends_all_following(slow_calls):
    async def main():
        async with ClusterInMemory().client() as client:
            cache = client.tree_cache("a/")
            outcomes = await asyncio.gather(cache.open(), cache.open(), return_exceptions=True)
            await cache.close()
            assert [type(each) for each in outcomes] == [type(None), RuntimeError]

    run(main())


def test_a_wait_ends_with_an_error_and_not_as_cancelled_when_the_cache_is_closed():
    async def main():
        async with ClusterInMemory().client() as client:
            async with client.tree_cache("a/") as cache:
                before = asyncio.get_running_loop().create_task(cache.wait_for(100))
                await asyncio.sleep(1.0)
            after = asyncio.get_running_loop().create_task(cache.wait_for(100))
            await asyncio.wait([before, after], timeout=1.0)
            assert [str(each.exception()) for each in (before, after)] == ["the cache is closed"] * 2

    run(main())


def test_the_changes_end_when_the_cache_is_closed():
    async def sizes(cache):
        return [len(snapshot.entries) async for snapshot in cache.changes()]

    async def main():
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            async with client.tree_cache("a/") as cache:
                reading = asyncio.get_running_loop().create_task(sizes(cache))
                await asyncio.sleep(1.0)
                cluster.change(b"a/1")
                await asyncio.sleep(1.0)
            assert await asyncio.wait_for(reading, 1.0) == [0, 1]

    run(main())
