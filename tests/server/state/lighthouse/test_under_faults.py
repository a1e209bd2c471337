"""The lighthouse of a cluster under virtual time, with failures of leaders and groups."""

import asyncio
from collections.abc import Awaitable, Callable
from unittest.mock import patch

import pytest

from raftkv.errors import InvalidArgumentError, StorageError, UnavailableError
from raftkv.pb.lighthouse import LighthouseAnswers, LighthouseNews, WaitingCall
from raftkv.pb.torchft import LighthouseQuorumResponse, QuorumMember
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.state.lighthouse import options_key
from raftkv_chaos.rigs.replicas import ReplicaCluster, simulate, until
from tests.campaigns import campaign
from tests.server.state.lighthouse.groups import JOB, Group, Training, check

OPTIONS = '{"min_replicas": 2, "join_timeout_ms": 20000, "heartbeat_timeout_ms": 3000}'


def play(scenario: Callable[[Training, asyncio.TaskGroup], Awaitable[None]], *, seed: int = 1) -> None:
    """Runs a scenario, and cancels its groups at the end."""

    async def run(cluster: ReplicaCluster) -> None:
        training = Training(cluster)
        await training.set_options(OPTIONS)
        async with asyncio.TaskGroup() as tasks:
            await scenario(training, tasks)
            for task in tuple(tasks._tasks):
                task.cancel()
        training.stop()
        check(training.received)

    simulate(run, seed=seed)


async def together(training: Training, members: str) -> None:
    """Returns when all of these groups have received a quorum of exactly them."""
    begin = len(training.received)
    await until(
        lambda: {received.group for received in training.received[begin:] if received.members == members} == set(members)
    )


@pytest.mark.parametrize("seed", range(campaign(3, 6)))
def test_leader_changes_make_no_quorum_smaller(seed: int) -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        for name in "abc":
            tasks.create_task(Group(training, name).live())
        await together(training, "abc")
        begin = len(training.received)
        for _ in range(3):
            await asyncio.sleep(training.rng.uniform(0.3, 1.5))
            leader = await training.cluster.leader()
            if training.rng.random() < 0.5:
                training.restart(leader)
            else:
                training.cluster.network.isolate(leader.node_id)
                await training.cluster.leader(other_than=leader.node_id)
                await asyncio.sleep(training.rng.uniform(0.0, 5.0))
                training.cluster.network.heal()
            await together(training, "abc")
        assert {received.members for received in training.received[begin:]} == {"abc"}
        assert len({received.quorum.quorum_id for received in training.received[begin:]}) == 1

    play(scenario, seed=seed)


def test_a_new_leader_waits_for_a_group_of_which_no_node_has_heard() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        lives = [tasks.create_task(Group(training, name).live()) for name in "abc"]
        await asyncio.sleep(5)
        begin = len(training.received)
        for life in lives:
            life.cancel()
        for node in training.cluster.nodes.values():
            training.restart(node)
        await training.cluster.leader()
        for name in "ab":
            tasks.create_task(Group(training, name).live())
        await asyncio.sleep(2)
        tasks.create_task(Group(training, "c").live())
        await together(training, "abc")
        assert {received.members for received in training.received[begin:]} == {"abc"}

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(campaign(2, 6)))
def test_ids_never_decrease_or_repeat_under_failures(seed: int) -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        rng = training.rng
        groups = {name: tasks.create_task(Group(training, name, pause=rng.uniform(0, 1)).live()) for name in "abcd"}
        for _ in range(12):
            await asyncio.sleep(rng.uniform(0.2, 6.0))
            match rng.randrange(4):
                case 0:
                    training.restart(await training.cluster.leader())
                case 1:
                    training.cluster.network.isolate((await training.cluster.leader()).node_id)
                    await asyncio.sleep(rng.uniform(0.5, 5.0))
                    training.cluster.network.heal()
                case _:
                    name = rng.choice("abcd")
                    groups.pop(name).cancel()
                    await asyncio.sleep(rng.uniform(0.0, 6.0))
                    groups[name] = tasks.create_task(Group(training, name, pause=rng.uniform(0, 1)).live())
        await together(training, "abcd")
        assert check(training.received) >= 3

    play(scenario, seed=seed)


