"""Heartbeats through every node under virtual time: no log entries, changes of the leader, and hangs."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from raftkv.pb import rendezvous as pb
from raftkv_chaos.rigs.replicas import ReplicaCluster, simulate, until
from tests.server.state.jobs.agents import JOB, Training, everybody_works
from tests.server.state.jobs.jobs import settings
from tests.server.state.jobs.watched import INTERVAL_S, NAMES, Watched


@contextmanager
def watched(cluster: ReplicaCluster, tasks: asyncio.TaskGroup, chosen: pb.JobSettings) -> Iterator[Watched]:
    watched = Watched(Training(cluster, chosen), tasks)
    yield watched
    watched.end()


def test_heartbeats_reach_the_leader_through_every_node_without_log_entries() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        async with asyncio.TaskGroup() as tasks:
            with watched(cluster, tasks, settings(3, 3)) as job:
                await job.form()
                await asyncio.sleep(5)
                before = (await cluster.leader()).replica.machine.store.revision
                await asyncio.sleep(20)
                steps = await job.steps()
                assert (await cluster.leader()).replica.machine.store.revision == before
                assert steps.workers == 3
                assert steps.lowest_step > 30
                assert [each.rank for each in steps.each] == [0, 1, 2]
                assert steps.step_seconds == pytest.approx(INTERVAL_S)
                assert (steps.stragglers, steps.hung) == (0, 0)
                assert steps.working_seconds > 20

    simulate(scenario)


@pytest.mark.parametrize("seed", range(3))
def test_new_leader_knows_all_workers_within_seconds_and_reports_no_false_hang(seed: int) -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        async with asyncio.TaskGroup() as tasks:
            with watched(cluster, tasks, settings(3, 3, hang_factor=10)) as job:
                standing = await job.form()
                await asyncio.sleep(20)
                usual = {each.node: each.work_seconds for each in (await job.steps()).each}
                old = await cluster.leader()
                cluster.network.isolate(old.node_id)
                await cluster.leader(other_than=old.node_id)
                await asyncio.sleep(8)
                cluster.network.heal()
                await asyncio.sleep(2)
                steps = await job.steps()
                assert {each.node: each.work_seconds for each in steps.each} == pytest.approx(usual, rel=0.5)
                now = await job.training.look()
                assert (now.token, now.HasField("hang")) == (standing.token, False)

    simulate(scenario, seed=seed)


def test_start_and_end_of_a_hang_are_reported_to_all_watchers() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        async with asyncio.TaskGroup() as tasks:
            with watched(cluster, tasks, settings(3, 3, hang_timeout_ms=5000)) as job:
                await job.form()
                await asyncio.sleep(3)
                job.beats["n1"].stuck = True
                standing = await job.hang(there=True)
                assert (list(standing.hang.nodes), standing.hang.whole_job) == (["n1"], False)
                assert standing.hang.still_ms < 7000
                job.training.restart(await cluster.leader())
                job.beats["n1"].stuck = False
                assert (await job.hang(there=False)).phase == pb.FORMED

    simulate(scenario)


def test_hang_of_the_whole_job_opens_the_next_round_with_restart_hung() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        async with asyncio.TaskGroup() as tasks:
            with watched(cluster, tasks, settings(3, 3, hang_timeout_ms=5000, restart_hung=True)) as job:
                first = await job.form()
                await asyncio.sleep(3)
                job.beats["n2"].step -= 1
                for beats in job.beats.values():
                    beats.stuck = True
                await until(lambda: all(beats.refused for beats in job.beats.values()))
                second = await everybody_works(job.training, len(NAMES))
                assert (second.token > first.token, second.restarts) == (True, 1)
                world = next(iter(cluster.nodes.values())).replica.machine.rendezvous.jobs[JOB]
                assert world.diagnosis.hang is None

    simulate(scenario)
