"""Members compare their data: whoever differs is named, and whoever is only behind is not."""

import asyncio
import random

import pytest

from raftkv.errors import CorruptClusterError, StoppedError, StorageError
from raftkv.pb import rpc
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.corruption import UNKNOWN_MEMBER, CorruptionChecker, find_corrupt_members
from raftkv.server.state.command import COMPACT, body
from raftkv.server.state.mvcc.hashing import KeyValueHash
from raftkv.server.storage.engine import Batch, Table
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, simulate, until


def found(checksum: int, revision: int = 5, compacted: int = -1) -> KeyValueHash:
    return KeyValueHash(checksum, revision, compacted)


@pytest.mark.parametrize(
    ("hashes", "culprits"),
    [
        ({1: found(7), 2: found(7), 3: found(7)}, set()),
        ({1: found(7), 2: found(8), 3: found(7)}, {2}),
        ({1: found(7), 2: found(8)}, {UNKNOWN_MEMBER}),
        ({1: found(7), 2: found(8), 3: found(9)}, {UNKNOWN_MEMBER}),
        ({1: found(7), 2: found(8, compacted=3), 3: found(7)}, set()),
        ({1: found(7)}, set()),
        ({}, set()),
    ],
)
def test_the_majority_decides_whose_data_is_wrong(hashes: dict[int, KeyValueHash], culprits: set[int]) -> None:
    assert find_corrupt_members(hashes) == culprits


async def filled(cluster: ReplicaCluster) -> dict[int, CorruptionChecker]:
    leader = await cluster.leader()
    for number in range(40):
        await leader.put(f"k{number % 10}", str(number))
    await cluster.agree()
    await asyncio.sleep(1)  # the rows are on disk
    return {node.node_id: CorruptionChecker(node.replica) for node in cluster.nodes.values()}


def spoil(node: ReplicaNode) -> None:
    row = next(key for key, _ in node.engine.scan(Table.HISTORY))
    node.engine.corrupt(Table.HISTORY, row, random.Random(1))


def test_a_member_with_other_data_is_named_and_nothing_more_is_written() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        checks = await filled(cluster)
        leader = await cluster.leader()
        assert await checks[leader.node_id].compare() == set()
        bad = next(node for node in cluster.nodes.values() if node is not leader)
        spoil(bad)
        assert await checks[leader.node_id].compare() == {bad.node_id}
        assert leader.replica.machine.alarms == {(bad.node_id, rpc.CORRUPT)}
        with pytest.raises(CorruptClusterError):
            await leader.put("k", "v")
        with pytest.raises(StorageError):
            await checks[bad.node_id].initial_check()
        await checks[leader.node_id].initial_check()

    simulate(scenario)


def test_what_one_member_has_scrubbed_and_another_has_not_makes_no_difference() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        checks = await filled(cluster)
        leader = await cluster.leader()
        slow = next(node for node in cluster.nodes.values() if node is not leader)
        slow.replica._work.version_gc.stop(StoppedError)
        await leader.replica.propose(body(COMPACT, rpc.CompactionRequest(revision=35).SerializeToString()))
        await leader.replica.wait_for_gc()
        await cluster.agree()
        rows = [sum(1 for _ in node.replica.machine._state.scan(Table.HISTORY)) for node in (leader, slow)]
        assert rows[0] < rows[1]
        assert await checks[leader.node_id].compare() == set()

    simulate(scenario)


def test_the_leader_compares_by_itself_after_a_compaction() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        checks = await filled(cluster)
        leader = await cluster.leader()
        bad = next(node for node in cluster.nodes.values() if node is not leader)
        watching = [cluster.tasks.create_task(check.periodic_check(0.0, 1.0)) for check in checks.values()]
        await asyncio.sleep(5)
        spoil_newest(bad)
        await asyncio.sleep(5)
        assert not leader.replica.machine.alarms
        await leader.replica.propose(body(COMPACT, rpc.CompactionRequest(revision=10).SerializeToString()))
        await until(lambda: leader.replica.machine.alarms == {(bad.node_id, rpc.CORRUPT)})
        for task in watching:
            task.cancel()

    simulate(scenario)


