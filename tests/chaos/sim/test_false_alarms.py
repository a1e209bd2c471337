"""The simulator demands nothing that a correct cluster cannot do."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from random import Random
from unittest.mock import AsyncMock, Mock, patch

import pytest

from raftkv.errors import StorageError
from raftkv.pb import rpc
from raftkv.server.state.command import LEASE_GRANT, PUT, body
from raftkv_chaos.sim.checks.convergence import MIN_RECOVERY_S, Convergence
from raftkv_chaos.sim.checks.judge import judge
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.locks import Holdings, QueueWorker
from raftkv_chaos.sim.clients.watches import WATCH
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import draw_setup
from raftkv_chaos.sim.machine.calls import SimCaller, SimStream
from raftkv_chaos.sim.machine.logs import captured_logs
from raftkv_chaos.sim.machine.loop import run
from raftkv_chaos.sim.thresholds import lowered
from raftkv_jepsen.history import Event
from raftkv_jepsen.verdict import Validity


def simulate(scenario, nodes=3):
    """Runs a scenario on healthy members."""
    violations, setup = [], draw_setup(0, nodes=nodes, kinds=())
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


def damage(cluster, number):
    """Returns whether the simulator allows it."""
    cluster.corrupt_disk(number, lambda _: True)
    return cluster.is_corrupted(number)


async def operate(cluster, action, number=0):
    cluster.operate(action, number)
    await asyncio.gather(*cluster._tasks)


@pytest.mark.parametrize(("voters", "survives"), [(1, False), (2, True)])
def test_a_member_that_awaits_its_promotion_is_damaged_only_if_the_others_remain_a_majority(voters, survives):
    """The only running node is a learner that has not heard of the new member."""

    async def scenario(cluster, leader, _followers):
        lagging, new = voters + 1, voters + 2
        await operate(cluster, "add-learner")
        await asyncio.sleep(2)
        cluster.machines[lagging].instance.time.pause()
        await operate(cluster, "add")
        assert leader.raft.membership.learners == (lagging, new)
        for number in cluster.machines.keys() - {lagging}:
            cluster.end(number, power=False)
        damaged = damage(cluster, new)
        for number in cluster.machines:
            cluster.start(number)
        await asyncio.sleep(8)
        assert new in leader.raft.membership.voters
        await Convergence(cluster, MIN_RECOVERY_S, Random(0)).check_core()
        assert damaged == survives

    simulate(scenario, voters)


@pytest.mark.parametrize(("voters", "survives"), [(1, False), (2, True)])
def test_a_damaged_learner_is_promoted_only_if_the_others_remain_a_majority(voters, survives):
    async def scenario(cluster, leader, _followers):
        await operate(cluster, "add-learner")
        await asyncio.sleep(2)
        assert damage(cluster, voters + 1)
        await operate(cluster, "promote")
        assert (voters + 1 in leader.raft.membership.voters) == survives

    simulate(scenario, voters)


def test_a_removal_that_only_stopped_nodes_know_limits_the_damage():
    async def scenario(cluster, leader, followers):
        removed, other = followers
        removed.instance.time.pause()
        await operate(cluster, "remove", removed.number)
        for machine in (leader, other):
            cluster.end(machine.number, power=False)
        assert [len(voters) for voters in cluster.memberships()] == [3]
        assert not cluster.has_pending_change()
        assert not damage(cluster, other.number)

    simulate(scenario)


def test_a_check_that_reads_a_damaged_entry_before_its_node_raises_no_alarm():
    async def scenario(cluster, leader, followers):
        assert damage(cluster, followers[0].number)
        with patch.object(cluster.invariants, "check", side_effect=StorageError("checksum mismatch")):
            cluster.environment.on_step(followers[0].instance)
            with pytest.raises(StorageError):
                cluster.environment.on_step(leader.instance)

    simulate(scenario)


def test_a_stream_that_a_node_abandons_no_longer_counts_for_its_backlog():
    async def scenario(cluster, leader, _followers):
        caller = SimCaller(asyncio.get_running_loop(), Random(0), cluster.network)
        stream, limit = SimStream(caller, leader.instance, WATCH, lambda _: None), leader.instance.replica.watches.backlog_limit
        stream.send_request(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"key")))
        await asyncio.sleep(0.1)
        await leader.instance.replica.propose(body(PUT, rpc.PutRequest(key=b"key").SerializeToString()))
        await asyncio.sleep(0.1)
        stream.stalled = True
        limit.count()
        assert limit.backlog_bytes > 0
        stream.abandon()
        await asyncio.sleep(0.1)
        limit.count()
        assert limit.backlog_bytes == 0

    simulate(scenario, 1)


@pytest.mark.parametrize(("as_etcd", "attempt", "is_allowed"), [(True, 1, True), (True, 2, False), (False, 1, False)])
def test_a_put_without_a_request_id_may_add_an_item_again_after_it_was_done(as_etcd, attempt, is_allowed):
    job = AsyncMock(value=b"<item>", attempt=attempt)
    worker = Mock(holdings=Holdings(Mock()), unique=lambda: "item", use=AsyncMock())
    worker.client.queue.return_value = AsyncMock(claim=AsyncMock(return_value=job))
    worker.loop.proxies = {2379: Mock(as_etcd=as_etcd)}

    def act(at_s, *, puts):
        worker.cluster.now.return_value, worker.rng.random.return_value = at_s, 0.0 if puts else 0.99
        run(QueueWorker.hold(worker))

    act(1, puts=True)
    act(2, puts=False)
    job.done.assert_awaited_once()
    with nullcontext() if is_allowed else pytest.raises(ViolationError, match="was done or never put"):
        act(3, puts=False)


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
