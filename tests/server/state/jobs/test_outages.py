"""While the cluster is away, nodes keep their leases, announcements wait in order, and workers that vote can stop."""

import asyncio
import math
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import raftkv
from raftkv.client import BlockingClient, Client
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.outbox import outbox_of
from raftkv.client.jobs.settings import job_settings
from raftkv.errors import InvalidArgumentError, RendezvousTimeoutError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.server.state.jobs.checkpoints import MAX_BEING_WRITTEN
from tests.campaigns import campaign
from tests.harness.raftkv import RaftkvCluster

PATIENCE_S = 30


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("outages")) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with BlockingClient(cluster.endpoints, timeout=PATIENCE_S) as client:
        yield client


@pytest.fixture
def job(client, request):
    return client.rendezvous(request.node.name)


@contextmanager
def away(cluster, how="paused"):
    (member,) = cluster.nodes
    member.pause() if how == "paused" else member.kill()
    try:
        yield
    finally:
        member.resume() if how == "paused" else member.start()


@contextmanager
def pair(job):
    a, b = (job.participant(name, job_settings(2, 2, {})) for name in "ab")
    with a, b, ThreadPoolExecutor() as threads:
        list(threads.map(lambda node: node.next_round(timeout=PATIENCE_S), (a, b)))
        yield a, b


@contextmanager
def lease_of_jax(cluster):
    """Yields the id of a lease that JAX's keeper holds. That script needs no jax."""
    keeper = [sys.executable, "-P", Path(raftkv.__file__).parent / "jax" / "keeper.py", str(os.getpid()), "jax", "a", "2"]
    with subprocess.Popen(
        keeper, stdout=subprocess.PIPE, env=os.environ | {"RAFTKV_ENDPOINTS": cluster.endpoints[0]}
    ) as process:
        try:
            yield int(process.stdout.readline())
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.parametrize("how", campaign(["paused"], ["killed", "paused"]))
def test_a_node_outlasts_an_outage_in_which_an_ordinary_lease_is_lost(cluster, client, job, how):
    with (
        job.participant("a", job_settings(1, 1, {}), ttl=2) as node,
        lease_of_jax(cluster) as kept,
        client.lease(3) as ordinary,
    ):
        token = node.next_round().token
        with away(cluster, how):
            assert ordinary.lost.wait(PATIENCE_S)
        cluster.wait_until(lambda: client.lease_time_to_live(ordinary.id).TTL < 0, "the end of a lease that is not renewed")
        assert client.lease_time_to_live(kept).TTL >= 0
        assert job.status().token == token


def test_a_node_whose_lease_the_cluster_has_ended_joins_with_a_new_one(client, job):
    with job.participant("a", job_settings(1, 1, {"last_call_timeout": 0})) as node:
        node.next_round()
        client.lease_revoke(node._inner._lease.id)
        assert node.round_over() == "a died"
        assert node.next_round(timeout=PATIENCE_S).number == 2


@pytest.mark.slow
async def test_a_launcher_whose_calls_have_no_timeout_gives_up_waiting_for_a_world(cluster):
    async with (
        Client(cluster.endpoints, timeout=math.inf) as client,
        client.rendezvous("gives-up").participant("a", job_settings(1, 1, {}), ttl=1) as node,
    ):
        with away(cluster), pytest.raises(RendezvousTimeoutError):
            await asyncio.wait_for(NodeAgent(node).next_round(timeout=0.1), PATIENCE_S)


@pytest.mark.slow
def test_announcements_return_during_an_outage_and_follow_in_order(cluster, job):
    saved, delivered = range(2 * MAX_BEING_WRITTEN), []
    with pair(job) as (a, b), a.worker().steps(), b.worker().steps(), away(cluster):
        for step in saved:
            assert not a.worker().announce(step, "/a", on_done=lambda step=step: delivered.append(step))
        for step in saved:
            b.worker().announce(step, "/b", wait=0)
    assert delivered == list(saved)
    assert [checkpoint.step for checkpoint in job.checkpoints()] == list(saved)[::-1]


