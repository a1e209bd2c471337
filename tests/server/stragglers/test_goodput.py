"""Lost time by cause, on a cluster of replicas under virtual time."""

import asyncio

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.server.replica.heartbeats import heartbeats
from raftkv.server.stragglers.goodput import MAX_SPANS, switch, totals
from raftkv_chaos.rigs.replicas import simulate
from tests.server.state.jobs.agents import JOB, Training
from tests.server.state.jobs.jobs import settings
from tests.server.state.jobs.watched import Idle


def test_lost_time_is_counted_by_cause_and_outlasts_the_leader():
    async def scenario(cluster):
        loop = asyncio.get_running_loop()
        training = Training(cluster, settings(1, 1, hang_timeout_ms=9000, restart_hung=True))
        agent, relay = Idle(training, "a"), heartbeats((await cluster.leader()).replica, loop)

        async def report(steps, section=pb.STEP):
            for step in steps:
                await relay.request(pb.HeartbeatRequest(job=JOB, node="a", token=agent.token, step=step, section=section))
                await asyncio.sleep(1)

        async with asyncio.TaskGroup() as tasks:
            life = tasks.create_task(agent.live())
            await asyncio.sleep(6)
            await report(range(1, 21))
            await asyncio.sleep(13)  # a hang, a restart, and the next start-up
            await report([0] * 4, pb.RESTORING)
            await report(range(13, 30))
            life.cancel()
        await training.change(leave=pb.LeaveRequest(job=JOB, node="a", incarnation=agent.incarnation))
        await asyncio.sleep(20)
        training.restart(await cluster.leader())
        await asyncio.sleep(20)
        await training.change(close=pb.CloseRequest(job=JOB))
        await asyncio.sleep(10)
        training.stop()
        for node in cluster.nodes.values():
            working_s, lost_s = totals(node.replica.machine.rendezvous.jobs[JOB].progress.goodput, round(1000 * loop.time()))
            expected = {"gathering": 40, "startup": 10, "restoring": 4, "repeating": 7, "hanging": 9.5, "paused": 0}
            assert {"working": working_s, **lost_s} == pytest.approx({"working": 29, **expected}, abs=1)

    simulate(scenario)


def test_old_spans_stay_in_the_totals():
    goodput = pb.Goodput()
    for second in range(200):
        switch(goodput, pb.Goodput.HANGING if second % 2 else pb.Goodput.WORKING, 1, 1000 * second)
    working_s, lost_s = totals(goodput, 200_000)
    assert (len(goodput.spans), working_s, lost_s["hanging"]) == (MAX_SPANS, 100, 100)
