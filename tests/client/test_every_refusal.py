"""Each long-lived object of the client meets each refusal for a few seconds. Then it is right again, or its user has got an error."""

import asyncio
from contextlib import AsyncExitStack, aclosing, suppress

import pytest

from raftkv.errors import BY_TEXT, PermissionDeniedError, QuotaExceededError, RaftKVError, RequestTooLargeError
from raftkv_chaos.sim.machine.loop import run
from tests.campaigns import campaign
from tests.client.refusing_cluster import SCOPES, RefusingCluster
from tests.recipes.memory_cluster import spawn

TTL_S = 10
MAX_CALLS = 150
"""Of one subject, during the 3.5 seconds of a refusal."""
OTHER_LEASE = 0xABC
ALL = sorted(set(BY_TEXT.values()), key=lambda kind: kind.__name__)
ONE_OF_EACH_KIND = [*{(kind.code, kind.retryable): kind for kind in [*ALL, PermissionDeniedError]}.values()]
SUBJECTS = []
subject = SUBJECTS.append
"""Each gets a client, the cluster, and `trouble(action)`, which calls `action` during the refusal and returns well after it."""


async def notices_deletion(held, cluster, trouble):
    await trouble(lambda: cluster.delete(held.key))
    assert held.lost.is_set()


for acquirable in (
    lambda client: client.lock("x"),
    lambda client: client.semaphore("x", 2),
    lambda client: client.election("x").campaign("me"),
    lambda client: client.party("x").join(),
):

    @subject
    async def hold(client, cluster, trouble, acquirable=acquirable):
        await notices_deletion(await acquirable(client).acquire(), cluster, trouble)

    @subject
    async def release(client, _cluster, trouble, acquirable=acquirable):
        held = await acquirable(client).acquire()
        await trouble(held.release)


@subject
async def claim(client, cluster, trouble):
    await client.queue("x").put("item")
    await notices_deletion(await client.queue("x").claim(), cluster, trouble)


@subject
async def waiting_for_a_lock(client, cluster, trouble):
    cluster.put(b"x/abc", lease=OTHER_LEASE)
    waiting = spawn(client.lock("x").acquire())
    await trouble(lambda: cluster.delete(b"x/abc"))
    await waiting.result().release()


@subject
async def waiting_for_an_item(client, cluster, trouble):
    waiting = spawn(client.queue("x").get())
    await trouble(lambda: cluster.put(b"x/items/" + b"0" * 24 + b"-a", b"item"))
    assert waiting.result() == b"item"


@subject
async def waiting_at_a_barrier(client, cluster, trouble):
    await client.barrier("x").hold()
    waiting = spawn(client.barrier("x").wait())
    await trouble(lambda: cluster.delete(*cluster.keys()))
    waiting.result()


@subject
async def leading_elector(client, cluster, trouble):
    async with client.elector("x") as elector:
        await trouble(lambda: cluster.delete(*cluster.keys()))
        assert list(cluster.keys()) == [elector.leadership.key]


@subject
async def waiting_elector(client, cluster, trouble):
    cluster.put(b"x/abc", lease=OTHER_LEASE)
    async with client.elector("x") as elector:
        await trouble(lambda: cluster.delete(b"x/abc"))
        assert list(cluster.keys()) == [elector.leadership.key]


@subject
async def registration(client, cluster, trouble):
    async with client.party("x").register("old") as member:
        await trouble(lambda: member.update("new"))
        is_too_large = isinstance(cluster.refusal, RequestTooLargeError)  # `update` promises to keep the former data then
        assert [each.value for each in cluster.keys().values()] in ([b"new"], [b"old" if is_too_large else b"new"])
        cluster.delete(member.seat.key)
        await asyncio.sleep(2)
        assert list(cluster.keys()) == [member.seat.key]


@subject
async def observer(client, cluster, trouble):
    async with client.party("x").observer() as servers:
        await trouble(lambda: cluster.put(b"x/abc", b"new", OTHER_LEASE))
        assert ([each.data for each in servers.members], servers.stale) == ([b"new"], False)


