"""While the cluster is away, every method of the recipes and leases ends within the client's time limit, as `get` does."""

import asyncio
import gc
from contextlib import aclosing
from functools import partial

import pytest

from raftkv.errors import ConnectError, DeadlineExceededError, NotAcquiredError
from raftkv.recipes.held import Token
from raftkv_chaos.sim.machine.loop import run
from tests.client.cluster_in_memory import Node
from tests.client.keys_in_memory import KeysInMemory

LIMIT_S = 2.0
MARGIN_S = 0.2
TTL = 600
"""So long that nothing is lost meanwhile."""

WAYS_TO_BE_AWAY = [Node.become_silent, Node.hang]


async def within_the_limit(work):
    """What it raises, or None."""
    begun = asyncio.get_running_loop().time()
    (error,) = await asyncio.gather(work, return_exceptions=True)
    assert asyncio.get_running_loop().time() - begun <= LIMIT_S + MARGIN_S
    return error if isinstance(error, Exception) else None


async def first_of(stream):
    async with aclosing(stream):
        return await anext(stream)


async def enter(block):
    async with block:
        pass


async def lead(_leadership):
    pass


ASKING = {
    "get": lambda client: client.get("x"),
    "lock": lambda client: client.lock("x").acquire(),
    "lock without waiting": lambda client: client.lock("x", blocking=False).acquire(),
    "lock with a longer limit of its own": lambda client: client.lock("x", timeout=60).acquire(),
    "lock as a block": lambda client: enter(client.lock("x")),
    "locked": lambda client: client.lock("x").locked(),
    "read": lambda client: client.read_write_lock("x").read().acquire(),
    "write": lambda client: client.read_write_lock("x").write(blocking=False).acquire(),
    "semaphore": lambda client: client.semaphore("x", 2).acquire(),
    "semaphore locked": lambda client: client.semaphore("x", 2).locked(),
    "barrier hold": lambda client: client.barrier("x").hold(),
    "barrier release": lambda client: client.barrier("x").release(),
    "barrier wait": lambda client: client.barrier("x").wait(),
    "double barrier": lambda client: client.double_barrier("x", 2).enter(),
    "queue put": lambda client: client.queue("x").put("job"),
    "queue get": lambda client: client.queue("x").get(),
    "queue take": lambda client: enter(client.queue("x").take()),
    "queue claim": lambda client: client.queue("x").claim(timeout=60),
    "queue size": lambda client: client.queue("x").size(),
    "queue qsize": lambda client: client.queue("x").qsize(),
    "dead letters": lambda client: client.queue("x").dead_letters(),
    "requeue": lambda client: client.queue("x").requeue(),
    "counter get": lambda client: client.counter("x").get(),
    "counter add": lambda client: client.counter("x").add(),
    "party join": lambda client: client.party("x").join("me").acquire(),
    "party members": lambda client: client.party("x").members(),
    "party watch": lambda client: first_of(client.party("x").watch()),
    "tree cache": lambda client: enter(client.tree_cache("x/")),
    "campaign": lambda client: client.election("x").campaign("me").acquire(),
    "campaign without waiting": lambda client: client.election("x").campaign("me", blocking=False).acquire(),
    "leader": lambda client: client.election("x").leader(),
    "observe": lambda client: first_of(client.election("x").observe()),
    "run": lambda client: client.election("x").run(lead),
    "elect": lambda client: client.elect("x", lead),
    "leader only": lambda client: client.leader_only("x")(lead)(),
    "verify": lambda client: client.verify(Token(7, b"x/1")),
    "lease": lambda client: enter(client.lease(10)),
    "adopted lease": lambda client: enter(client.adopt_lease(7)),
    "lease grant": lambda client: client.lease_grant(10),
    "lease revoke": lambda client: client.lease_revoke(7),
    "lease time to live": lambda client: client.lease_time_to_live(7),
    "lease keep alive": lambda client: client.lease_keep_alive(7),
    "leases": lambda client: client.leases(),
}


@pytest.mark.parametrize("leave", WAYS_TO_BE_AWAY)
@pytest.mark.parametrize("ask", ASKING.values(), ids=ASKING)
@pytest.mark.parametrize("has_session", [False, True])
def test_requests_to_an_unreachable_cluster_end_within_the_timeout(ask, leave, has_session):
    async def main():
        cluster = KeysInMemory()
        async with cluster.client(timeout=LIMIT_S) as client:
            if has_session:
                async with client.lock("another"):
                    pass
            for node in cluster.nodes:
                leave(node)
            error = await within_the_limit(ask(client))
            assert isinstance(error, ConnectError | DeadlineExceededError), repr(error)

    run(main())


