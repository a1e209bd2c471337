"""Members whose links have latency, or little bandwidth. Time is virtual."""

import asyncio
from collections import Counter
from random import Random
from statistics import mean

import pytest

from raftkv._cluster.config import ServerConfig
from raftkv.errors import TooManyRequestsError
from raftkv.pb.torchft import QuorumMember
from raftkv.server.node.component_settings import raft_config
from raftkv.server.peer.codec import encode
from raftkv.server.replica.flow_control import MAX_WINDOW_BYTES
from raftkv.server.replica.leader import quorum_coordinator
from raftkv.server.replica.peer_prober import PeerProber
from raftkv_chaos.rigs import replicas
from raftkv_chaos.rigs.leases import Leases
from raftkv_chaos.rigs.replicas import simulate
from tests.server.state.lighthouse.groups import JOB, Training

MEGABYTE = 1_000_000


@pytest.fixture(autouse=True)
def windows_of_a_real_member(monkeypatch):
    monkeypatch.setattr(replicas, "Config", lambda node_id: raft_config(ServerConfig(), node_id))


async def slow_down(cluster, round_trip_s, bytes_per_s=1e12):
    """Returns the leader, and a counter of the bytes that each member is sent. `bytes_per_s` may be a function."""
    leader, loop = await cluster.leader(), asyncio.get_running_loop()
    post, busy_until, sent = cluster.network.post, Counter(), Counter()

    def delayed(message):
        link, size = (message.source, message.target), len(encode(message))
        sent[message.target] += size
        rate = bytes_per_s() if callable(bytes_per_s) else bytes_per_s
        busy_until[link] = max(busy_until[link], loop.time()) + size / rate + 1e-8
        loop.call_at(busy_until[link] + round_trip_s / 2, post, message)
        return True

    def probe(prober):
        prober.probe()
        loop.call_later(1, probe, prober)

    cluster.network.post = delayed
    for node in cluster.nodes.values():
        probe(PeerProber(node.replica, node.replica.clock, loop.time, "1"))
    await asyncio.sleep(2)
    return leader, sent


async def duration(request, *, after_s=0.0):
    await asyncio.sleep(after_s)
    began = asyncio.get_running_loop().time()
    await request()
    return asyncio.get_running_loop().time() - began


def window(leader, follower):
    return leader.replica._raft.progress(follower.node_id).inflights


@pytest.mark.parametrize("count", [3, 5])
def test_reads_and_renewals_succeed_at_every_member_with_round_trips_of_700_ms(count):
    async def scenario(cluster):
        leases = Leases(cluster)
        leader, _ = await slow_down(cluster, 0.7)
        await leases.grant(leader, 7, 10)
        for node in cluster.nodes.values():
            await leader.put("key", str(node.node_id))
            assert await node.get("key") == str(node.node_id)
            assert await leases.renew(node, 7) == 10

    simulate(scenario, count=count)


def test_a_follower_gets_the_response_of_the_lighthouse_with_round_trips_of_700_ms(monkeypatch):
    monkeypatch.setattr(quorum_coordinator, "MAX_GROUPS", 0)  # a rejection does not go through the log

    async def scenario(cluster):
        training = Training(cluster)
        await slow_down(cluster, 0.7)
        calls = training.callers(await cluster.follower())
        with pytest.raises(TooManyRequestsError):
            async with asyncio.timeout(5):
                await calls.call(JOB, QuorumMember(replica_id="a"))
        training.stop()

    simulate(scenario)


def test_a_lost_read_is_retried_after_half_a_second_also_on_a_slow_link():
    async def scenario(cluster):
        leader, _ = await slow_down(cluster, 0.7)
        follower = await cluster.follower()
        cluster.network.cut(follower.node_id, leader.node_id)
        asyncio.get_running_loop().call_later(0.4, cluster.network.heal)
        assert 1.2 <= await duration(lambda: follower.get("key")) <= 1.31

    simulate(scenario)