def test_dead_group_is_excluded_after_the_heartbeat_timeout_and_included_again_later() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        groups = {name: tasks.create_task(Group(training, name).live()) for name in "abc"}
        await together(training, "abc")
        groups["b"].cancel()
        begun = asyncio.get_running_loop().time()
        await together(training, "ac")
        assert asyncio.get_running_loop().time() - begun < 3.0 + 0.6
        tasks.create_task(Group(training, "b").live())
        await together(training, "abc")

    play(scenario)


def test_simultaneous_failure_of_leader_and_group_costs_one_heartbeat_timeout() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        groups = {name: tasks.create_task(Group(training, name).live()) for name in "abc"}
        await together(training, "abc")
        training.kill(await training.cluster.leader())
        groups["c"].cancel()
        await training.cluster.leader()
        begun = asyncio.get_running_loop().time()
        await together(training, "ab")
        assert asyncio.get_running_loop().time() - begun < 3.0 + 1.0

    play(scenario)


def test_group_that_cancelled_its_call_does_not_count_as_waiting() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        tasks.create_task(Group(training, "a")._send_heartbeats())
        impatient = training.callers(await training.cluster.follower()).call(JOB, Group(training, "a").member)
        await asyncio.sleep(1)
        impatient.cancel()
        await asyncio.sleep(1)
        for name in "bc":
            tasks.create_task(Group(training, name).live())
        await asyncio.sleep(10)
        assert training.received == [], "a lives, and is waited for"
        tasks.create_task(Group(training, "a").live())
        await together(training, "abc")

    play(scenario)


def test_newcomer_waits_while_the_others_only_shrink() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        groups = [Group(training, name) for name in "abc"]
        lives = [tasks.create_task(group.live()) for group in groups]
        await together(training, "abc")
        for group in groups:
            group.member.shrink_only = True
        await together(training, "abc")
        tasks.create_task(Group(training, "n").live())
        lives[2].cancel()
        await together(training, "ab")
        await asyncio.sleep(5)
        assert not any("n" in received.members for received in training.received)
        with pytest.raises(TimeoutError):  # its call neither succeeds nor fails
            async with asyncio.timeout(2):
                await training.callers(training.node()).call(JOB, Group(training, "m").member)

    play(scenario)


def test_options_take_effect_when_they_are_written() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        tasks.create_task(Group(training, "a").live())
        await asyncio.sleep(5)
        assert training.received == []
        await training.set_options('{"min_replicas": 1}')
        await together(training, "a")
        await training.set_options("nonsense")
        await together(training, "a")

    play(scenario)


@pytest.mark.interpreted
def test_call_counts_only_when_the_leader_has_applied_the_options_before_it() -> None:
    async def scenario(training: Training, _tasks: asyncio.TaskGroup) -> None:
        leader, group = await training.cluster.leader(), Group(training, "a")
        await training.set_options('{"min_replicas": 1}')
        await training.cluster.agree()
        with patch.multiple(leader.replica, _apply=lambda: None, _can_apply=lambda: False):
            written = leader.put(options_key(JOB), OPTIONS)
            await until(lambda: leader.replica.commit_index > leader.replica.machine.applied_index)
            called = training.callers(leader).call(JOB, group.member)
            await asyncio.sleep(0.5)
        await written
        await asyncio.sleep(0.5)
        training.callers(leader).call(JOB, Group(training, "b").member)
        assert len(LighthouseQuorumResponse.FromString(await called).quorum.participants) == 2

    play(scenario)


@pytest.mark.interpreted
def test_leader_that_cannot_read_the_options_in_a_timer_stops() -> None:
    async def scenario(training: Training, _tasks: asyncio.TaskGroup) -> None:
        leader, damage = await training.cluster.leader(), StorageError("damaged")
        training.callers(leader).call(JOB, Group(training, "a").member)
        await asyncio.sleep(0.5)
        with patch.object(leader.replica.store, "range", side_effect=damage):
            await asyncio.sleep(0.5)
        assert leader.replica.failed.exception() is damage
        training.restart(leader)

    play(scenario)


def test_a_call_at_a_partitioned_node_gets_its_response_after_the_partition() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        follower = await training.cluster.follower()
        asked = training.callers(follower).call(JOB, Group(training, "a").member)
        await asyncio.sleep(1)
        training.cluster.network.isolate(follower.node_id)
        training.callers(await training.cluster.leader()).call(JOB, Group(training, "b").member)
        await asyncio.sleep(1)
        training.cluster.network.heal()
        await asked

    play(scenario)