@pytest.mark.slow
def test_a_call_that_was_given_up_logs_nothing_later():
    async def main():
        reports = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reports.append(context))
        cluster = KeysInMemory()
        async with cluster.client(timeout=LIMIT_S) as client:
            for node in cluster.nodes:
                Node.become_silent(node)
            for acquire in (client.lock("x", timeout=1).acquire, lambda: client.queue("x").get(timeout=1)):
                with pytest.raises(TimeoutError):
                    await acquire()
            await asyncio.sleep(2 * LIMIT_S)
        gc.collect()
        assert reports == []

    run(main())


def test_a_timeout_tells_an_unreachable_cluster_from_another_holder():
    async def main():
        cluster = KeysInMemory()
        async with cluster.client(timeout=LIMIT_S) as client:
            for node in cluster.nodes:
                Node.become_silent(node)
            with pytest.raises(TimeoutError, match="x: no response from the cluster within 1 s"):
                await client.lock("x", timeout=1).acquire()

    run(main())


async def hold_lock(client):
    return await client.lock("x", ttl=TTL).acquire()


async def lead_election(client):
    return await client.election("x", ttl=TTL).campaign("me").acquire()


async def join_party(client):
    return await client.party("x", ttl=TTL).join("me").acquire()


async def claim_job(client):
    queue = client.queue("x", ttl=TTL)
    await queue.put("job")
    return await queue.claim()


async def enter_barrier(client):
    barrier = client.double_barrier("x", 1, ttl=TTL)
    held = await barrier.enter()
    return partial(barrier.leave, held)


HOLDING = {
    "leave": (enter_barrier, lambda leave: leave(), True),
    "release": (hold_lock, lambda held: held.release(), False),
    "txn": (hold_lock, lambda held: held.txn(), True),
    "verify": (hold_lock, lambda held: held.verify(), True),
    "proclaim": (lead_election, lambda held: held.proclaim("new"), True),
    "resign": (lead_election, lambda held: held.resign(), False),
    "update": (join_party, lambda held: held.update("new"), True),
    "done": (claim_job, lambda held: held.done(), True),
    "failed": (claim_job, lambda held: held.failed(), False),
    "put back": (claim_job, lambda held: held.release(), False),
}
"""The resource, the action of its holder, and whether the action must report that the cluster does not respond."""


@pytest.mark.parametrize("leave", WAYS_TO_BE_AWAY)
@pytest.mark.parametrize(("hold", "act", "raises"), HOLDING.values(), ids=HOLDING)
def test_holders_in_an_unreachable_cluster_end_within_the_timeout(hold, act, raises, leave):
    async def main():
        cluster = KeysInMemory()
        async with cluster.client(timeout=LIMIT_S) as client:
            held = await hold(client)
            for node in cluster.nodes:
                leave(node)
            error = await within_the_limit(act(held))
            assert isinstance(error, ConnectError | DeadlineExceededError) if raises else error is None, repr(error)

    run(main())


def test_an_unconfirmed_release_is_repeated_later():
    async def main():
        cluster = KeysInMemory()
        async with cluster.client(timeout=LIMIT_S) as client, cluster.client() as other:
            held = await client.lock("x", ttl=TTL).acquire()
            for node in cluster.nodes:
                node.become_silent()
            await held.release()
            for node in cluster.nodes:
                node.reachable = True
            await asyncio.sleep(2)
            await other.lock("x", blocking=False).acquire()

    run(main())


def test_a_wait_for_another_client_outlasts_the_limit_and_an_outage():
    async def main():
        cluster = KeysInMemory()
        async with cluster.client() as holder, cluster.client(timeout=LIMIT_S) as client:
            held = await holder.lock("x", ttl=TTL).acquire()
            with pytest.raises(NotAcquiredError):
                await client.lock("x", blocking=False).acquire()
            waiting = asyncio.get_running_loop().create_task(client.lock("x", ttl=TTL).acquire())
            await asyncio.sleep(2 * LIMIT_S)
            for node in cluster.nodes:
                node.become_silent()
            await asyncio.sleep(5 * LIMIT_S)
            for node in cluster.nodes:
                node.reachable = True
            await held.release()
            assert (await waiting).token > held.token

    run(main())


def test_a_candidate_waits_for_an_unreachable_cluster():
    async def main():
        cluster = KeysInMemory()
        terms = []

        async def work(leadership):
            terms.append(leadership.token)
            if len(terms) == 1:
                for node in cluster.nodes:
                    node.become_silent()
                await asyncio.sleep(3600)
            return "done"

        async with cluster.client(timeout=LIMIT_S) as client:
            leading = asyncio.get_running_loop().create_task(client.elect("x", work, ttl=5))
            await asyncio.sleep(60)
            assert not leading.done()
            for lease in cluster.leases:
                cluster.drop_keys(lease)
            for node in cluster.nodes:
                node.reachable = True
            assert await leading == "done"
            assert len(terms) == 2

    run(main())