@pytest.mark.parametrize("round_trip_s", [0.02, 0.2])
def test_scattered_requests_take_one_round_trip(round_trip_s):
    async def scenario(cluster):
        leader, _ = await slow_down(cluster, round_trip_s)
        rng = Random(1)
        for request in (lambda: leader.put("key", "value"), lambda: leader.get("key")):
            took_s = await asyncio.gather(*[duration(request, after_s=rng.uniform(0, 2)) for _ in range(200)])
            assert mean(took_s) < 1.05 * round_trip_s

    simulate(scenario)


def test_a_local_network_keeps_two_appends_in_flight():
    async def scenario(cluster):
        leader, _ = await slow_down(cluster, 0.001)
        follower = await cluster.follower()
        for _ in range(5):
            leader.put("key", "value")
            await asyncio.sleep(0.0001)
        assert len(window(leader, follower)) == 2

    simulate(scenario)


def test_the_window_of_a_wide_link_grows_to_its_limit():
    async def scenario(cluster):
        leader, _ = await slow_down(cluster, 0.2)
        follower, began, largest = await cluster.follower(), cluster.now(), 0
        for write in [leader.put("key", "x" * MEGABYTE) for _ in range(60)]:
            await write
            largest = max(largest, window(leader, follower).size)
        assert cluster.now() - began < 1.5
        assert MAX_WINDOW_BYTES / 2 < largest <= MAX_WINDOW_BYTES + MEGABYTE

    simulate(scenario, count=2)


async def bytes_in_flight(leader, follower, megabytes):
    """Writes so much at once. Yields the bytes in flight after each write."""
    for write in [leader.put("key", "x" * (MEGABYTE // 4)) for _ in range(4 * megabytes)]:
        await write
        yield window(leader, follower).size


def test_the_window_shrinks_when_the_bandwidth_falls():
    async def scenario(cluster):
        bytes_per_s, sizes = 12 * MEGABYTE, []
        leader, _ = await slow_down(cluster, 0.2, lambda: bytes_per_s)
        async for size in bytes_in_flight(leader, await cluster.follower(), 30):
            sizes.append(size)
            if size > 4 * MEGABYTE:
                bytes_per_s = 5 * MEGABYTE
        assert max(sizes) > 4 * MEGABYTE
        assert max(sizes[-30:]) < 3.5 * MEGABYTE

    simulate(scenario, count=2)


def test_the_window_shrinks_while_the_link_is_idle():
    async def scenario(cluster):
        leader, _ = await slow_down(cluster, 0.2)
        follower = await cluster.follower()
        before = [size async for size in bytes_in_flight(leader, follower, 12)]
        await asyncio.sleep(10)
        after = [size async for size in bytes_in_flight(leader, follower, 12)]
        assert after[0] <= before[0] < max(before)

    simulate(scenario, count=2)


def test_heartbeats_stay_timely_on_a_saturated_thin_link():
    async def scenario(cluster):
        leader, _ = await slow_down(cluster, 0.2, bytes_per_s=MEGABYTE)
        for _ in range(350):
            leader.put("key", "x" * 100_000)
        assert max([await duration(lambda: leader.get("other"), after_s=1) for _ in range(20)]) < 1

    simulate(scenario, count=2, timeout_s=60)


def test_read_rounds_do_not_repeat_the_entries_of_a_probe():
    async def scenario(cluster):
        leader, sent = await slow_down(cluster, 0.2)
        follower = await cluster.follower()
        reads = asyncio.gather(*[duration(lambda: leader.get("other"), after_s=number / 200) for number in range(200)])
        await asyncio.sleep(0.3)
        leader.replica.peer_unreachable(follower.node_id)
        await leader.put("key", "x" * MEGABYTE)
        await reads
        assert sent[follower.node_id] < 5 * MEGABYTE

    simulate(scenario)
