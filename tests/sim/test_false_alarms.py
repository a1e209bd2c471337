"""The simulator demands nothing that a correct cluster cannot do."""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from raftkv.pb import rpc
from raftkv.server.state.command import LEASE_GRANT, PUT, body
from raftkv_chaos.sim.checks.convergence import MIN_RECOVERY_S, Convergence
from raftkv_chaos.sim.checks.judge import judge
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import draw_setup
from raftkv_chaos.sim.machine.logs import captured_logs
from raftkv_chaos.sim.machine.loop import run
from raftkv_chaos.sim.thresholds import lowered
from raftkv_jepsen.history import Event
from raftkv_jepsen.verdict import Validity


def simulate(scenario):
    """Runs a scenario on three healthy members."""
    violations, setup = [], draw_setup(0, nodes=3, kinds=())
    setup = replace(setup, knobs=replace(setup.knobs, max_append_bytes=4096, max_inflight_messages=256, max_committed_bytes=1))

    async def main():
        cluster = SimCluster(asyncio.get_running_loop(), setup, Random(0), violations.append)
        await asyncio.sleep(7)
        await scenario(cluster, cluster.leader(), [each for each in cluster.running() if each is not cluster.leader()])

    with captured_logs(None):
        run(main())
    assert not violations


async def begin_removal(cluster, machine):
    cluster.operate("remove", machine.number)
    async with asyncio.timeout(5):
        while not cluster.has_pending_change():  # noqa: ASYNC110 (virtual time passes)
            await asyncio.sleep(0.0001)


@pytest.mark.parametrize("removed", [0, 1])
def test_the_quorum_that_must_recover_is_one_of_the_membership_after_a_pending_change(removed):
    async def scenario(cluster, leader, followers):
        await begin_removal(cluster, followers.pop(removed))
        await Convergence(cluster, MIN_RECOVERY_S, Random(0)).check_core()
        assert leader.up
        assert followers[0].up

    simulate(scenario)


def test_no_disk_is_lost_while_a_healthy_member_is_being_removed():
    async def scenario(cluster, _leader, followers):
        assert cluster._may_lose_disk(followers[1].number)
        await begin_removal(cluster, followers[0])
        cluster.corrupt_disk(followers[1].number, lambda _: True)
        assert not cluster.is_corrupted(followers[1].number)
        assert not cluster.lose_volume(followers[1].number)

    simulate(scenario)


def test_a_node_need_not_apply_entries_faster_than_its_disk_allows():
    async def write(replica):
        while True:
            await replica.propose(body(PUT, rpc.PutRequest(key=b"key").SerializeToString()))
            await asyncio.sleep(0.23)

    async def scenario(cluster, leader, followers):
        followers[0].instance.storage.delay_s = 0.3
        async with asyncio.TaskGroup() as tasks:
            writing = tasks.create_task(write(leader.instance.replica))
            await asyncio.sleep(2)
            await Convergence(cluster, MIN_RECOVERY_S, Random(0)).restart_all()
            assert followers[0].state.applied_index < leader.state.applied_index
            writing.cancel()

    with lowered({"replica.applier.MAX_PENDING_BYTES": 1}):
        simulate(scenario)


def test_a_lease_may_end_as_early_as_a_clock_was_ahead_and_no_earlier():
    async def scenario(cluster, leader, _followers):
        await leader.instance.replica.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=3).SerializeToString()))
        await asyncio.sleep(5)
        log = cluster.invariants
        granted_at = log.committed_at[log.last_committed] - 2.9  # the last entry is the expiry
        events = [Event(kind, "client", "lease_grant", {"id": 7, "ttl": 3}, time=granted_at) for kind in ("invoke", "ok")]
        for ahead_s, is_early in ((0.09, True), (0.11, False)):
            verdict = judge(events, [], [], log, drift=0, ahead_s=ahead_s).verdicts["lease"]
            assert (verdict.validity is Validity.VIOLATION) == is_early

    simulate(scenario)
