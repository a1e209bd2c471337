"""A snapshot whose sender is gone must not keep the next one out."""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import replace

import pytest

from raftkv.errors import PeerError
from raftkv.server.raft.messages import InstallSnapshot, Membership, SnapshotMetadata
from raftkv.server.replica.snapshots import STALL_TIMEOUT_S, _Need
from raftkv.server.state.machine import read_snapshot_metadata
from raftkv.server.storage.engine import Reader
from raftkv.server.storage.snapshot import snapshot_messages
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, simulate, until


def offer(source: int, target: int) -> InstallSnapshot:
    return InstallSnapshot(source, target, 9, SnapshotMetadata(9, 9, Membership()))


async def silence() -> AsyncIterator[bytes]:
    """What comes from a machine without power: nothing, not even an end."""
    await asyncio.get_running_loop().create_future()
    yield b""


def test_a_snapshot_that_does_not_go_on_makes_room_for_the_next() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        message = offer(leader.node_id, follower.node_id)

        async def interrupt() -> None:
            await asyncio.sleep(STALL_TIMEOUT_S / 2)
            with pytest.raises(PeerError, match="another snapshot"):
                await follower.replica.receive_snapshot(message, silence())

        async with asyncio.timeout(30.0), asyncio.TaskGroup() as tasks:
            tasks.create_task(interrupt())
            with pytest.raises(PeerError):
                await follower.replica.receive_snapshot(message, silence())
        assert not follower.replica._incoming.receiving

    simulate(scenario)


def test_the_snapshot_of_a_later_leader_takes_the_place_of_one_that_is_on_its_way() -> None:
    """The earlier leader's machine may be frozen: its connection stays open, and brings nothing."""

    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        earlier = offer(leader.node_id, follower.node_id)
        async with asyncio.TaskGroup() as tasks:
            frozen = tasks.create_task(refused(follower, earlier))
            await asyncio.sleep(1.0)
            await refused(follower, replace(earlier, term=earlier.term + 1))
            async with asyncio.timeout(1.0):
                await frozen
        assert not follower.replica._incoming.receiving

    simulate(scenario)


@pytest.mark.parametrize("cause", ["later leader", "cancelled"])
def test_a_snapshot_that_raft_has_accepted_is_installed_whatever_becomes_of_its_sender(cause):
    """Raft has dropped its log by then. The installation may have to wait for an earlier write."""

    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        follower.crash()
        for number in range(30):
            await leader.put("key", str(number))
        follower.start()
        incoming, accepted = follower.replica.incoming_snapshots, asyncio.get_running_loop().create_future()
        incoming._wake = lambda: accepted.set_result(asyncio.current_task())
        receiving = await accepted
        if cause == "cancelled":
            receiving.cancel()
            await asyncio.sleep(0)
        with pytest.raises(PeerError, match="another snapshot"):
            await follower.replica.receive_snapshot(offer(leader.node_id, follower.node_id), silence())
        await until(lambda: follower.replica.store.revision == leader.replica.store.revision)

    simulate(scenario, snapshot_count=5, catch_up_entries=2)


@pytest.mark.parametrize("side", ["sender", "receiver"])
def test_a_replica_that_stops_leaves_no_task_waiting_for_a_snapshot(side):
    async def scenario(cluster):
        leader, follower = await cluster.leader(), await cluster.follower()
        follower.crash()
        for number in range(30):
            await leader.put("key", str(number))
        follower.start()
        incoming, accepted = follower.replica.incoming_snapshots, asyncio.get_running_loop().create_future()
        incoming._wake = lambda: accepted.set_result(asyncio.current_task())
        incoming._load = lambda _done: None  # the state is large
        transfer = await accepted
        (leader if side == "sender" else follower).replica.stop()
        await asyncio.wait([transfer], timeout=1.0)
        assert transfer.done()

    simulate(scenario, snapshot_count=5, catch_up_entries=2)


def test_an_unnecessary_snapshot_is_rejected_at_once() -> None:
    """Only one is received at a time, so waiting for its installation would delay one that is necessary."""

    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        await cluster.agree()
        view = leader.engine.view()
        metadata = read_snapshot_metadata(view)

        async def frames() -> AsyncIterator[bytes]:
            for message in snapshot_messages(view, metadata):
                yield message.SerializeToString()

        message = InstallSnapshot(leader.node_id, follower.node_id, leader.replica.term, metadata)
        async with asyncio.timeout(1.0):
            with pytest.raises(PeerError, match="does not need the snapshot"):
                await follower.replica.receive_snapshot(message, frames())

    simulate(scenario)


