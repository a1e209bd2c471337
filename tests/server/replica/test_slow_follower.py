"""The leader's log while a follower behind a slow link gets a snapshot, and the entries after it."""

import asyncio

import pytest

from raftkv.pb import rpc
from raftkv.server.state.command import DELETE_RANGE, body
from raftkv.server.storage.engine import Table
from raftkv_chaos.rigs.replicas import simulate

LINK_BYTES_PER_S = 20_000
ENTRY_BYTES = 10_000
KEPT_BYTES = 100_000
KEYS = 30
SNAPSHOT_BYTES = 2 * KEYS * ENTRY_BYTES
"""Each value is in two tables."""


@pytest.fixture(autouse=True)
def _small_limit(monkeypatch):
    monkeypatch.setattr("raftkv.server.replica.snapshots.KEPT_BYTES", KEPT_BYTES, raising=False)
    monkeypatch.setattr(
        "raftkv.server.storage.snapshot.snapshot_messages.__kwdefaults__", {"chunk_bytes": 20_000, "omitted": None}
    )


def slow_down(cluster, leader, follower):
    """Messages reach the follower in order, and they and snapshots at the rate of the link."""
    loop, post, stream = asyncio.get_running_loop(), cluster.network.post, cluster.network.stream
    free_at = 0.0

    def slow_post(message):
        nonlocal free_at
        if (message.source, message.target) != (leader.node_id, follower.node_id):
            return post(message)
        size = 1 + sum(len(entry.data) for entry in getattr(message, "entries", ()))
        free_at = max(free_at, loop.time()) + size / LINK_BYTES_PER_S
        loop.call_at(free_at, post, message)
        return True

    async def slow_frames(frames):
        async for frame in frames:
            await asyncio.sleep(len(frame) / LINK_BYTES_PER_S)
            yield frame

    cluster.network.post = slow_post
    cluster.network.stream = lambda message, frames: stream(message, slow_frames(frames))


async def write_while_it_returns(cluster, *, link_share, seconds):
    """Returns leader and follower, and the largest size of the leader's log."""
    leader, follower = await cluster.leader(), await cluster.follower()
    follower.crash()
    for number in range(KEYS):
        await leader.put(f"k{number}", "v" * ENTRY_BYTES)
    slow_down(cluster, leader, follower)
    follower.start()
    request = body(DELETE_RANGE, rpc.DeleteRangeRequest(key=bytes(ENTRY_BYTES)).SerializeToString())  # changes no state
    largest, end = 0, cluster.now() + seconds
    while cluster.now() < end:
        await leader.replica.propose(request)
        await asyncio.sleep(ENTRY_BYTES / LINK_BYTES_PER_S / link_share)
        largest = max(largest, sum(len(row) for _, row in leader.engine.scan(Table.LOG)))
    return leader, follower, largest


def test_log_is_bounded_in_bytes_when_writes_are_faster_than_the_link():
    async def scenario(cluster):
        _, _, largest = await write_while_it_returns(cluster, link_share=2.0, seconds=45)
        assert largest < KEPT_BYTES + SNAPSHOT_BYTES

    simulate(scenario, catch_up_bytes=30_000)


def test_one_snapshot_is_enough_when_writes_are_slower_than_the_link():
    async def scenario(cluster):
        leader, follower, largest = await write_while_it_returns(cluster, link_share=0.6, seconds=90)
        assert largest > 3 * KEPT_BYTES
        assert leader.replica.outgoing_snapshots.sent[follower.node_id] == 1
        assert leader.replica.commit_index - follower.replica.machine.applied_index <= 2

    simulate(scenario, catch_up_bytes=30_000)
