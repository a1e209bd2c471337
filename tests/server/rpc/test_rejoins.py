"""Nodes whose world has ended join again: those that reach a member in one turn share a log entry, if all members know it."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from raftkv.errors import TooManyRequestsError
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.server.replica.backend_quota import BackendQuota
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call
from raftkv.server.rpc.rendezvous import RendezvousService
from raftkv.server.state.auth.tokens import SimpleTokenProvider
from raftkv.server.state.command import LEASE_GRANT, LEASE_REVOKE, body
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, simulate, until
from tests.server.state.jobs.jobs import JOB, settings

NODES = range(1, 21)
MAX_PENDING = 50


class Job:
    """A job whose nodes all reach the leader, in one turn."""

    def __init__(self, cluster: ReplicaCluster, leader: ReplicaNode) -> None:
        self.cluster = cluster
        self.replica = leader.replica
        self.service = service(leader)
        self.token = 0

    def join(self, node: int, **more: Any) -> Reply[Any]:
        request = pb.JoinRequest(
            job=JOB, node=f"n{node:02}", lease=node, after_token=self.token, settings=settings(1, 20), **more
        )
        return self.service.join(request, Call("", body=request.SerializeToString()))

    async def join_all(self, **more: Any) -> tuple[list[pb.Standing], int]:
        """All that are alive join. Returns their statuses, and the number of log entries that this took."""
        before = self.replica.machine.applied_index
        replies = [self.join(node, **more) for node in NODES if self.replica.machine.lessor.exists(node)]
        answers = [await reply for reply in replies]
        statuses = [a.standing if isinstance(a, pb.RendezvousResponse) else status_of(a) for a in answers]
        return statuses, self.replica.machine.applied_index - before

    async def start(self) -> None:
        for node in NODES:
            await self.replica.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=node, TTL=60).SerializeToString()))
        self.token = (await self.join_all())[0][-1].token
        await self.replica.propose(body(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7).SerializeToString()))


def service(node: ReplicaNode) -> RendezvousService:
    tokens = SimpleTokenProvider(node.cluster.now, 300.0)
    quota = BackendQuota(None, lambda: 0, lambda: None)
    return RendezvousService(node.replica, quota, Authorizer(node.replica, tokens), election_timeout_s=1.0, max_connections=100)


def status_of(answer: bytes) -> pb.Standing:
    return pb.RendezvousResponse.FromString(answer).standing


def with_job(scenario: Callable[[Job], Awaitable[None]]) -> None:
    async def run(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        job = Job(cluster, leader)
        await job.start()
        await scenario(job)
        await cluster.agree()
        jobs = [node.replica.machine.rendezvous.jobs[JOB] for node in cluster.nodes.values()]
        assert (
            len({(each.rounds.phase, each.rounds.number, tuple(each.nodes.ready), each.rounds.last_token) for each in jobs})
            == 1
        )

    simulate(run, max_pending=MAX_PENDING)


def test_rejoins_of_a_turn_are_one_log_entry() -> None:
    async def scenario(job: Job) -> None:
        statuses, entries = await job.join_all()
        assert entries == 1
        assert {(status.role, status.world_size) for status in statuses} == {(pb.MEMBER, 19)}
        assert sorted(status.rank for status in statuses) == list(range(19))

    with_job(scenario)


@pytest.mark.parametrize("changed", [{"address": "elsewhere"}, {"data": "29500"}, {"incarnation": "2"}, {"segments": ["rack"]}])
def test_join_with_something_new_is_an_entry_of_its_own(changed: dict[str, Any]) -> None:
    async def scenario(job: Job) -> None:
        assert (await job.join_all(**changed))[1] == 19

    with_job(scenario)


def test_repeated_rejoin_changes_nothing() -> None:
    async def scenario(job: Job) -> None:
        first, again = job.join(1), job.join(1)
        assert status_of(await first).role == status_of(await again).role == pb.READY
        late: pb.RendezvousResponse = await job.join(1)
        assert (late.standing.role, late.standing.ready, late.standing.awaited) == (pb.READY, 1, 18)

    with_job(scenario)


def test_rejoins_fail_with_their_proposal() -> None:
    async def scenario(job: Job) -> None:
        rejoin = job.join(1)
        writes = [job.replica.propose(body(LEASE_REVOKE, b"")) for _ in range(MAX_PENDING)]
        with pytest.raises(TooManyRequestsError):
            await rejoin
        await until(lambda: all(write.done() for write in writes))

    with_job(scenario)
