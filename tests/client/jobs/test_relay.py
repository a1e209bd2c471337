"""Workers that call through their agent, against a real member: what they cost it, and what happens without the agent."""

import asyncio
import os
import signal
import sys
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from raftkv.client import Client, NodeAgent, Place
from raftkv.client.jobs import preemption, relay, relay_link
from raftkv.client.jobs.calls import CHECKPOINTS
from raftkv.client.jobs.relay import Relay
from raftkv.client.jobs.settings import job_settings
from raftkv.errors import ConnectError, InvalidArgumentError, RoundOverError
from raftkv.pb import rendezvous as pb
from tests.harness.raftkv import RaftkvCluster

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the relay needs abstract sockets")
NODES = 5
AGENT = """
import asyncio, sys
from raftkv.client import Client
from raftkv.client.jobs import relay as module
from raftkv.pb.rendezvous import JobSettings

async def main():
    module.REPORT_WINDOW_S = 2
    settings = JobSettings(min_nodes=1, max_nodes=1, hang_timeout_ms=int(sys.argv[3]))
    job = Client(sys.argv[1], timeout=60).rendezvous(sys.argv[2])
    async with job.participant("a", settings, ttl=99, disconnect_grace=99) as node, module.Relay(node) as relay:
        print((await node.next_round()).token, relay.address, flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("relay"), options={"max-connections": "100"}) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
async def client(endpoint):
    async with Client(endpoint, timeout=60) as client:
        yield client


@asynccontextmanager
async def world_of(endpoint, name, workers, size=NODES):
    """Yields the nodes, the workers and the clients of all of them."""
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        chosen = pb.JobSettings(min_nodes=size, max_nodes=size, last_call_ms=60_000, common_shards=True)
        clients = [await enter(Client(endpoint, timeout=60)) for _ in range(size * (1 + workers))]
        nodes = [
            await enter(clients[number].rendezvous(name).participant(f"n{number}", chosen, ttl=60)) for number in range(size)
        ]
        token = (await each(node.next_round() for node in nodes))[0].token
        addresses = {node.node: (await enter(Relay(node))).address for node in nodes}
        places = [
            Place(name, node, token, number, workers, relay=addresses[node]) for node in addresses for number in range(workers)
        ]
        yield nodes, [client.job(place) for client, place in zip(clients[size:], places, strict=True)], clients


def each(calls):
    return asyncio.gather(*calls)


def connected(clients):
    return sum(len(channel._alive) for client in clients for channel in client._get_dispatcher()._channels.values())


@asynccontextmanager
async def costs_at_most(client, *, entries, stored):
    """The leader may add entries for timers and goodput."""
    before = await client.status()
    yield
    after = await client.status()
    assert after.raftIndex - before.raftIndex <= entries + 3
    assert after.dbSizeInUse - before.dbSizeInUse <= stored


@pytest.fixture
def _in_lockstep(monkeypatch):
    """On a busy machine, a window could end between two workers."""
    monkeypatch.setattr(relay, "REPORT_WINDOW_S", 0.5)
    monkeypatch.setattr(relay_link, "PATIENCE_S", 60)


@pytest.mark.usefixtures("_in_lockstep")
@pytest.mark.parametrize("count", [1, 8])
async def test_checkpoints_and_stops_cost_entries_bytes_and_connections_by_node(endpoint, client, count):
    async with world_of(endpoint, f"stops-{count}", count) as (nodes, workers, clients):
        job = client.rendezvous(nodes[0].job)
        notices, timers = (
            [worker.preemption((), vote=lambda _: True) for worker in workers],
            [worker.steps() for worker in workers],
        )
        await each(block.open() for block in (*notices, *timers))
        await nodes[0].until(lambda status: status.stoppable)
        async with costs_at_most(client, entries=NODES, stored=3000):
            assert all(await each(worker.announce(1, "/1", by_worker=True, wait=60) for worker in workers))
        assert len((await workers[0].latest()).shards) == NODES * count
        await each(timer.close() for timer in timers)
        assert [worker.rank for worker in (await job.steps()).each] == list(range(NODES * count))
        async with costs_at_most(client, entries=4 * NODES, stored=12_000):
            for notice in notices:
                notice.give("signal")
                assert notice.decided(2)
            await each(worker.announce(2, "/2", by_worker=True, wait=60) for worker in workers)
            await each(notice.end(SystemExit) for notice in notices)
            assert not any(await each(NodeAgent(node).finish() for node in nodes))
        assert (await job.status()).reason.startswith("paused after step 2")
        assert connected(clients) == NODES


@pytest.mark.usefixtures("_in_lockstep")
@pytest.mark.parametrize("count", [1, 8])
async def test_a_failure_costs_entries_bytes_and_connections_by_node(endpoint, client, count):
    async def survive(handover):
        await handover.round_over()
        return await handover.offer(7) and await handover.granted() and await handover.saved("/7")

    async with world_of(endpoint, f"fails-{count}", count) as (nodes, workers, clients):
        handovers = [worker.handover() for worker in workers[count:]]
        await each(handover.open() for handover in handovers)
        await each(handover._opting_in for handover in handovers)
        async with costs_at_most(client, entries=NODES + 2, stored=9000):
            for handover in handovers:
                await handover.collective_failed()
                await handover._reporting
            await nodes[0].leave()
            assert sum(await each(map(survive, handovers))) == 1
        assert connected(clients) == NODES


@pytest.fixture
def sent(monkeypatch):
    """The number of requests to the cluster, by method."""
    counts, call = Counter(), Client.call

    def counted(self, method, request, **options):
        counts[method.path.rpartition("/")[2]] += 1
        return call(self, method, request, **options)

    monkeypatch.setattr(Client, "call", counted)
    return counts


@pytest.mark.usefixtures("_in_lockstep")
async def test_barriers_and_reads_of_the_latest_checkpoint_cost_requests_by_node(endpoint, sent):
    async with world_of(endpoint, "equal", 8) as (_, workers, _):
        await each(worker.announce(1, "/1", by_worker=True) for worker in workers)
        assert [len(latest.shards) for latest in await each(worker.latest() for worker in workers)] == [8 * NODES] * 8 * NODES
        await each(worker.barrier("loaded") for worker in workers)
        assert sent["Checkpoints"] <= 2 * NODES
        assert sent["Barrier"] == NODES


@pytest.mark.usefixtures("_in_lockstep")
async def test_a_worker_stays_at_a_barrier_that_another_one_no_longer_waits_at(endpoint, client):
    async with world_of(endpoint, "cancels", 2, size=2) as (_, (first, second, other, _), _), asyncio.TaskGroup() as tasks:
        cancelled, waiting = (tasks.create_task(worker.barrier("loaded")) for worker in (first, second))
        while not await client.rendezvous("cancels").barriers():
            pass
        cancelled.cancel()
        await asyncio.wait_for(each([other.barrier("loaded"), waiting]), 10)


@pytest.mark.usefixtures("_in_lockstep")
async def test_a_worker_does_not_get_the_response_to_a_read_from_before_its_call(endpoint, monkeypatch):
    async with world_of(endpoint, "fresh", 2, size=1) as (_, (early, late), (agent, *_)), asyncio.TaskGroup() as tasks:
        call, has_read, may_return = agent.call, asyncio.Event(), asyncio.Event()

        async def delayed(method, request, **options):
            response = await call(method, request, **options)
            if method is CHECKPOINTS:
                has_read.set()
                await may_return.wait()
            return response

        monkeypatch.setattr(Client, "call", lambda _, *given, **options: delayed(*given, **options))
        before = tasks.create_task(early.latest())
        await has_read.wait()
        await late.announce(1, "/1")
        after = tasks.create_task(late.latest())
        await late.progress(2)
        may_return.set()
        assert (await before, (await after).step) == (None, 1)


async def test_a_checkpoint_needs_every_worker_and_errors_reach_their_sender(endpoint):
    async with world_of(endpoint, "errors", 3, size=1) as ((node,), workers, _):
        await each(worker.announce(1, "/1", by_worker=True) for worker in workers[:2])
        with pytest.raises(InvalidArgumentError, match="location is longer"):
            await workers[2].announce(1, "x" * 5000, by_worker=True)
        assert await workers[0].latest() is None
        await node.next_round()
        with pytest.raises(RoundOverError):
            await workers[2].announce(1, "/1", by_worker=True)


async def test_a_client_of_another_user_or_without_a_relay_calls_the_cluster_itself(endpoint):
    async with world_of(endpoint, "others", 1, size=1) as (_, (worker,), _):
        for user, place in (("alice", worker.place), (None, replace(worker.place, relay=f"{worker.place.relay}-ended"))):
            async with Client(endpoint, user=user, password="x", timeout=60) as other:
                assert await other.job(place).announce(1, "/1")
                assert connected([other])


@pytest.mark.slow
async def test_a_call_during_an_outage_raises_connect_error_and_is_not_applied_later(tmp_path):
    with RaftkvCluster(tmp_path) as cluster:
        async with world_of(cluster.endpoints[0], "away", 1, size=1) as (_, (worker,), (agent, patient)):
            await worker.announce(1, "/1")
            cluster.nodes[0].kill()
            await cluster.wait_until_async(lambda: agent._get_dispatcher().connection.endpoint is None)
            async with Client(cluster.endpoints, timeout=1) as own:
                hasty = own.job(worker.place)
                calls = hasty.announce(2, "/2"), hasty.progress(2), hasty.discard(1), hasty.latest()
                assert {type(error) for error in await asyncio.gather(*calls, return_exceptions=True)} == {ConnectError}
            latest, _ = await each([worker.latest(), asyncio.to_thread(cluster.nodes[0].start)])
            assert latest.step == 1
            assert not connected([patient])


@pytest.mark.builtin_transport
async def test_an_agent_closes_a_connection_that_it_no_longer_uses(endpoint):
    async with world_of(endpoint, "spare", 0, size=1) as ((node,), _, clients):
        await clients[0].status(endpoint=endpoint.replace("127.0.0.1", "localhost"))
        await node.next_round()
        await clients[0].status()
        assert connected(clients) == 1


@asynccontextmanager
async def agent_process(endpoint, name, hang_timeout_ms=0):
    """Yields the agent of a job with one node, and the place of its worker."""
    command = sys.executable, "-c", AGENT, endpoint, name, str(hang_timeout_ms)
    agent = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    try:
        token, address = (await agent.stdout.readline()).decode().split()
        yield agent, Place(name, "a", int(token), relay=address)
    finally:
        if agent.returncode is None:
            agent.kill()
        await agent.wait()


@pytest.mark.slow
@pytest.mark.builtin_transport
async def test_steps_and_notices_pass_an_agent_that_is_stopped_or_dead(endpoint, client, monkeypatch):
    monkeypatch.setattr(relay_link, "IDLE_PING_S", 0.05)
    async with agent_process(endpoint, "stalls") as (agent, place), Client(endpoint, timeout=60) as own:
        worker, job = own.job(place), client.rendezvous("stalls")
        async with asyncio.timeout(60), worker.steps() as steps, worker.preemption(()) as notice:
            for step, sent in enumerate((signal.SIGCONT, signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL), start=1):
                agent.send_signal(sent)
                steps.done(step)
                while (await job.steps()).highest_step < step or connected([own]) != (sent != signal.SIGCONT):
                    await steps.report()
            await job.preempt()
            await notice._until(lambda status: status.HasField("preemption"))
            assert await notice.stop_at(4)


async def end_a_loop(worker):
    async with worker.preemption(()) as notice:
        assert not await notice.stop_at(1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda worker: worker.announce(2, "/2"), id="announce"),
        pytest.param(lambda worker: worker.progress(2), id="progress"),
        pytest.param(end_a_loop, id="leave"),
    ],
)
async def test_a_change_does_not_wait_for_an_agent_that_has_just_stopped(endpoint, change, request, monkeypatch):
    monkeypatch.setattr(preemption, "LEAVE_TIMEOUT_S", 60)
    async with agent_process(endpoint, request.node.name) as (agent, place), Client(endpoint, timeout=60) as own:
        worker = own.job(place)
        await worker.latest()
        agent.send_signal(signal.SIGSTOP)
        await asyncio.to_thread(os.waitid, os.P_PID, agent.pid, os.WSTOPPED)
        await asyncio.wait_for(change(worker), 10)


@pytest.mark.slow
@pytest.mark.parametrize("section", ["paused", "saving"])
async def test_no_worker_hangs_while_one_waits_for_the_change_that_a_stopped_agent_holds(endpoint, client, section):
    async with (
        agent_process(endpoint, f"holds-{section}", hang_timeout_ms=2000) as (agent, place),
        Client(endpoint, timeout=60) as own,
    ):
        job, places = client.rendezvous(place.job), [replace(place, worker=number, workers=2) for number in range(2)]
        first, second = map(own.job, places)
        async with asyncio.timeout(60), first.steps() as steps, second.steps() as others:
            steps.done(1)
            others.done(1)
            with getattr(others, section)():
                await each([steps.report(), others.report()])
                assert not await first.announce(1, "/1", by_worker=True, wait=0.5), "it waits for that of the other worker"
                agent.send_signal(signal.SIGSTOP)
                await asyncio.sleep(4)
                assert not (await job.steps()).hung
                agent.send_signal(signal.SIGCONT)
                while not (await job.steps()).hung:
                    await steps.report()


@pytest.mark.slow
@pytest.mark.parametrize("end", [signal.SIGCONT, signal.SIGKILL])
async def test_a_change_that_a_stopped_agent_holds_outlasts_the_timeout_of_the_client(endpoint, end):
    async with agent_process(endpoint, f"outlasts-{end}") as (agent, place), Client(endpoint, timeout=3) as own:
        loop = asyncio.get_running_loop()
        loop.call_later(0.5, agent.send_signal, signal.SIGSTOP)
        resuming = loop.call_later(4, agent.send_signal, end)
        try:
            assert await own.job(replace(place, workers=2)).announce(1, "/1", by_worker=True)
        finally:
            resuming.cancel()


@pytest.mark.slow
async def test_the_timeout_of_a_change_begins_anew_when_its_agent_resumes(endpoint):
    async with agent_process(endpoint, "resumes") as (agent, place), Client(endpoint, timeout=1.8) as own:
        loop = asyncio.get_running_loop()
        loop.call_later(0.3, agent.send_signal, signal.SIGSTOP)
        loop.call_later(1.5, agent.send_signal, signal.SIGCONT)
        assert await own.job(replace(place, workers=2)).announce(1, "/1", by_worker=True), "it is sent after REPORT_WINDOW_S"


@pytest.mark.slow
async def test_a_stopped_agent_does_not_bring_back_a_discarded_checkpoint(endpoint):
    async with agent_process(endpoint, "discards") as (agent, place), Client(endpoint, timeout=60) as own:
        worker = own.job(place)
        await worker.announce(1, "/1")
        agent.send_signal(signal.SIGSTOP)
        await worker.announce(2, "/2")
        assert await worker.discard(2)
        agent.send_signal(signal.SIGCONT)
        async with Client(endpoint, timeout=60) as other:
            await other.job(place).progress(3)
        assert (await worker.latest()).step == 1


@pytest.mark.parametrize(("size", "warns"), [(100, False), (101, True)])
async def test_a_job_beyond_the_limit_of_connections_gets_a_warning_that_names_the_flag(client, caplog, size, warns):
    async with client.rendezvous(f"of-{size}").participant("a", pb.JobSettings(min_nodes=1, max_nodes=size)) as node:
        await node.next_round()
    assert caplog.text.count("raise --max-connections") == warns


@pytest.mark.parametrize(("workers", "common", "warns"), [(8, False, False), (64, False, True), (64, True, False)])
async def test_a_job_with_many_workers_is_told_about_common_shards(client, caplog, workers, common, warns):
    settings = job_settings(1, 100, {"last_call_timeout": 0, "common_shards": common})
    async with client.rendezvous(f"shards-{workers}-{common}").participant("a", settings, workers=workers) as node:
        await node.next_round()
    assert caplog.text.count("common_shards=true") == warns