async def refused(follower: ReplicaNode, message: InstallSnapshot) -> None:
    with pytest.raises(PeerError):
        await follower.replica.receive_snapshot(message, silence())


def test_the_log_is_kept_for_who_took_a_snapshot_until_it_has_caught_up_or_stands_still() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        outgoing, target = leader.replica.outgoing_snapshots, follower.node_id
        outgoing.send(offer(leader.node_id, target))
        assert outgoing.compaction_limit(50, lambda: {target: 0}) == 9
        await asyncio.sleep(STALL_TIMEOUT_S)
        assert not outgoing.under_way, "the follower had no use for it"
        outgoing._needs[target] = _Need(9, asyncio.get_running_loop().time())
        assert outgoing.compaction_limit(50, lambda: {target: 30}) == 30
        assert outgoing.compaction_limit(50, lambda: {target: 60}) == 50
        outgoing._needs[target] = _Need(9, asyncio.get_running_loop().time())
        await asyncio.sleep(STALL_TIMEOUT_S)
        assert outgoing.compaction_limit(50, lambda: {target: 9}) == 50
        outgoing._needs[target] = _Need(9, asyncio.get_running_loop().time())
        assert outgoing.compaction_limit(50, dict) == 50, "who does not lead waits for nobody"

    simulate(scenario)


@pytest.mark.parametrize("responds", [True, False])
def test_a_snapshot_waits_for_the_disk_of_a_follower_that_responds(*, responds: bool) -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        follower.crash()
        for number in range(30):
            await leader.put("key", str(number))
        follower.start()
        incoming, outgoing = follower.replica.incoming_snapshots, leader.replica.outgoing_snapshots
        run = incoming._run

        async def run_after_a_stall(job: Callable[[], object]) -> object:
            incoming._run = run
            await asyncio.sleep(2 * STALL_TIMEOUT_S)
            return await run(job)

        incoming._run = run_after_a_stall
        if not responds:
            follower.replica.peer_rpc.stop()
        await until(lambda: outgoing.sent)
        assert outgoing.failed.total() == (0 if responds else 1)

    simulate(scenario, snapshot_count=5, catch_up_entries=2)


async def half(view: Reader) -> AsyncIterator[bytes]:
    """The beginning of a snapshot."""
    messages = snapshot_messages(view, read_snapshot_metadata(view))
    for message in (next(messages), next(messages)):
        yield message.SerializeToString()


async def half_then_silence(view: Reader) -> AsyncIterator[bytes]:
    async for frame in half(view):
        yield frame
    async for frame in silence():
        yield frame


async def half_then_nonsense(view: Reader) -> AsyncIterator[bytes]:
    async for frame in half(view):
        yield frame
    yield b"\xff"


@pytest.mark.parametrize(
    ("stream", "reason"), [(half, "is incomplete"), (half_then_silence, "stalled"), (half_then_nonsense, "malformed rows")]
)
def test_half_a_snapshot_leaves_nothing_on_the_disk(stream: Callable[[Reader], AsyncIterator[bytes]], reason: str) -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        with pytest.raises(PeerError, match=reason):
            await follower.replica.receive_snapshot(offer(leader.node_id, follower.node_id), stream(leader.engine.view()))
        assert follower.engine._staging is not None
        assert not follower.engine._staging._open

    simulate(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("pause_s", [0.01, 0.03, 0.07])
@pytest.mark.parametrize(
    "limits", [{"snapshot_count": 10, "catch_up_entries": 5}, {"catch_up_bytes": 150}], ids=["entries", "bytes"]
)
def test_one_slow_snapshot_is_enough_while_clients_write(pause_s: float, limits: dict[str, int]) -> None:
    """The log is kept from the announced index on, so the state that is sent must not be older."""

    async def scenario(cluster: ReplicaCluster) -> None:
        leader, follower = await cluster.leader(), await cluster.follower()
        outgoing = leader.replica.outgoing_snapshots
        send = outgoing.peers.send_snapshot

        async def slowly(message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
            await asyncio.sleep(2.0)
            await send(message, frames)

        outgoing.peers.send_snapshot = slowly
        follower.crash()
        for number in range(round(10 / pause_s)):
            if number == 23:
                follower.start()
            await leader.put(f"k{number}", "v")
            await asyncio.sleep(pause_s)
        assert outgoing.sent[follower.node_id] == 1

    simulate(scenario, **limits)