def test_a_worker_that_is_many_checkpoints_ahead_waits_for_the_others(job):
    saved = range(MAX_BEING_WRITTEN + 2)
    with pair(job) as (a, b):
        ahead, behind = a.worker(), b.worker()
        for step in saved:
            ahead.announce(step, "/a", wait=0)
        assert not ahead.flush(0.3)
        for step in saved:
            behind.announce(step, "/b", wait=0)
        behind.discard(0, wait=0)
        assert behind.flush(PATIENCE_S)
        assert ahead.latest().step == saved[-1]
        assert len(job.checkpoints()) == len(saved) - 1


def test_errors_of_announcements_reach_the_worker(job):
    with job.participant("a", job_settings(1, 1, {})) as node:
        node.next_round()
        worker = node.worker()
        with worker.steps():
            worker.announce(1, "x" * 5000, wait=0)
            with pytest.raises(InvalidArgumentError):
                worker.flush()
            node.fail()
            with pytest.raises(RoundOverError):
                worker.announce(2, "/ckpt", wait=PATIENCE_S)


async def test_closing_the_client_ends_the_wait_for_reports(cluster):
    async with Client(cluster.endpoints) as client:
        outbox = outbox_of(client._get_dispatcher(), pb.HeartbeatRequest(job="closing"))
        outbox.put(asyncio.Event().wait)
    assert await outbox.flush(PATIENCE_S)


class Vote:
    """A collective of two threads."""

    def __init__(self):
        self.votes = []
        self.barrier = threading.Barrier(2, self.count, PATIENCE_S)

    def count(self):
        self.result, self.votes = any(self.votes), []

    def __call__(self, mine):
        self.votes.append(mine)
        self.barrier.wait()
        return self.result


def train(node, vote, saved, *, notice_at=None, last=1000):
    """Returns the last step. `saved`: a barrier with the test."""
    worker = node.worker()
    with worker.preemption((), vote=vote) as notice:
        for step in range(1, last + 1):
            if step == notice_at:
                notice.give("SIGTERM")
            if notice.stop_at(step):
                worker.announce(step, "/ckpt")
                saved.wait()
                break
    return step


@pytest.mark.slow
def test_workers_that_vote_stop_together_during_an_outage_and_the_job_has_not_succeeded(cluster, job):
    vote, saved = Vote(), threading.Barrier(3, timeout=PATIENCE_S)
    with pair(job) as (a, b), ThreadPoolExecutor() as threads:
        with away(cluster):
            loops = [threads.submit(train, a, vote, saved, notice_at=7), threads.submit(train, b, vote, saved)]
            saved.wait()
            assert not any(loop.done() for loop in loops), "they wait until the cluster knows of the stop"
        assert [loop.result() for loop in loops] == [7, 7]
        b.succeed()
        a.succeed()
        status = job.status()
        assert (status.phase, status.restarts, job.latest().step) == (pb.GATHERING, 0, 7)
        assert status.reason == "stopped after step 7, notice for a: SIGTERM"


def test_workers_that_vote_stop_for_an_operator_in_their_second_loop(job):
    vote, saved = Vote(), threading.Barrier(2, timeout=PATIENCE_S)
    with pair(job) as nodes, ThreadPoolExecutor() as threads:
        assert list(threads.map(lambda node: train(node, vote, saved, last=3), nodes)) == [3, 3]
        job.preempt("maintenance")
        (last,) = set(threads.map(lambda node: train(node, vote, saved, last=10**9), nodes))
        for node in nodes:
            node.succeed()
        assert job.status().reason == f"paused after step {last}: maintenance"


HOLDING = """
import ctypes, os, time
from raftkv.client import BlockingClient
with BlockingClient().job().steps() as steps:
    steps.done(1)
    while not steps.scores.again_ms:  # until the leader watches this step
        time.sleep(0.01)
    with steps.saving():
        ctypes.PyDLL(None).sleep(3)  # keeps the interpreter's lock
    os._exit(0)
"""


@pytest.mark.slow
def test_a_save_that_holds_the_interpreters_lock_has_the_limit_of_saves(cluster, job):
    limits = {"hang_timeout": "1", "save_timeout": "60", "restart_hung": "true"}
    with job.participant("a", job_settings(1, 1, limits)) as node:
        token = node.next_round().token
        environment = node.worker().place.environment() | {"RAFTKV_ENDPOINTS": cluster.endpoints[0]}
        subprocess.run([sys.executable, "-c", HOLDING], env=environment, check=True, timeout=PATIENCE_S)
        assert job.status().token == token