def test_leader_rejects_malformed_reports() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        await asyncio.sleep(1)
        leader = await training.cluster.leader()
        with pytest.raises(InvalidArgumentError):
            await (await training.cluster.follower()).replica.call_leader(PeerMethod.LIGHTHOUSE, b"\xff")
        assert not leader.replica.failed.done()

    play(scenario)


@pytest.mark.slow
def test_thousand_groups_form_each_quorum_at_once() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        names = [f"{number:04d}" for number in range(1000)]
        await training.set_options('{"min_replicas": 1000, "heartbeat_timeout_ms": 60000}')
        for _ in range(2):
            begun = asyncio.get_running_loop().time()
            asked = [training.callers(training.node()).call(JOB, Group(training, name).member) for name in names]
            quorums = [LighthouseQuorumResponse.FromString(response).quorum for response in [await reply for reply in asked]]
            assert asyncio.get_running_loop().time() - begun < 0.5
            assert {(quorum.quorum_id, len(quorum.participants)) for quorum in quorums} == {(1, 1000)}

    play(scenario)


def test_calls_at_a_node_that_missed_a_quorum_still_return() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        follower = await training.cluster.follower()
        callers = training.callers(follower)
        follower.replica.machine.lighthouses.observers.remove(callers)
        asked = callers.call(JOB, Group(training, "a").member)
        training.callers(await training.cluster.leader()).call(JOB, Group(training, "b").member)
        async with asyncio.timeout(1):
            await asked
        assert callers.waiting == 0

    play(scenario)


def test_latest_call_of_a_group_counts_in_any_order_of_arrival() -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        leader = await training.cluster.leader()
        a, b = Group(training, "a").member, Group(training, "b").member
        for reply in [training.callers(leader).call(JOB, member) for member in (a, b)]:
            await reply

        def tell(ticket: int, step: int, age_ms: int) -> None:
            call = WaitingCall(ticket=ticket, job=JOB, age_ms=age_ms, member=QuorumMember(replica_id="a", step=step))
            training.coordinator(leader)._take(LighthouseNews(waiting=[call]).SerializeToString(), 99)

        await asyncio.sleep(0.2)
        tell(ticket=1, step=1, age_ms=300)
        tell(ticket=2, step=0, age_ms=900)
        async with asyncio.timeout(2):
            received = await training.callers(leader).call(JOB, b)
        members = LighthouseQuorumResponse.FromString(received).quorum.participants
        assert [(member.replica_id, member.step) for member in members] == [("a", 1), ("b", 0)]

    play(scenario)


def test_call_fails_if_the_quorum_has_another_state_of_its_group() -> None:
    """The call of a group's previous process was delayed on its way to the leader, so it seems to be the later one."""

    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        leader = await training.cluster.leader()
        restarted = training.callers(leader).call(JOB, QuorumMember(replica_id="a", step=0))
        await asyncio.sleep(0.2)
        delayed = WaitingCall(ticket=1, job=JOB, member=QuorumMember(replica_id="a", step=22))
        training.coordinator(leader)._take(LighthouseNews(waiting=[delayed]).SerializeToString(), 99)
        await training.callers(leader).call(JOB, Group(training, "b").member)
        with pytest.raises(UnavailableError, match="another request of this replica group"):
            await restarted

    play(scenario)


@pytest.mark.parametrize(("step", "included"), [(0, True), (1, False)])
def test_call_during_the_commit_of_a_quorum_gets_it_only_with_the_same_step(step: int, *, included: bool) -> None:
    async def scenario(training: Training, tasks: asyncio.TaskGroup) -> None:
        leader = await training.cluster.leader()
        late = LighthouseNews(waiting=[WaitingCall(ticket=1, job=JOB, member=QuorumMember(replica_id="a", step=step))])

        def report() -> LighthouseAnswers:
            return LighthouseAnswers.FromString(training.coordinator(leader)._take(late.SerializeToString(), 99).result())

        await asyncio.sleep(0.2)
        training.cluster.network.isolate(leader.node_id)
        replies = [training.callers(leader).call(JOB, QuorumMember(replica_id=name)) for name in "ab"]
        await asyncio.sleep(0.3)
        report()
        training.cluster.network.heal()
        for reply in replies:
            await reply
        assert bool(report().answers) == included

    play(scenario)
