"""How a tree cache loads, confirms revisions and catches up, under virtual time."""

import asyncio
from contextlib import aclosing, nullcontext

import pytest

from raftkv.pb import rpc
from raftkv.recipes import states
from raftkv.recipes.requests import put, txn
from raftkv.server.state.mvcc.sliced_work import finish
from tests.client.refusing_cluster import RefusingCluster
from tests.client.simulated import BOTH, DENIED, simulate, values
from tests.recipes.memory_cluster import spawn


def test_a_wait_for_a_write_elsewhere_reads_nothing_from_raftkv():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache:
            cluster.calls.clear()
            for _ in range(3):
                await cache.wait_for(cluster.put(b"other"), timeout=0.03)
            assert not cluster.calls

    simulate(scenario)


@pytest.mark.parametrize("cluster_id", [7, 8])
@pytest.mark.parametrize("refused", [False, True])
def test_a_wait_after_a_restore_returns_with_the_write(cluster_id, refused):
    async def scenario(cluster, client):
        for _ in range(10):
            cluster.put(b"x/lost")
        async with client.tree_cache("x/") as cache:
            with cluster.refusing(DENIED, BOTH) if refused else nullcontext():
                await asyncio.sleep(3)
                cluster.store = RefusingCluster().store
                cluster.restore(1, cluster_id=cluster_id)
                await asyncio.sleep(0.001)
            written = cluster.put(b"x/new")
            if refused:
                await asyncio.sleep(3)  # until then, the wait raises the refusal
            await cache.wait_for(written)
            assert list(cache) == [b"x/new"]

    simulate(scenario)


@pytest.mark.parametrize("timeout", [None, 0, pytest.param(1e-30, id="over within one turn"), 0.01])
def test_a_wait_for_a_revision_that_the_copy_has_returns_during_a_refusal_and_an_outage(timeout):
    async def scenario(cluster, client):
        written = cluster.put(b"x/a")
        async with client.tree_cache("x/") as cache, asyncio.timeout(3):
            with cluster.refusing(DENIED, BOTH):
                await asyncio.sleep(1)
                await cache.wait_for(written, timeout=timeout)
            for node in cluster.nodes:
                node.become_silent()
            await asyncio.sleep(1)
            await cache.wait_for(written, timeout=timeout)
        await cache.wait_for(written, timeout=timeout)

    simulate(scenario)


def test_it_is_stale_until_it_has_the_revision_of_its_reconnection():
    async def scenario(cluster, client):
        cluster.act_as_etcd()
        async with client.tree_cache("x/") as cache:
            await asyncio.sleep(1)
            cluster.only().break_stream()
            missed = cluster.put(b"x/a")
            cluster.put(b"other")
            late = cluster.history.pop(missed)
            await asyncio.sleep(5)
            assert cache.stale
            cluster.history[missed] = late
            cluster.send_to_all(missed)
            await asyncio.sleep(1.1)
            assert (cache.stale, list(cache)) == (False, [b"x/a"])

    simulate(scenario)


def test_a_cache_that_may_read_but_not_watch_gets_each_change():
    async def scenario(cluster, client):
        for key in (b"x/stays", b"x/changes", b"x/goes"):
            cluster.put(key)
        with cluster.refusing(DENIED, "watches"):
            async with client.tree_cache("x/") as cache:
                cluster.put(b"x/changes", b"new")
                cluster.put(b"x/comes")
                cluster.delete(b"x/goes")
                await asyncio.sleep(1.1)
                assert (cache.stale, cache.snapshot()) == (True, (cluster.revision, cluster.keys()))

    simulate(scenario)


def test_a_key_that_came_and_went_is_a_change_but_no_diff():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache, aclosing(cache.changes()) as changes, aclosing(cache.diffs()) as diffs:
            await anext(changes), await anext(diffs)
            cluster.put(b"x/a")
            deleted = cluster.delete(b"x/a")
            await cache.wait_for(deleted)
            assert (await anext(changes)).revision == deleted
            following = spawn(anext(diffs))
            await asyncio.sleep(1)
            cluster.put(b"x/b", b"next")
            assert values(await following) == ([b"next"], [], [])

    simulate(scenario)


def test_a_diff_compares_only_what_has_changed(monkeypatch):
    compared, diff = [], states.diff
    monkeypatch.setattr(states, "diff", lambda before, after: compared.append(len(after)) or diff(before, after))

    async def scenario(cluster, client):
        for number in range(100):
            cluster.put(b"x/%d" % number)
        async with client.tree_cache("x/") as cache, aclosing(cache.diffs()) as diffs:
            await anext(diffs)
            cluster.put(b"x/7", b"new")
            assert values(await anext(diffs)) == ([], [b"new"], [])

    simulate(scenario)
    assert compared == [100, 1]


@pytest.mark.parametrize("compacts", [False, True])
def test_all_pages_are_of_one_revision(compacts):
    async def scenario(cluster, client):
        def respond(call, respond=cluster.respond):
            if len(cluster.calls) == 1:
                cluster.delete(b"x/0000", b"x/1099")
                if compacts:
                    finish(cluster.store.compact(rpc.CompactionRequest(revision=cluster.revision)))
            return respond(call)

        cluster.txn(txn([], [put(b"x/%04d" % number, b"") for number in range(1100)]))
        cluster.respond = respond
        async with client.tree_cache("x/") as cache:
            assert (cache.revision, len(cache)) == ((3, 1098) if compacts else (2, 1100))

    simulate(scenario)
