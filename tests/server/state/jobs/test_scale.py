"""Large jobs: the cost of a join does not depend on the number of nodes, and 10,000 nodes form a round."""

import asyncio
from collections.abc import Iterable

import pytest

from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.server.reply import Reply
from raftkv.server.state.command import LEASE_GRANT, RENDEZVOUS, body
from raftkv_chaos.rigs.replicas import ReplicaCluster, simulate
from raftkv_chaos.sim.machine.loop import LoopClock
from tests.campaigns import campaign
from tests.growth import executed_lines
from tests.server.state.jobs.jobs import JOB, Jobs, settings

MANY = campaign(2_000, 10_000)
SEVERAL = 500


def test_join_writes_one_key_in_jobs_of_any_size() -> None:
    jobs = Jobs(settings(SEVERAL, SEVERAL))
    sizes = []
    for number in range(SEVERAL - 1):
        lease = jobs.lease(f"{number:04}")
        request = pb.JoinRequest(job=JOB, node=f"{number:04}", lease=lease, settings=jobs.settings)
        outcome = jobs.log.apply(rendezvous=pb.JobChange(join=request))
        sizes.append((len(outcome.events), sum(len(event.encoded or b"") for event in outcome.events)))
    assert {count for count, _ in sizes[1:]} == {1}
    assert max(size for _, size in sizes[1:]) < 400


def test_join_costs_the_same_in_jobs_of_any_size() -> None:
    jobs = Jobs(settings(2 * SEVERAL, 2 * SEVERAL))
    work = []
    for number in range(2 * SEVERAL - 1):
        jobs.lease(f"{number:04}")
        work.append(executed_lines(jobs.join, f"{number:04}") if number % 50 == 1 else 0)
        if number % 50 != 1:
            jobs.join(f"{number:04}")
    measured = [lines for lines in work if lines]
    assert len(measured) == 20
    assert max(measured) <= min(measured) * 1.05


def test_round_of_many_is_written_once_and_each_rejoin_is_one_key() -> None:
    jobs = Jobs(settings(SEVERAL, SEVERAL))
    names = [f"{number:04}" for number in range(SEVERAL)]
    token = jobs.join_all(*names).token
    jobs.join("spare")
    deaths = jobs.die("0007")
    assert [event.key.rsplit(b"/", 1)[1] for event in deaths.events] == [b"0007", b"00000001", b"job"]
    before = jobs.log.machine.store.key_count
    jobs.join_all(*(name for name in names if name != "0007"), after=token)
    assert jobs.world()[7] == "spare"
    assert jobs.log.machine.store.key_count == before + 1


class RecordingObserver:
    """Counts how often all nodes of the job are notified."""

    def __init__(self) -> None:
        self.all = 0

    def changed(self, jobs: Iterable[str], nodes: Iterable[tuple[str, str]]) -> None:
        del nodes
        self.all += len(list(jobs))

    def reloaded(self) -> None:
        raise AssertionError


def test_successive_failures_are_not_sent_to_all_nodes_each() -> None:
    jobs = Jobs(settings(1, SEVERAL))
    names = [f"{number:04}" for number in range(SEVERAL)]
    jobs.join_all(*names)
    jobs.rendezvous.observer = told = RecordingObserver()
    for name in names[: SEVERAL // 2]:
        jobs.die(name)
    assert told.all <= 5
    assert jobs.look().reason == "0000 died, 0001 died, 0002 died, and others"
    assert jobs.look().awaited == SEVERAL // 2


@pytest.mark.slow
def test_thousands_of_nodes_form_a_round() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        replica = (await cluster.leader()).replica
        clock = LoopClock(asyncio.get_running_loop())
        chosen = settings(MANY, MANY)

        async def all_of(entries: list[bytes]) -> list[Reply[object]]:
            replies = [replica.propose(entry) for entry in entries]
            for reply in replies:
                await reply
            return replies

        for first in range(0, MANY, 1000):
            numbers = range(first + 1, first + 1001)
            grants = [rpc.LeaseGrantRequest(ID=number, TTL=600) for number in numbers]
            joins = [pb.JoinRequest(job=JOB, node=f"n{number}", lease=number, settings=chosen) for number in numbers]
            await all_of([body(LEASE_GRANT, grant.SerializeToString()) for grant in grants])
            begun = clock.now()
            await all_of([body(RENDEZVOUS, pb.JobChange(join=join).SerializeToString()) for join in joins])
        assert clock.now() - begun < 2.0
        await cluster.agree()
        worlds = [node.replica.machine.rendezvous.jobs[JOB].rounds.world for node in cluster.nodes.values()]
        for world in worlds:
            assert world is not None
            assert len(world.ranks) == MANY

    simulate(scenario)
