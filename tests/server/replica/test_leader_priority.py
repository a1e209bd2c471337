"""Leadership moves to the voter with the highest priority, unless that would undo a decision or harm the cluster."""

import asyncio
from itertools import pairwise

import pytest
from structlog.testing import capture_logs

from raftkv._cluster.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.raft.messages import Append, TimeoutNow
from raftkv.server.replica import leader_priority
from raftkv.server.replica.leader_priority import STABLE_S
from raftkv.server.replica.peer_prober import PeerProber
from raftkv_chaos.rigs.replicas import simulate, until

SUSPENSION_S = 150


@pytest.fixture(autouse=True)
def short_suspension(monkeypatch):
    monkeypatch.setattr(leader_priority, "SUSPENSION_S", SUSPENSION_S)


def run_tasks(node):
    """Starts the background tasks of a member, which are cancelled when it stops."""
    prober = PeerProber(node.replica, node.replica.clock, node.cluster.now, "1")
    node.tasks = asyncio.gather(prober.run(), node.replica.priority.run(prober.reaches_quorum), return_exceptions=True)
    node.tasks.add_done_callback(lambda tasks: tasks.exception())


def restart(node, priority):
    node.tasks.cancel()
    node.cluster.settings["leader_priority"] = priority
    node.restart()
    run_tasks(node)


async def members(cluster, *priorities):
    """Returns the leader, then the followers, of which the first ones have these priorities."""
    leader = await cluster.leader()
    followers = [node for node in cluster.nodes.values() if node is not leader]
    for node in cluster.nodes.values():
        run_tasks(node)
    for node, priority in zip(followers, priorities, strict=False):
        restart(node, priority)
    return leader, *followers


async def keeps_leading(node, seconds):
    term = node.replica.term
    await asyncio.sleep(seconds)
    return node.replica.is_leader and node.replica.term == term


def test_the_highest_priority_leads_after_a_minute_and_one_transfer():
    async def scenario(cluster):
        leader, _, highest = await members(cluster, 1, 2)
        term = leader.replica.term
        assert await keeps_leading(leader, STABLE_S)
        await asyncio.sleep(5)
        assert await keeps_leading(highest, STABLE_S + 10)
        assert highest.replica.term == term + 1
        highest.crash()
        await cluster.leader(other_than=highest.node_id)

    simulate(scenario)


@pytest.mark.parametrize("priority", [0, 5])
def test_equal_priorities_change_nothing(priority):
    async def scenario(cluster):
        leader, *_ = await members(cluster)
        assert await keeps_leading(leader, STABLE_S + 10)

    simulate(scenario, leader_priority=priority)


def stops(cluster, leader, preferred):
    preferred.tasks.cancel()


def restarts(cluster, leader, preferred):
    restart(preferred, 1)


def lags(cluster, leader, preferred):
    post = cluster.network.post
    cluster.network.post = lambda message: (
        (isinstance(message, Append) and message.target == preferred.node_id) or post(message)
    )
    leader.put("key", "value")


def reaches_only_the_leader(cluster, leader, preferred):
    for other in set(cluster.ids) - {leader.node_id}:
        cluster.network.cut(preferred.node_id, other)


def has_an_older_leader(cluster, leader, preferred):
    del leader.replica.peer_rpc._handlers[PeerMethod.LEADER_PRIORITY]


@pytest.mark.parametrize("trouble", [stops, restarts, lags, reaches_only_the_leader, has_an_older_leader])
def test_no_transfer_begins_to_a_member_that(trouble):
    async def scenario(cluster):
        leader, preferred, *_ = await members(cluster, 1)
        await asyncio.sleep(STABLE_S - 10)
        trouble(cluster, leader, preferred)
        for _ in range(50):
            assert await keeps_leading(leader, 0.5)
            assert not leader.replica._raft.status().transfer_target

    simulate(scenario, count=5)


def test_a_suspension_survives_restarts_and_ends_in_time():
    async def scenario(cluster):
        other, preferred, _ = await members(cluster, 1)
        await other.replica.transfer_leadership(preferred.node_id)
        preferred.replica.priority.suspend()
        await preferred.replica.transfer_leadership(other.node_id)
        restart(preferred, 1)
        assert await keeps_leading(other, SUSPENSION_S - 3)
        await asyncio.sleep(6)
        assert preferred.replica.is_leader

    simulate(scenario)


@pytest.mark.interpreted
def test_a_resignation_over_a_stalled_disk_suspends_transfers():
    async def scenario(cluster):
        other, preferred, _ = await members(cluster, 1)
        await other.replica.transfer_leadership(preferred.node_id)
        await asyncio.sleep(1)
        preferred.storage.submit = lambda job, done: None
        preferred.put("key", "value")
        successor = await cluster.leader(other_than=preferred.node_id)
        await asyncio.sleep(2)
        restart(preferred, 1)
        assert await keeps_leading(successor, SUSPENSION_S - 10)
        await until(lambda: preferred.replica.is_leader)

    simulate(scenario)


@pytest.mark.parametrize("priority", [-1, 1001])
def test_a_priority_out_of_range_is_rejected(priority):
    with pytest.raises(ConfigError, match="--leader-priority: must be from 0 to 1000"):
        ServerConfig(leader_priority=priority)


def fail_transfers(cluster, target):
    """Returns the times of the attempts. `del cluster.network.post` ends the fault."""
    post, attempts = cluster.network.post, []

    def filtered(message):
        if not isinstance(message, TimeoutNow) or message.target != target.node_id:
            post(message)
        elif not attempts or cluster.now() > attempts[-1] + 5:
            attempts.append(cluster.now())

    cluster.network.post = filtered
    return attempts


def test_failed_transfers_back_off_up_to_a_cap_until_the_member_leads(monkeypatch):
    monkeypatch.setattr(leader_priority, "MAX_BACKOFF_S", 180.0, raising=False)

    async def scenario(cluster):
        leader, preferred, _ = await members(cluster, 1)
        attempts = fail_transfers(cluster, preferred)
        await asyncio.sleep(380)
        assert [later - earlier for earlier, later in pairwise(attempts)] == pytest.approx([120, 180], abs=4)
        del cluster.network.post
        await leader.replica.transfer_leadership(preferred.node_id)
        await asyncio.sleep(2)
        await preferred.replica.transfer_leadership(leader.node_id)
        await asyncio.sleep(STABLE_S + 5)
        assert preferred.replica.is_leader

    simulate(scenario)


def test_the_next_priority_leads_while_transfers_to_the_highest_fail():
    async def scenario(cluster):
        _, second, highest = await members(cluster, 1, 2)
        fail_transfers(cluster, highest)
        await asyncio.sleep(STABLE_S + 10)
        assert second.replica.is_leader

    simulate(scenario)


def test_each_member_logs_a_suspension_once():
    async def scenario(cluster):
        leader, *_ = await members(cluster, 1)
        await asyncio.sleep(2)
        with capture_logs() as logs:
            leader.replica.priority.suspend()
            leader.replica.priority.suspend()
            await asyncio.sleep(10)
        assert sum("priorities suspended" in line["event"] for line in logs) == 3

    simulate(scenario)
