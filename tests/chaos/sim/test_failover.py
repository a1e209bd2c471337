"""The successor campaigns at once only if the leader has died."""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from raftkv.server.peer.inbound import InboundConnection
from raftkv.server.raft.raft import Raft
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import draw_setup
from raftkv_chaos.sim.machine.logs import captured_logs
from raftkv_chaos.sim.machine.loop import run
from tests.campaigns import campaign

TICK_S = 0.1
pytestmark = pytest.mark.parametrize("seed", range(campaign(2, 50)))


async def kill_leader(cluster, leader):
    cluster.end(leader, power=False)
    await asyncio.sleep(TICK_S / 2)
    assert cluster.leader() is not None


async def kill_follower(cluster, leader):
    cluster.end(leader % 3 + 1, power=False)


async def reset_one_follower(cluster, leader):
    for end in cluster.sockets._ends:
        if end.host.number == leader % 3 + 1:
            end.abort()


async def restart_proxy_before_leader(cluster, leader):
    """The leader's own connections stay, and it does not notice the end of the others."""
    listener = cluster.sockets._listeners.pop(leader)
    for end in cluster.sockets._ends:
        if end.host.number == leader and isinstance(end._protocol, InboundConnection):
            end.other.lose(None)
    await asyncio.sleep(TICK_S / 4)
    cluster.sockets._listeners[leader] = listener


def elections(fault, seed):
    setup = draw_setup(0, nodes=3, kinds=())
    setup = replace(setup, connected=True, knobs=replace(setup.knobs, tick_s=TICK_S, election_ticks=10))

    async def scenario():
        cluster = SimCluster(asyncio.get_running_loop(), setup, Random(seed), pytest.fail)
        await asyncio.sleep(5 + TICK_S / 2)
        term = cluster.leader().instance.replica.term
        await fault(cluster, cluster.leader().number)
        await asyncio.sleep(3)
        return cluster.leader().instance.replica.term - term

    with captured_logs(None):
        return run(scenario())


@pytest.mark.parametrize(("fault", "needed"), [(kill_leader, 1), (kill_follower, 0), (reset_one_follower, 0)])
def test_a_fault_causes_no_needless_election(fault, needed, seed):
    assert elections(fault, seed) == needed


def test_a_refusing_proxy_causes_no_more_elections_than_its_closed_connections(seed, monkeypatch):
    found = elections(restart_proxy_before_leader, seed)
    monkeypatch.setattr(Raft, "leader_down", lambda _: None)
    assert found <= elections(restart_proxy_before_leader, seed)
