"""Members compare their data: whoever differs is named, and whoever is only behind is not."""

import asyncio
import random
from contextlib import suppress

import pytest

from raftkv.errors import CorruptClusterError, StoppedError, StorageError
from raftkv.pb import rpc
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.corruption import UNKNOWN_MEMBER, CorruptionChecker, find_corrupt_members
from raftkv.server.reply import Reply
from raftkv.server.state.command import COMPACT, LEASE_GRANT, body
from raftkv.server.state.mvcc.hashing import KeyValueHash
from raftkv.server.state.table_hashes import HASHED_TABLES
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
        hashes = await check._checksums.of_keys(leader.replica.store.revision)

        async def known(_revision: int) -> dict[int, KeyValueHash]:
            return hashes

        check._checksums.of_keys = known  # type: ignore[method-assign] # the quorum is lost just after the answers have come
        cluster.network.isolate(leader.node_id)
        assert await check.compare() == {bad.node_id}
        assert not leader.replica.machine.alarms
        cluster.network.heal()
        del check._checksums.of_keys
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


@pytest.mark.parametrize("table", HASHED_TABLES, ids=lambda table: table.name)
def test_a_member_with_another_row_beside_the_keys_is_named_under_load(table):
    async def scenario(cluster):
        checks, leader, bad = await filled(cluster), await cluster.leader(), await cluster.follower()

        async def grant_leases(first):
            for lease in range(first, first + 100):
                with suppress(CorruptClusterError):
                    await leader.replica.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=60).SerializeToString()))

        load = [cluster.tasks.create_task(grant_leases(first)) for first in (1000, 2000, 3000)]
        assert await checks[leader.node_id].compare() == set()
        bad.engine.write(Batch({table: {bytes(8): b""}}), sync=True)
        assert await checks[leader.node_id].compare() == {bad.node_id}
        assert not any(task.done() for task in load)
        await asyncio.wait(load)
        with pytest.raises(StorageError, match=f"in the tables {table.name}"):
            await checks[bad.node_id].initial_check()

    simulate(scenario)


def test_rows_that_versions_write_differently_raise_no_alarm():
    async def scenario(cluster):
        checks, leader = await filled(cluster), await cluster.leader()
        for node in cluster.nodes.values():
            node.engine.write(Batch({Table.REQUESTS: {b"request": bytes(8) + b"response %d" % node.node_id}}), sync=True)
        assert await checks[leader.node_id].compare() == set()
        del (await cluster.follower()).replica.peer_rpc._handlers[PeerMethod.HASH_TABLES]
        assert await checks[leader.node_id].compare() == set()

    simulate(scenario)


def slow_down_checksums(node, seconds):
    """Returns the list of the requests for them."""
    handlers, requests = node.replica.peer_rpc._handlers, []
    handler = handlers[PeerMethod.HASH]

    def slowly(request, source):
        late, reply = Reply(), handler(request, source)
        requests.append(request)
        asyncio.get_running_loop().call_later(seconds, lambda: late.done() or late.set_result(reply.result()))
        return late

    handlers[PeerMethod.HASH] = slowly
    return requests


def test_checksums_that_take_minutes_are_computed_once_and_compared():
    async def scenario(cluster):
        checks, leader = await filled(cluster), await cluster.leader()
        requests = [slow_down_checksums(node, 40 if node is leader else 120) for node in cluster.nodes.values()]
        await checks[leader.node_id].initial_check()
        assert [len(each) for each in requests] == [1, 1, 1]
        assert leader.replica.metrics.compared_members == 3

    simulate(scenario)


def test_a_member_that_never_sends_its_checksum_does_not_end_the_checks():
    async def scenario(cluster):
        checks, leader = await filled(cluster), await cluster.leader()
        slow_down_checksums(await cluster.follower(), 1e6)
        assert await checks[leader.node_id].compare() == set()
        assert leader.replica.metrics.compared_members == 2

    simulate(scenario)


@pytest.mark.parametrize(("interval_s", "share", "least", "most"), [(0, 0.02, 2, 3), (0, 1.0, 18, 21), (3, 0.02, 6, 8)])
def test_only_checks_after_compactions_are_postponed(interval_s, share, least, most):
    async def scenario(cluster):
        checks, leader = await filled(cluster), await cluster.leader()
        requests = slow_down_checksums(leader, 0.2)
        checking = cluster.tasks.create_task(checks[leader.node_id].periodic_check(interval_s, 1.0, max_share=share))
        for revision in range(1, 26):
            await leader.replica.propose(body(COMPACT, rpc.CompactionRequest(revision=revision).SerializeToString()))
            await asyncio.sleep(1)
        checking.cancel()
        assert least <= len(requests) <= most

    simulate(scenario)
