"""The age of a job's end, by which an agent knows whether it is a rerun or a late node."""

import asyncio
import gc
import os
import urllib.request

import pytest

from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient
from raftkv.embed.process import Process
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.pb.rendezvous import JobSettings
from raftkv.server.replica.leader.job_timers import JobTimers
from raftkv.server.replica.peer_prober import PeerProber
from raftkv.server.rpc.job_ends import JobEnds
from raftkv.server.state.command import LEASE_GRANT, RENDEZVOUS, body
from raftkv_chaos.live.preload import Control, build
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from raftkv_chaos.rigs.replicas import simulate
from tests.server.state.jobs.jobs import JOB, settings

EPOCH_S = 1e9


class Follower:
    """A member whose wall clock is `ahead_s` ahead of the leader's, with a running job. Time is virtual."""

    async def start(self, cluster, ahead_s):
        self.cluster, self.ahead_s = cluster, ahead_s
        self.leader, self.node = (await cluster.leader()).replica, await cluster.follower()
        PeerProber(self.leader, self.leader.clock, self.leader_time, "1")
        JobTimers(self.leader, self.leader.clock, asyncio.get_running_loop(), self.leader_time).start()
        self.observe()
        await self.leader.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=1, TTL=600).SerializeToString()))
        await self.join()
        return self

    def leader_time(self):
        return EPOCH_S + self.cluster.now()

    def own_time(self):
        return self.leader_time() + self.ahead_s

    def observe(self):
        replica = self.node.replica
        self.store, prober = replica.machine.rendezvous, PeerProber(replica, replica.clock, self.own_time, "1")
        prober.probe()
        self.ends = JobEnds(self.store.jobs, self.store.observer, replica.clock, self.own_time, prober.leader_ahead_s)
        self.store.observer = self.ends

    async def change(self, **change):
        await self.leader.propose(body(RENDEZVOUS, pb.JobChange(**change).SerializeToString()))

    async def join(self):
        await self.change(join=pb.JoinRequest(job=JOB, node="a", lease=1, settings=settings(1, 1)))
        assert await self.age_after(3) == 0

    async def close(self):
        await self.change(close=pb.CloseRequest(job=JOB))

    async def age_after(self, seconds):
        await asyncio.sleep(seconds)
        return pytest.approx(self.ends.closed_seconds(self.store.jobs[JOB]), abs=0.1)


@pytest.mark.parametrize("ahead_s", [-180, -2, 0, 2, 180])
def test_the_wall_clock_of_a_member_that_is_caught_up_does_not_matter(ahead_s):
    async def scenario(cluster):
        member = await Follower().start(cluster, ahead_s)
        await member.close()
        assert await member.age_after(10) == 10
        await member.change(reopen=pb.ReopenRequest(job=JOB))
        await member.join()
        await member.close()
        assert await member.age_after(5) == 5
        member.ahead_s += 3600
        assert await member.age_after(5) == 10

    simulate(scenario)


@pytest.mark.parametrize(("fault", "late_s"), [("partition", 2), ("partition", 30), ("restart", 30), ("snapshot", 30)])
def test_a_member_that_applies_the_end_late_does_not_take_it_for_recent(fault, late_s):
    async def scenario(cluster):
        member = await Follower().start(cluster, 0)
        cluster.network.isolate(member.node.node_id)
        await member.close()
        for _ in range(60 if fault == "snapshot" else 0):
            (await cluster.leader()).put("key", "value")
        await asyncio.sleep(late_s)
        cluster.network.heal()
        if fault == "restart":
            member.node.restart()
            member.observe()
        assert await member.age_after(5) == late_s + 5

    simulate(scenario, snapshot_count=30, catch_up_entries=5)


def test_the_end_of_a_removed_job_is_forgotten():
    async def scenario(cluster):
        member = await Follower().start(cluster, 0)
        await member.close()
        await member.change(remove=pb.RemoveRequest(job=JOB))
        await cluster.agree()
        gc.collect()
        assert not member.ends._ends

    simulate(scenario)


def has_probed_its_peer(node):
    with urllib.request.urlopen(f"{node.client_url}/metrics", timeout=30) as response:
        return any(b"peer_round_trip_time_seconds_count" in line and float(line.split()[-1]) for line in response)


@pytest.mark.slow
@pytest.mark.parametrize(
    "leader", [0, pytest.param(1, marks=pytest.mark.exhaustive)], ids=["follower ahead", "follower behind"]
)
def test_members_with_skewed_clocks_report_the_true_age(leader, tmp_path):
    cluster = RaftkvCluster(tmp_path / "cluster", size=2)
    control = Control(build(tmp_path), folder=tmp_path, data=tmp_path / "none", clock=SystemClock())
    control.change(wall_offset_s=180.0)
    skewed = cluster.nodes[1]
    skewed.process = Process(skewed.name, skewed.process.command, log=skewed.log, environment=os.environ | control.environment)
    with cluster, BlockingClient(cluster.nodes[1 - leader].endpoint, timeout=30) as client:
        target = cluster.nodes[leader].caller.call(rpc.StatusRequest()).header.member_id
        cluster.leader().caller.call(rpc.MoveLeaderRequest(targetID=target))
        cluster.wait_until(lambda: all(map(has_probed_its_peer, cluster.nodes)))
        job = client.rendezvous(JOB)
        with job.participant("a", JobSettings(min_nodes=1, max_nodes=1)) as node:
            node.next_round(timeout=30)
            before = SystemClock().now()
            job.close()
            after = SystemClock().now()
        cluster.wait_until(lambda: job.history().closed_seconds)
        assert SystemClock().now() - after <= job.history().closed_seconds < SystemClock().now() - before + 90
