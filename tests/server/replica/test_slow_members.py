"""Members that apply slowly, or that were away: their memory stays bounded, and their stale state stops no other member."""

import asyncio
from functools import partial

import pytest

from raftkv.pb import rpc
from raftkv.server.node.client_server import _raise_no_space
from raftkv.server.raft.config import Config
from raftkv.server.state.command import COMPACT, body
from raftkv_chaos.rigs import replicas
from raftkv_chaos.rigs.replicas import simulate


@pytest.mark.interpreted
@pytest.mark.parametrize("leads", [True, False])
def test_unapplied_entries_are_bounded_in_bytes(monkeypatch, leads):
    small = partial(Config, max_uncommitted_bytes=5000, max_cached_bytes=1000, max_append_bytes=1000)
    monkeypatch.setattr(replicas, "Config", small)

    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        slow, fast = (leader, follower) if leads else (follower, leader)
        applier, held = slow.replica._work.applier, []
        applier.extend = held.extend
        puts = []
        for number in range(100):
            puts.append(fast.put("k", f"{number:1000}"))
            await asyncio.sleep(0.01)
        assert sum(len(entry.data) for entry in slow.replica._raft._log.unapplied()) < 15_000
        del applier.extend
        applier.extend(held)
        slow.replica.wake()
        for put in puts:
            await put
        assert await slow.get("k") == f"{99:1000}"

    simulate(scenario)


@pytest.mark.parametrize("freed", [True, False])
def test_a_member_that_was_away_raises_no_alarm_for_space_that_is_free_again(freed):
    async def scenario(cluster):
        leader, away = await cluster.leader(), await cluster.follower()
        for _ in range(10):
            revision = (await leader.put("k", "x" * 1000)).header.revision
        await cluster.agree()
        cluster.network.isolate(away.node_id)
        if freed:
            await leader.replica.propose(body(COMPACT, rpc.CompactionRequest(revision=revision).SerializeToString()))
        await asyncio.sleep(0.3)
        _raise_no_space(away.replica)
        cluster.network.heal()
        await asyncio.sleep(3)
        assert bool(leader.replica.machine.alarms) != freed

    simulate(scenario)


def test_a_read_that_waits_for_a_snapshot_needs_no_further_entry():
    async def scenario(cluster):
        leader, away = await cluster.leader(), await cluster.follower()
        cluster.network.cut(leader.node_id, away.node_id)
        for number in range(30):
            await leader.put("k", str(number))
        await asyncio.sleep(0.3)
        stream = cluster.network.stream

        async def slow_stream(message, frames):
            await asyncio.sleep(1)
            await stream(message, frames)

        cluster.network.stream = slow_stream
        cluster.network.heal()
        assert await away.get("k") == "29"

    simulate(scenario, snapshot_count=5, catch_up_entries=2)
