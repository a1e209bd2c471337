"""When a step hangs, for workers that time their steps and follow the leader's intervals as the client does."""

import asyncio
from contextlib import suppress

import pytest

from raftkv.client.jobs.steps import StepTimer
from raftkv.errors import RequestError
from raftkv.pb import rendezvous as pb
from raftkv.server.replica.heartbeats import heartbeats
from raftkv.server.stragglers.hangs import hang_of
from raftkv.server.stragglers.job import JobHeartbeats
from raftkv_chaos.rigs.replicas import simulate
from tests.server.state.jobs.agents import JOB, Training, everybody_works
from tests.server.state.jobs.jobs import settings
from tests.server.state.jobs.watched import NAMES, Watched

LIMIT_S = 4
LIMITS = pb.JobSettings(hang_timeout_ms=1000 * LIMIT_S)


async def send_heartbeats(training, name, token, timer):
    relay = heartbeats(training.node().replica, asyncio.get_running_loop())
    while True:
        timer.fill(request := pb.HeartbeatRequest(job=JOB, node=name, token=token))
        response = pb.HeartbeatResponse(again_ms=1000)
        with suppress(RequestError):
            response = await relay.request(request)
        await asyncio.sleep(response.again_ms / 1000)


@pytest.mark.parametrize("offset_s", [0.1, 0.35, 0.6, 0.85])
def test_round_ends_when_a_step_reaches_its_limit(offset_s):
    async def scenario(cluster):
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as tasks:
            job = Watched(Training(cluster, settings(3, 3, hang_timeout_ms=1000 * LIMIT_S, restart_hung=True)), tasks)
            token, timer = (await everybody_works(job.training, len(NAMES))).token, StepTimer(loop.time)
            timer.done(1, None)
            senders = [tasks.create_task(send_heartbeats(job.training, name, token, timer)) for name in NAMES]
            for step, took_s in enumerate([offset_s, 1, 1, 1], 2):
                await asyncio.sleep(took_s)
                timer.done(step, None)
            began = loop.time()
            while (await job.training.look()).token == token:  # noqa: ASYNC110 (virtual time)
                await asyncio.sleep(0.01)
            assert LIMIT_S <= loop.time() - began < LIMIT_S + 0.2
            for sender in senders:
                sender.cancel()
            job.end()

    simulate(scenario)


def beat(job, now, *, node="a", step=7, **fields):
    return job.record(pb.HeartbeatRequest(node=node, step=step, **fields), now)


def watching():
    job = JobHeartbeats(0.0, 1)
    job.evaluate(LIMITS, 0.0)
    return job


def hung_at(job, now):
    job.evaluate(LIMITS, now)
    return [worker.node for worker in job.hung]


def test_step_that_may_have_ended_since_its_last_heartbeat_does_not_hang():
    job = watching()
    beat(job, 0, step=6)
    for second in (1, 2, 3, 4):
        beat(job, second, still_seconds=second - 0.1)
    assert hung_at(job, 4.9) == []


def test_time_before_the_first_heartbeat_to_this_leader_does_not_count():
    job = watching()
    for second in (0, 1, 2, 3, 3.9):
        beat(job, second, still_seconds=300 + second)
    assert (job.overdue, hung_at(job, 3.9)) == (False, [])
    beat(job, 4.01, still_seconds=304.01)
    assert (job.overdue, hung_at(job, 4.01), job.overdue) == (True, ["a"], False)


def test_only_one_of_the_workers_that_reach_the_limit_sends_early():
    job, nodes = watching(), "abcd"
    for now, step in ((0, 6), (1, 7)):
        for node in nodes:
            beat(job, now, node=node, step=step)
    assert [beat(job, 4, node=node, still_seconds=3.5).again_ms for node in nodes] == [501, 1000, 1000, 1000]


def test_worker_that_waits_for_a_saving_one_is_not_overdue():
    job = JobHeartbeats(0.0, 1)
    for second in range(10):
        beat(job, second, node="b", section=pb.SAVING)
        beat(job, second, still_seconds=second)
        assert not job.overdue
        job.evaluate(pb.JobSettings(hang_timeout_ms=4000, save_timeout_ms=60_000), second)
        assert not job.hung


@pytest.mark.parametrize("section", [pb.STEP, pb.SAVING])
def test_limit_that_passes_between_two_heartbeats_is_no_hang_unless_the_second_is_late(section):
    job = watching()
    for now in (0, 1, 1.5, 2.5, 3.5):
        beat(job, now, section=section)
    assert (hung_at(job, 4.4), hung_at(job, 5.1)) == ([], ["a"])


def test_job_whose_heartbeats_are_further_apart_than_its_limit_does_not_hang(monkeypatch):
    monkeypatch.setattr("raftkv.server.stragglers.job.HEARTBEAT_MS", 5000)  # as with 10,000 workers
    job = watching()
    for now in (0, 5, 10):
        beat(job, now, step=now, still_seconds=0.5)
        assert hung_at(job, now + 4.9) == []


def suspects_at(job, now):
    assert hung_at(job, now)
    return [each.rank for each in hang_of(job, {"a": 0, "b": 1}, now).suspects]


def test_worker_that_freezes_late_in_its_step_is_blamed():
    job = watching()
    for now in (0, 1, 2):
        beat(job, now, node="b", still_seconds=now)
    for now in (0, 1, 2, 3, 4.01):
        beat(job, now, still_seconds=now, stack="all_reduce", in_collective=True)
    assert suspects_at(job, 4.01) == [1]


def test_worker_that_hangs_after_its_long_save_is_blamed():
    job = watching()
    for now in range(24):
        beat(job, now + 0.5, node="b", section=pb.SAVING if now < 20 else pb.STEP, stack="sleep")
        job.evaluate(LIMITS, now + 0.6)
        beat(job, now + 0.7, still_seconds=now, stack="all_reduce", in_collective=True)
    assert suspects_at(job, 23.7) == [1]