@subject
async def tree_cache(client, cluster, trouble):
    async with client.tree_cache("x/") as cache:
        await trouble(lambda: cluster.put(b"x/a", b"new"))
        assert dict(cache) == {b"x/a": b"new"}


@subject
async def live_config(client, cluster, trouble):
    async with client.live_config("x/") as config:
        await trouble(lambda: cluster.put(b"x/a", b"new"))
        assert (dict(config), config.connected) == ({"a": "new"}, True)


@subject
async def lease(client, cluster, trouble):
    async with client.lease(TTL_S) as held:
        await trouble(lambda: None)
        assert held.alive
        del cluster.leases[held.id]
        await asyncio.sleep(TTL_S / 2)
        assert held.lost.is_set()


@subject
async def watch(client, cluster, trouble):
    async with client.watch("x") as changes:
        await trouble(lambda: cluster.put(b"x", b"new"))
        assert (await changes.next(timeout=1)).events[0].kv.value == b"new"


for stream in (lambda client: client.party("x").watch(), lambda client: client.election("x").observe()):

    @subject
    async def following(client, cluster, trouble, stream=stream):
        async def until_new():
            async with aclosing(stream(client)) as states:
                while "new" not in repr(await anext(states)):
                    pass

        reading = spawn(until_new())
        await trouble(lambda: cluster.put(b"x/abc", b"new", OTHER_LEASE))
        reading.result()


async def outlast(use, refusal, scope):
    cluster = RefusingCluster()
    cluster.leases[OTHER_LEASE] = TTL_S

    async def trouble(action):
        await asyncio.sleep(1)
        calls = len(cluster.calls)
        with cluster.refusing(refusal(), scope):
            await asyncio.sleep(1.5)
            acting = spawn(result) if asyncio.iscoroutine(result := action()) else None
            await asyncio.sleep(2)
        assert len(cluster.calls) - calls < MAX_CALLS, "it does not back off"
        await asyncio.sleep(TTL_S / 2)
        if acting is not None:
            acting.result()

    async with cluster.client() as client:
        with suppress(RaftKVError):
            await use(client, cluster, trouble)
        await asyncio.sleep(1)
        assert not [key for key, each in cluster.keys().items() if each.lease not in {0, OTHER_LEASE}], "it blocks others"


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("use", SUBJECTS, ids=[f"{number}-{use.__name__}" for number, use in enumerate(SUBJECTS)])
def test_it_is_right_again_or_has_raised_an_error(use):
    for refusal in campaign(ONE_OF_EACH_KIND, ALL):
        for scope in SCOPES:
            try:
                run(outlast(use, refusal, scope))
            except Exception as error:
                error.add_note(f"{refusal.__name__} for {scope}")
                raise


CROWDS = {
    "locks": lambda client: [client.lock(f"l{number}", ttl=60 + number % 2) for number in range(60)],
    "seats": lambda client: [client.party("p", ttl=60).join(bytes(10_000)) for _ in range(60)],
    "cache": lambda client: [client.tree_cache("x/")],
    "settings": lambda client: [client.live_config("x/")],
}


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("crowd", CROWDS)
@pytest.mark.parametrize("scope", ["watches", "the stream of watches", "calls and watches"])
def test_a_refusal_that_lasts_costs_few_requests_and_bytes(crowd, scope):
    async def main():
        cluster = RefusingCluster()
        for number in range(100):
            cluster.put(b"x/%d" % number, bytes(10_000))
        async with cluster.client() as client, AsyncExitStack() as stack:
            with cluster.refusing(over_quota, "watches"):
                for each in CROWDS[crowd](client):
                    await stack.enter_async_context(each)
                    await asyncio.sleep(0.03)
            with cluster.refusing(over_quota, scope):
                await asyncio.sleep(3)
                cluster.calls, cluster.sent_bytes = [], 0
                for second in range(10):
                    cluster.put(b"x/%d" % second)
                    await asyncio.sleep(1)
                calls, sent_bytes = len(cluster.calls), cluster.sent_bytes
        assert calls <= 40
        assert sent_bytes < 100_000

    over_quota = QuotaExceededError(QuotaExceededError.START)
    run(main())
