"""The memory of the leader for lighthouses is bounded for any names that clients choose. Calls beyond the bound are rejected."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

import pytest

from raftkv.errors import TooManyRequestsError
from raftkv.pb.lighthouse import LighthouseNews
from raftkv.pb.torchft import LighthouseQuorumResponse, QuorumMember
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader.quorum_coordinator import MAX_ALL_GROUPS, MAX_GROUPS
from raftkv.server.replica.pending_quorum_calls import MAX_CALLS_BYTES
from raftkv.server.rpc.lighthouse import MAX_REQUEST_BYTES
from raftkv.server.state.lighthouse.quorums import MAX_JOBS
from raftkv_chaos.rigs.replicas import ReplicaCluster, simulate
from tests.server.state.lighthouse.groups import JOB, Training

LONG_S = 12.0
"""The time after which groups without heartbeats are removed."""


def play(scenario: Callable[[Training], Awaitable[None]]) -> None:
    async def run(cluster: ReplicaCluster) -> None:
        training = Training(cluster)
        await cluster.leader()
        await asyncio.sleep(1)
        await scenario(training)
        training.stop()

    simulate(run)


async def report(training: Training, heartbeats: Iterable[tuple[str, Iterable[str]]]) -> None:
    """The report of a node."""
    news = LighthouseNews()
    for job, groups in heartbeats:
        news.heartbeats.add(job=job, replica_ids=groups)
    follower = await training.cluster.follower()
    await follower.replica.call_leader(PeerMethod.LIGHTHOUSE, news.SerializeToString())


async def call(training: Training, job: str, group: str) -> list[str]:
    """The groups of the quorum that a group receives."""
    callers = training.callers(await training.cluster.follower())
    async with asyncio.timeout(5):
        response = await callers.call(job, QuorumMember(replica_id=group))
    return [member.replica_id for member in LighthouseQuorumResponse.FromString(response).quorum.participants]


async def refuses_then_serves(training: Training, job: str = JOB) -> None:
    with pytest.raises(TooManyRequestsError):
        await call(training, job, "late")
    assert training.coordinator(await training.cluster.leader()).refused == 1
    await asyncio.sleep(LONG_S)
    assert await call(training, job, "late") == ["late"]


@pytest.mark.exhaustive
@pytest.mark.slow
def test_number_of_jobs_with_heartbeats_is_bounded() -> None:
    async def scenario(training: Training) -> None:
        await report(training, ((f"job{number}", ["a"]) for number in range(MAX_JOBS + 1)))
        await refuses_then_serves(training)

    play(scenario)


@pytest.mark.interpreted
def test_options_of_a_job_are_not_read_while_its_groups_are_alive() -> None:
    async def scenario(training: Training) -> None:
        coordinator = training.coordinator(await training.cluster.leader())
        read: list[str] = []
        coordinator._stored = read.append
        for _ in range(4):
            await report(training, ((f"job{number}", ["a"]) for number in range(10)))
            await asyncio.sleep(2)
        assert coordinator.groups == 10
        assert read == []
        await asyncio.sleep(LONG_S)
        assert coordinator.groups == 0
        assert len(read) == 10

    play(scenario)


def test_groups_of_all_jobs_together_are_bounded() -> None:
    async def scenario(training: Training) -> None:
        groups = [str(number) for number in range(MAX_GROUPS)]
        await report(training, ((f"job{number}", groups) for number in range(MAX_ALL_GROUPS // MAX_GROUPS)))
        await refuses_then_serves(training)

    play(scenario)


def test_size_of_waiting_calls_is_bounded_at_each_node() -> None:
    async def scenario(training: Training) -> None:
        await training.set_options('{"min_replicas": 1000}')
        callers = training.callers(await training.cluster.follower())
        large = QuorumMember(replica_id="a", data="x" * (MAX_REQUEST_BYTES - 100))
        asked = [callers.call(JOB, large) for _ in range(MAX_CALLS_BYTES // MAX_REQUEST_BYTES)]
        with pytest.raises(TooManyRequestsError):
            callers.call(JOB, large)
        for reply in asked[:2]:
            reply.cancel()
        await asyncio.sleep(1)
        callers.call(JOB, large)
        assert callers.waiting == len(asked) - 1

    play(scenario)


def test_groups_of_one_job_are_bounded() -> None:
    async def scenario(training: Training) -> None:
        await report(training, [(JOB, [str(number) for number in range(MAX_GROUPS)])])
        assert await call(training, "other", "a") == ["a"]
        await refuses_then_serves(training)

    play(scenario)


def test_job_whose_last_quorum_exceeds_the_limit_is_rejected_entirely() -> None:
    async def scenario(training: Training) -> None:
        assert await call(training, JOB, "a") == ["a"]
        await asyncio.sleep(LONG_S)
        groups = [str(number) for number in range(MAX_GROUPS)]
        full = ((f"job{number}", groups[: MAX_GROUPS - (number == 0)]) for number in range(MAX_ALL_GROUPS // MAX_GROUPS))
        await report(training, full)
        with pytest.raises(TooManyRequestsError):
            await call(training, JOB, "b")
        assert await call(training, "new", "a") == ["a"]

    play(scenario)
