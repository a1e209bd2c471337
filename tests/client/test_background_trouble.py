"""Holds, caches and observers while the cluster refuses them, and afterwards, under virtual time."""

import asyncio
import gc
from contextlib import AsyncExitStack, aclosing

import pytest

from raftkv.client import ElectorStatus
from raftkv.client.transport.method import TXN
from raftkv.errors import PermissionDeniedError, QuotaExceededError, RequestError, TooManyOperationsError, TooManyRequestsError
from raftkv.pb import rpc
from tests.client.refusing_cluster import RefusingCluster
from tests.client.simulated import BOTH, DENIED, simulate, values
from tests.recipes.memory_cluster import spawn

OVER_QUOTA = QuotaExceededError(QuotaExceededError.START)


@pytest.mark.parametrize(("refusal", "scope"), [(DENIED, "watches"), (TooManyRequestsError(), "the stream of watches")])
def test_a_hold_that_cannot_watch_stays_and_reads_its_key(refusal, scope, caplog):
    async def scenario(cluster, client):
        held = await client.lock("x", ttl=6).acquire()
        with cluster.refusing(refusal, scope):
            await asyncio.sleep(60)
            assert not held.lost.is_set()
            assert caplog.text.count("cannot watch its key") == 1
            cluster.delete(held.key)
            await asyncio.sleep(2)
            assert held.lost_reason == "its key was deleted"

    simulate(scenario)


def test_refusals_shorter_than_the_ttl_end_no_hold_however_many_they_are():
    async def scenario(cluster, client):
        async with client.lock("x", ttl=6):
            for _ in range(5):
                await asyncio.sleep(1.5)
                with cluster.refusing(DENIED, BOTH):
                    await asyncio.sleep(5.95)

    simulate(scenario)


def test_a_hold_is_lost_after_a_ttl_of_refusals_and_its_key_goes_when_they_end():
    async def scenario(cluster, client):
        held = await client.lock("x", ttl=6).acquire()
        await asyncio.sleep(1)
        with cluster.refusing(DENIED, BOTH):
            await asyncio.sleep(6.2)
            assert "neither watched nor read for 6 s: etcdserver: permission denied" in held.lost_reason
            await asyncio.sleep(60)
        await asyncio.sleep(1.1)
        assert not cluster.keys()

    simulate(scenario)


def test_a_refused_release_raises_and_deletes_the_key_later():
    async def scenario(cluster, client):
        held = await client.lock("x").acquire()
        with cluster.refusing(DENIED, BOTH), pytest.raises(PermissionDeniedError):
            await held.release()
        await asyncio.sleep(1)
        assert not cluster.keys()

    simulate(scenario)


def test_an_elector_whose_resignation_is_refused_logs_that_once_and_deletes_the_key_later(caplog):
    async def scenario(cluster, client):
        elector = client.elector("x")
        await elector.start()
        await asyncio.sleep(1)
        assert cluster.keys()
        with cluster.refusing(DENIED, BOTH):
            await elector.stop()
        await asyncio.sleep(1)
        assert not cluster.keys()

    simulate(scenario)
    gc.collect()
    assert caplog.text.count("cannot delete the key") == 1
    assert "never retrieved" not in caplog.text


def test_an_elector_that_is_always_refused_leaves_no_tasks_behind():
    async def scenario(cluster, client):
        async with client.lock("y"):
            pass
        with cluster.refusing(DENIED, BOTH):
            async with client.elector("x"):
                await asyncio.sleep(100)
                assert len(asyncio.all_tasks()) < 20

    simulate(scenario)


@pytest.mark.parametrize("scope", ["watches", BOTH])
def test_copies_are_stale_during_each_refusal_and_log_it_once(scope, caplog):
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache, client.party("x").observer() as party, client.live_config("x/") as config:
            for _ in range(2):
                await asyncio.sleep(2)
                assert (cache.stale, party.stale, config.connected) == (False, False, True)
                caplog.clear()
                with cluster.refusing(DENIED, scope):
                    for _ in range(100):
                        await asyncio.sleep(0.1)
                        assert (cache.stale, party.stale, config.connected) == (True, True, False)
                assert len(caplog.records) == 3
        assert cache.stale

    simulate(scenario)


def test_a_cache_is_stale_while_the_cluster_is_unreachable():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache:
            await asyncio.sleep(1)
            for node in cluster.nodes:
                node.become_silent()
            await asyncio.sleep(1)
            assert cache.stale

    simulate(scenario)


def test_the_waits_of_a_cache_raise_a_refusal_and_the_program_may_open_it_again():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache, aclosing(cache.changes()) as changes:
            await anext(changes)
            with cluster.refusing(DENIED, BOTH):
                for wait in (anext(changes), cache.wait_for(100)):
                    with pytest.raises(PermissionDeniedError):
                        await wait
            await cache.open()
            await cache.wait_for(cluster.put(b"x/a"))
            assert (list(cache), cache.stale) == ([b"x/a"], False)

    simulate(scenario)