def spoil_newest(node: ReplicaNode) -> None:
    row = [key for key, _ in node.engine.scan(Table.HISTORY)][-1]
    node.engine.corrupt(Table.HISTORY, row, random.Random(1))


def test_alarm_that_finds_no_quorum_is_raised_later() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        checks = await filled(cluster)
        leader = await cluster.leader()
        bad = await cluster.follower()
        spoil(bad)
        check = checks[leader.node_id]
        hashes = await check._hashes(leader.replica.store.revision)

        async def known(_revision: int) -> dict[int, KeyValueHash]:
            return hashes

        check._hashes = known  # type: ignore[method-assign] # the quorum is lost just after the answers have come
        cluster.network.isolate(leader.node_id)
        assert await check.compare() == {bad.node_id}
        assert not leader.replica.machine.alarms
        cluster.network.heal()
        del check._hashes
        watching = [cluster.tasks.create_task(check.periodic_check(1.0, 0.0)) for check in checks.values()]
        await until(lambda: leader.replica.machine.alarms == {(bad.node_id, rpc.CORRUPT)})
        for task in watching:
            task.cancel()

    simulate(scenario)


@pytest.mark.parametrize("offset", [-30, 1])
@pytest.mark.parametrize("leads", [False, True])
def test_a_member_with_another_revision_after_the_same_entries_is_named_and_stops(offset, leads) -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        checks = await filled(cluster)
        leader = await cluster.leader()
        bad = leader if leads else await cluster.follower()
        bad.replica.store.revision += offset
        assert await checks[leader.node_id].compare() == {bad.node_id}
        for check in (checks[bad.node_id].initial_check, lambda: checks[bad.node_id].periodic_check(3600, 60)):
            with pytest.raises(StorageError, match=f"raftkv member remove {bad.node_id:x}"):
                await check()
        for good in checks.keys() - {bad.node_id}:
            await checks[good].initial_check()

    simulate(scenario)


def test_a_member_of_an_earlier_version_that_lacks_a_revision_is_named() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        checks = await filled(cluster)
        leader, bad = await cluster.leader(), await cluster.follower()
        del bad.replica.peer_rpc._handlers[PeerMethod.REVISIONS]
        bad.replica.store.revision -= 30
        assert await checks[leader.node_id].compare() == {bad.node_id}

    simulate(scenario)


def test_the_last_sound_member_does_not_stop() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        checks = await filled(cluster)
        cluster.nodes[1].replica.store.revision -= 10
        cluster.nodes[2].replica.store.revision -= 20
        await checks[3].initial_check()
        assert await checks[3].compare() == {UNKNOWN_MEMBER}

    simulate(scenario)


@pytest.mark.parametrize("table", [Table.LIVE, Table.REVISIONS])
@pytest.mark.parametrize("damage", ["extra", "missing", "changed"])
def test_a_member_whose_other_tables_contradict_its_history_is_named(table, damage):
    async def scenario(cluster):
        checks, leader, bad = await filled(cluster), await cluster.leader(), await cluster.follower()
        key, value = next(bad.engine.scan(table))
        rows = {"extra": {key[:-1] + b"x": value}, "missing": {key: None}, "changed": {key: value + b"x"}}[damage]
        bad.engine.write(Batch({table: rows}), sync=True)
        assert await checks[leader.node_id].compare() == {bad.node_id}

    simulate(scenario)


def test_two_members_with_the_same_extra_key_do_not_outvote_the_sound_one():
    async def scenario(cluster):
        checks, leader = await filled(cluster), await cluster.leader()
        for node in cluster.nodes.values():
            if node is not leader:
                node.engine.write(Batch({Table.LIVE: {b"deleted": b"value"}}), sync=True)
        assert await checks[leader.node_id].compare() == {UNKNOWN_MEMBER}

    simulate(scenario)
