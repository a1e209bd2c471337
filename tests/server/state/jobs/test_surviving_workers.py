"""Workers and agents in a handover, against a real node."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, closing

import pytest

from raftkv._runtime.clock import unix_time
from raftkv.client import Client, NodeAgent
from raftkv.client.jobs.worker import Place
from raftkv.pb import rendezvous as pb
from raftkv.testing.link import Link
from tests.harness.raftkv import RaftkvCluster


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("survivors")) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
async def client(endpoint):
    async with Client(endpoint, timeout=20) as client:
        yield client


@pytest.fixture
def link(endpoint):
    with closing(Link([endpoint])) as link:
        yield link


@asynccontextmanager
async def three_workers(client, name, **options):
    """The agent of a node, and the handovers of its workers. The last worker has just failed."""
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(
            client.rendezvous(name).participant("a", pb.JobSettings(min_nodes=1, max_nodes=1))
        )
        agent = NodeAgent(node)
        world = await agent.next_round()
        workers = [client.job(Place(name, "a", world.token, number, 3)) for number in range(2)]
        handovers = [await stack.enter_async_context(worker.handover(**options)) for worker in workers]
        await node.until(lambda status: status.HasField("handover"))
        assert not await handovers[0].round_over(timeout=0.001)
        await node.fail("exit code 1", failed_at=unix_time())
        yield agent, handovers


async def save(handover, step):
    await handover.round_over()
    return await handover.offer(step) and await handover.granted() and await handover.saved(f"/step-{step}")


async def test_the_agent_keeps_its_workers_until_the_furthest_has_saved(client):
    async with three_workers(client, "saves") as (agent, handovers):
        saving = asyncio.gather(save(handovers[0], 7), save(handovers[1], 8))
        assert await agent.hand_over(lambda: (0, 1), workers=3) == frozenset()
        latest = await client.rendezvous("saves").latest(rank=1)
        assert (latest.step, latest.shards[0].location) == (8, "/step-8")
        assert await saving == [False, True]


async def test_the_next_round_does_not_wait_for_a_writer_that_has_died(client):
    async with three_workers(client, "dies", save_timeout=3600) as (agent, handovers), asyncio.TaskGroup() as tasks:
        running = {0}
        waiting = tasks.create_task(agent.hand_over(lambda: running, workers=3))
        assert await handovers[0].offer(7)
        assert await handovers[0].granted()
        assert not waiting.done()
        running.clear()
        await waiting
        await agent.next_round()
        assert not await handovers[0].saved("/late")
        assert await client.rendezvous("dies").latest() is None


async def test_workers_that_have_answered_stay_and_the_next_round_names_the_furthest(client):
    async with three_workers(client, "stays", save_timeout=None, stay=True) as (agent, handovers):
        answers = asyncio.gather(handovers[0].decline(), handovers[1].offer(8))
        assert await agent.hand_over(lambda: (0, 1), workers=3) == {0, 1}
        await answers
        world = await agent.next_round()
        async with client.job(Place("stays", "a", world.token, 2, 3)).handover(save_timeout=None, stay=True) as handover:
            furthest = await handover.furthest()
        assert (furthest.node, furthest.worker, furthest.step) == ("a", 1, 8)


async def test_a_failed_collective_ends_the_grace_period_of_a_node_whose_connection_has_closed(client, link):
    settings = pb.JobSettings(min_nodes=2, max_nodes=2)
    async with (
        Client(link.endpoints, timeout=20) as other,
        client.rendezvous("cut").participant("a", settings) as node,
        other.rendezvous("cut").participant("b", settings, ttl=7200, disconnect_grace=3600) as cut,
    ):
        await asyncio.gather(node.next_round(), cut.next_round())
        while not other._get_dispatcher().keepalives(3600).raft_term:  # noqa: ASYNC110 (until the first keepalive has a response)
            await asyncio.sleep(0.01)
        async with node.worker().handover(save_timeout=None, stay=True) as handover:
            await node.until(lambda status: status.HasField("handover"))
            await handover.collective_failed()
            link.cut(reset=True)
            assert await node.round_over() == "b died"
        link.heal()
        assert [each.number for each in await asyncio.gather(node.next_round(), cut.next_round())] == [2, 2]


@pytest.mark.slow
async def test_the_worker_that_the_leader_suspects_of_a_hang_does_not_save(client):
    settings = pb.JobSettings(min_nodes=1, max_nodes=1, hang_timeout_ms=1500, restart_hung=True)
    async with client.rendezvous("hangs").participant("a", settings) as node, AsyncExitStack() as stack:
        agent = NodeAgent(node)
        world, handovers = await agent.next_round(), []
        for number, step in enumerate((8, 7)):
            worker = client.job(Place("hangs", "a", world.token, number, 2))
            handovers.append(await stack.enter_async_context(worker.handover()))
            await node.until(lambda status: status.HasField("handover"))
            (await stack.enter_async_context(worker.steps())).done(step)
        await node.round_over()
        assert list(node.status.handover_answers.blamed) == [1]
        assert await asyncio.gather(save(handovers[0], 8), save(handovers[1], 9)) == [True, False]