def test_a_program_may_open_a_refused_cache_again_after_it_has_recovered():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache:
            with cluster.refusing(DENIED, BOTH), pytest.raises(PermissionDeniedError):
                await cache.wait_for(100)
            await asyncio.sleep(5)
            await cache.open()
            await cache.wait_for(cluster.put(b"x/a"))
            with pytest.raises(RuntimeError, match="the cache is open"):
                await cache.open()

    simulate(scenario)


def test_a_cache_that_is_opened_again_too_early_raises_the_refusal_and_still_recovers():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache, aclosing(cache.diffs()) as diffs:
            await anext(diffs)
            following = spawn(anext(diffs))
            with cluster.refusing(DENIED, BOTH):
                for call in (cache.wait_for(100), cache.open(), cache.wait_for(100)):
                    with pytest.raises(PermissionDeniedError):
                        await call
            cluster.put(b"x/a", b"new")
            assert values(await following) == ([b"new"], [], [])

    simulate(scenario)


def test_a_wait_for_a_revision_of_other_keys_returns_and_is_no_change():
    async def scenario(cluster, client):
        cluster.put(b"x/a")
        async with client.tree_cache("x/") as cache, aclosing(cache.changes()) as changes:
            await anext(changes)
            following = spawn(anext(changes))
            await cache.wait_for(cluster.put(b"other"), timeout=0.1)
            await asyncio.sleep(1)
            cluster.put(b"x/b")
            assert list((await following).entries) == [b"x/a", b"x/b"]

    simulate(scenario)


@pytest.mark.parametrize("change", ["put", "delete"])
def test_a_wait_does_not_return_before_a_late_event(change):
    async def scenario(cluster, client):
        cluster.act_as_etcd()  # whose progress notifications overtake events
        cluster.put(b"x/a")
        async with client.tree_cache("x/") as cache:
            await asyncio.sleep(1)
            cluster.only().muted = True
            getattr(cluster, change)(b"x/a")
            with pytest.raises(TimeoutError):
                await cache.wait_for(cluster.put(b"other"), timeout=5)

    simulate(scenario)


def test_events_from_before_a_confirmed_revision_do_not_take_the_cache_back():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache:
            await asyncio.sleep(1)
            cluster.only().muted = True
            late = cluster.put(b"x/short-lived")
            await cache.wait_for(cluster.delete(b"x/short-lived"))
            cluster.only().muted = False
            cluster.send_to_all(late)
            await asyncio.sleep(1)
            assert (len(cache), cache.revision) == (0, late + 1)

    simulate(scenario)


def test_a_pass_over_items_or_values_sees_one_state():
    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache, client.live_config("x/") as config:
            for view in (cache.items(), cache.values(), config.items(), config.values()):
                cluster.put(b"x/a")
                cluster.put(b"x/b")
                await asyncio.sleep(1)
                seen = 0
                for _ in view:
                    seen += 1
                    cluster.delete(b"x/a", b"x/b")
                    await asyncio.sleep(1)
                assert (seen, list(view)) == (2, [])

    simulate(scenario)


def test_settings_are_read_again_from_a_new_cluster_with_the_same_revision():
    async def scenario(cluster, client):
        cluster.put(b"x/a", b"old")
        async with client.live_config("x/") as config:
            await asyncio.sleep(1)
            anew = RefusingCluster()
            cluster.store = anew.store
            cluster.restore(anew.put(b"x/a", b"new"), cluster_id=8)
            await asyncio.sleep(2)
            assert dict(config) == {"a": "new"}

    simulate(scenario)


@pytest.mark.parametrize("kind", ["cache", "observer"])
def test_diffs_report_what_differs_from_the_readers_last_state_also_across_a_reload(kind):
    async def scenario(cluster, client):
        def put(lease, value):
            cluster.leases[lease] = 10
            cluster.put(b"x/%x" % lease, value, lease)

        for lease, value in enumerate([b"stays", b"old", b"goes"], start=1):
            put(lease, value)
        async with client.tree_cache("x/") if kind == "cache" else client.party("x").observer() as copy:
            diffs = copy.diffs()
            assert values(await anext(diffs)) == ([b"stays", b"old", b"goes"], [], [])
            following = spawn(anext(diffs))
            with cluster.refusing(DENIED, BOTH):
                put(2, b"new")
                put(4, b"comes")
                put(5, b"comes and goes")
                cluster.delete(b"x/3", b"x/5")
                cluster.compact()
                await asyncio.sleep(3)
            assert values(await following) == ([b"comes"], [b"new"], [b"goes"])
            following = spawn(anext(diffs, "the end"))
            await asyncio.sleep(30)
        assert await following == "the end"

    simulate(scenario)


@pytest.mark.parametrize("refusal", [DENIED, QuotaExceededError(QuotaExceededError.START), TooManyOperationsError()])
def test_a_refusal_of_a_shared_read_ends_only_the_hold_that_it_concerns(refusal):
    async def scenario(cluster, client):
        def respond(call, respond=cluster.respond):
            if b"refused/" in call.body:
                raise refusal
            return respond(call)

        holds = [await client.lock(name, ttl=6).acquire() for name in ("a", "refused", "b")]
        cluster.respond = respond
        with cluster.refusing(DENIED, "watches"):
            await asyncio.sleep(30)
            assert [each.lost.is_set() for each in holds] == [False, True, False]

    simulate(scenario)


def test_shared_reads_keep_the_limit_on_operations_and_report_each_change_within_a_second():
    async def scenario(cluster, client):
        holds = [await client.lock(f"l{number}").acquire() for number in range(130)]
        with cluster.refusing(DENIED, "watches"):
            await asyncio.sleep(3)
            cluster.delete(holds[-1].key)
            cluster.put(holds[7].key + b"+hand-over", b"5")
            await asyncio.sleep(1.05)
            assert [each for each in holds if each.lost.is_set()] == [holds[-1]]
            assert [each for each in holds if each.hand_over_requested.is_set()] == [holds[7]]
        assert max(len(rpc.TxnRequest.FromString(call.body).success) for call in cluster.calls if call.path == TXN.path) == 128

    simulate(scenario)


def test_a_server_that_restarts_is_removed_only_with_its_last_seat():
    async def scenario(_cluster, client):
        party = client.party("x")
        old = await party.join("address").acquire()
        async with party.observer() as servers, aclosing(servers.diffs(identity=lambda member: member.data)) as diffs:
            assert values(await anext(diffs)) == ([b"address"], [], [])
            new = await party.join("address").acquire()
            assert values(await anext(diffs)) == ([], [b"address"], [])
            following = spawn(anext(diffs))
            await old.release()
            await asyncio.sleep(30)
            assert not following.done()
            await new.release()
            assert values(await following) == ([], [], [b"address"])

    simulate(scenario)


@pytest.mark.parametrize(("count", "late_s"), [(1, 1.1), (15, 8)])
def test_caches_over_the_watch_quota_share_one_rate_of_requests_and_still_follow(count, late_s):
    async def scenario(cluster, client):
        async with AsyncExitStack() as stack:
            stack.enter_context(cluster.refusing(OVER_QUOTA, "watches"))
            caches = [await stack.enter_async_context(client.tree_cache("x/")) for _ in range(count)]
            for second in range(20):
                cluster.calls = []
                cluster.put(b"x/%d" % second)
                await asyncio.sleep(1)
                assert len(cluster.calls) <= 8
            cluster.put(b"x/last")
            await asyncio.sleep(late_s)
            assert all("x/last" in cache for cache in caches)

    simulate(scenario)


def test_a_wait_for_other_keys_is_prompt_if_no_progress_notification_arrives(monkeypatch):
    """A server sends none beside a watch from a future revision."""

    async def scenario(cluster, client):
        async with client.tree_cache("x/") as cache:
            await asyncio.sleep(1)
            monkeypatch.setattr(cache._open_watch, "request_progress", lambda: True)
            await cache.wait_for(cluster.put(b"other"), timeout=0.1)

    simulate(scenario)


def test_standby_electors_over_the_watch_quota_keep_their_keys_and_take_over_in_order():
    async def scenario(cluster, client):
        async with AsyncExitStack() as stack:
            stack.enter_context(cluster.refusing(OVER_QUOTA, "watches"))
            electors = [await stack.enter_async_context(client.elector("x")) for _ in range(25)]
            await asyncio.sleep(1)
            revision = cluster.revision
            await asyncio.sleep(10)
            assert (cluster.revision, len(cluster.keys())) == (revision, 25)
            await electors[0].stop()
            await asyncio.sleep(3)
            assert [each.status.state for each in electors] == ["stopped", "leader", *["candidate"] * 23]
            with pytest.raises(RequestError, match="quota"):
                await client.election("x").campaign().acquire()

    simulate(scenario)


@pytest.mark.parametrize("attribute", ["status", "leadership"])
def test_a_reader_delays_a_hand_over_unless_it_reads_the_status(attribute):
    async def scenario(cluster, client):
        async with client.elector("x") as first, client.elector("x") as second:
            await asyncio.sleep(1)
            token = getattr(first, attribute).token
            (key,) = (key for key, each in cluster.keys().items() if each.create_revision == token)
            cluster.put(key + b"+hand-over", b"30")
            await asyncio.sleep(0.5)
            assert first.status == (ElectorStatus("candidate") if attribute == "status" else ElectorStatus("stopping", token))
            assert second.status.is_leader == (attribute == "status")

    simulate(scenario)
