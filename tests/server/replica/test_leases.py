"""Leases of whole clusters under virtual time: leaders die, stall, and are cut off; nobody loses time that was promised."""

import asyncio
from typing import Any

import pytest

from raftkv.errors import LeaderFailureTimeoutError, RequestError, RequestTimeoutError
from raftkv.pb import rpc
from raftkv.pb.command import ExpireLeases
from raftkv.server.replica.leader.primary_lessor import pack_renewal, unpack_ids
from raftkv.server.replica.renewals import BoundStream
from raftkv.server.reply import Reply
from raftkv.server.state.command import ALARM, EXPIRE_LEASES, LEASE_GRANT, LEASE_REVOKE, body
from raftkv_chaos.rigs.leases import ELECTION_S, Leases
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, simulate, until
from tests.server.replica.calls import now


def test_a_lease_ends_in_time_and_takes_its_keys() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        granted = now()
        await leases.grant(leader, 7, 5)
        await leases.attach(leader, b"a", 7)
        ended = await leases.expiry(7, list(cluster.nodes.values()))
        assert 5 <= ended - granted <= 5.5
        assert [node.look("a") for node in cluster.nodes.values()] == [None] * 3

    simulate(scenario)


def test_renewals_through_every_node_keep_a_lease() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 5)
        for _ in range(4):
            for node in cluster.nodes.values():
                assert await leases.renew(node, 7) == 5
                await asyncio.sleep(2)
        assert leases.has(leader, 7)
        assert await leases.renew(leader, 8) == 0

    simulate(scenario)


class BoundClient:
    """A client that keeps one lease alive on a stream that the lease is bound to."""

    def __init__(self, leases: Leases, lease_id: int, *, grace_s: float = 0.5) -> None:
        self.leases = leases
        self.lease_id = lease_id
        self.grace_ms = round(1000 * grace_s)

    async def connect(self, node: ReplicaNode) -> None:
        self.renewals = self.leases.renewals[node.node_id]
        self.stream = BoundStream(self.grace_ms)
        assert await self.renewals.renew(self.lease_id, self.stream) == 10

    def die(self) -> None:
        self.renewals.disconnected(self.stream)


def test_a_lease_ends_with_the_connection_that_it_is_bound_to() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        for lease_id, node in enumerate(cluster.nodes.values(), 1):
            await leases.grant(leader, lease_id, 10)
            client = BoundClient(leases, lease_id)
            await client.connect(node)
            client.die()
            died = now()
            assert 0.5 <= await leases.expiry(lease_id, [leader]) - died <= 0.7

    simulate(scenario)


@pytest.mark.parametrize("count", [1, 3])
def test_the_first_lease_of_a_new_leader_ends_with_its_connection(count) -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        while not (leader := next((node for node in cluster.nodes.values() if node.replica.is_leader), None)):  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        await leases.grant(leader, 7, 10)
        client = BoundClient(leases, 7)
        await client.connect(leader)
        client.die()
        died = now()
        assert 0.5 <= await leases.expiry(7, [leader]) - died <= 0.7

    simulate(scenario, count=count)


def test_a_lease_ends_with_its_connection_although_a_keepalive_waits_for_a_quorum() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 10)
        client = BoundClient(leases, 7)
        await client.connect(leader)
        renewed = client.renewals.renew(7, client.stream)
        asyncio.get_running_loop().call_soon(client.die)  # its report follows the keepalive to the leader
        died = now()
        assert 0.5 <= await leases.expiry(7, [leader]) - died <= 0.7
        assert await renewed == 10

    simulate(scenario)


def test_a_lease_outlives_a_stream_that_its_client_has_ended() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 10)
        client = BoundClient(leases, 7)
        await client.connect(leader)
        client.renewals.release(client.stream)
        client.die()
        ended = now()
        assert await leases.expiry(7, [leader]) - ended >= 10

    simulate(scenario)


@pytest.mark.parametrize("way", ["another node", "the same node", "the same turn"])
def test_a_client_that_reconnects_keeps_its_lease(way: str) -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        first = await cluster.follower()
        await leases.grant(leader, 7, 10)
        client = BoundClient(leases, 7)
        await client.connect(first)
        old, renewals = client.stream, client.renewals
        if way == "the same turn":
            asyncio.get_running_loop().call_soon(renewals.disconnected, old)  # while the keepalive is on its way
        else:
            renewals.disconnected(old)
            await asyncio.sleep(0.4)
        await client.connect(leader if way == "another node" else first)
        kept = now()
        assert await leases.expiry(7, [leader]) - kept >= 9.9

    simulate(scenario)


@pytest.mark.parametrize("to_another_node", [True, False])
@pytest.mark.parametrize("late_keepalive", [True, False])
@pytest.mark.parametrize("dies", [True, False])
def test_a_late_report_of_a_closed_connection_ends_no_lease_whose_client_has_reconnected(
    *, to_another_node: bool, late_keepalive: bool, dies: bool
) -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        first = await cluster.follower()
        await leases.grant(leader, 7, 10)
        client = BoundClient(leases, 7)
        await client.connect(first)
        old, renewals = client.stream, client.renewals
        await client.connect(leader if to_another_node else first)
        kept = now()
        await asyncio.sleep(2)
        if late_keepalive:  # a node that stood still reads the last keepalive of the old connection, and then its end
            await renewals.renew(7, old)
        renewals.disconnected(old)
        if dies:
            client.die()
        left = await leases.expiry(7, [leader]) - kept
        assert 2.5 <= left <= 2.7 if dies else left >= 9.9

    simulate(scenario)


def test_a_new_leader_does_not_cut_a_lease_short_that_it_has_not_renewed() -> None:
    """The client may have gone to another node while the old leader led."""

    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        old = await cluster.leader()
        await leases.grant(old, 7, 10)
        client = BoundClient(leases, 7)
        await client.connect(await cluster.follower())
        await old.replica.transfer_leadership()
        new = await cluster.leader(other_than=old.node_id)
        began = now()
        client.die()
        assert await leases.expiry(7, [new]) - began >= 9

    simulate(scenario)


def test_bindings_of_leases_that_are_gone_are_dropped() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 10_000, 10)
        renewals, stream = leases.renewals[leader.node_id], BoundStream(500)
        for lease_id in range(10_000, 5_000, -1):
            renewals.renew(lease_id, stream)
        assert len(stream.leases) <= 1001
        assert 10_000 in stream.leases

    simulate(scenario)


def test_keepalives_of_one_turn_are_one_question() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader, follower = await cluster.leader(), await cluster.follower()
        for lease_id in range(1, 101):
            await leases.grant(leader, lease_id, 60)
        sent: list[object] = []
        send = follower.replica._peers.send
        follower.replica._peers.send = lambda messages: (sent.extend(messages), send(messages))[1]  # type: ignore[method-assign, func-returns-value] # a spy
        replies = [leases.renewals[follower.node_id].renew(lease_id) for lease_id in range(1, 102)]
        answers = [await reply for reply in replies]
        assert answers == [60] * 100 + [0]
        assert sum(type(message).__name__ == "PeerRequest" for message in sent) == 1

    simulate(scenario)


def test_a_follower_that_asks_confirms_a_leader_of_three() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        await leases.grant(leader, 7, 5)
        rounds = leader.replica._reads._next
        assert await leases.renew(follower, 7) == 5
        assert leader.replica._reads._next == rounds
        assert await leases.renew(leader, 7) == 5
        assert leader.replica._reads._next == rounds + 1

    simulate(scenario)


def test_only_a_voter_that_asks_in_the_leaders_term_confirms_it() -> None:  # L2
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        others = [node_id for node_id in cluster.nodes if node_id != leader.node_id]
        await leases.grant(leader, 7, 60)
        for node_id in others:
            cluster.network.cut(leader.node_id, node_id)
        keeper, term = leases.lessors[leader.node_id], leader.replica.term
        asked = [(others[0], term), (others[0], term - 1), (others[0], term + 1), (leader.node_id, term), (99, term)]
        replies = [keeper._renew(pack_renewal(asked_in, [7]), source) for source, asked_in in asked]
        await asyncio.sleep(ELECTION_S / 2)
        assert [reply.done() for reply in replies] == [True, False, False, False, False]

    simulate(scenario)


def test_a_renewal_through_a_follower_finds_a_lease_that_the_leader_has_not_applied_yet() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        keeper = leases.lessors[leader.node_id]
        replica = leader.replica
        request = rpc.LeaseGrantRequest(ID=7, TTL=5)
        granted = replica.propose(body(LEASE_GRANT, request.SerializeToString()))
        asked: list[Reply[bytes]] = []
        while not granted.done():
            if replica.commit_index > replica.machine.applied_index and not asked:
                asked.append(keeper._renew(pack_renewal(replica.term, [7]), follower.node_id))
                assert not asked[0].done()
            await asyncio.sleep(0)
        assert asked, "it was committed before it was applied"
        await until(asked[0].done)
        assert unpack_ids(asked[0].result()) == (5,)

    simulate(scenario)


def test_a_new_leader_gives_each_lease_its_whole_time() -> None:  # L3
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 10)
        await asyncio.sleep(8)
        asked = now()
        assert await leases.renew(leader, 7) == 10
        leases.crash(leader)
        heir = await cluster.leader(other_than=leader.node_id)
        elected = now()
        ended = await leases.expiry(7, [heir])
        assert ended >= asked + 10
        assert elected + 10 <= ended <= elected + 10 + ELECTION_S + 0.5

    simulate(scenario)


@pytest.mark.parametrize("transfer", [False, True])
def test_many_leaders_do_not_make_a_lease_live_for_ever(*, transfer: bool) -> None:  # L4
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster, checkpoint_interval_s=20.0)
        leader = await cluster.leader()
        granted = now()
        await leases.grant(leader, 7, 200)
        while now() < granted + 210:
            await asyncio.sleep(25)
            leader = await cluster.leader()
            if transfer:
                await leader.replica.transfer_leadership()
            else:
                leases.restart(leader)
        await cluster.leader()
        ended = await leases.expiry(7, list(cluster.nodes.values()))
        assert 200 <= ended - granted <= 200 + 9 * 8  # what each change of leader may give back at most

    simulate(scenario)


def test_a_renewal_outlives_the_checkpoint_before_it() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster, checkpoint_interval_s=20.0)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 100)
        await asyncio.sleep(90)
        assert leader.replica.machine.lessor.leases[7].remaining_s in range(10, 41)
        asked = now()
        assert await leases.renew(await cluster.follower(), 7) == 100
        leases.crash(leader)
        heir = await cluster.leader(other_than=leader.node_id)
        assert heir.replica.machine.lessor.leases[7].remaining_s == 0
        assert await leases.expiry(7, [heir]) >= asked + 100

    simulate(scenario)


def test_a_leader_that_is_cut_off_revokes_and_renews_nothing() -> None:  # L1, L2
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 5)
        await leases.attach(leader, b"a", 7)
        cluster.network.isolate(leader.node_id)
        asked = asyncio.get_running_loop().create_task(leases.renew(leader, 7))
        heir = await cluster.leader(other_than=leader.node_id)
        while now() < 60:
            assert await leases.renew(heir, 7) == 5
            await asyncio.sleep(1)
        with pytest.raises((RequestTimeoutError, LeaderFailureTimeoutError)):
            await asked
        cluster.network.heal()
        await cluster.agree()
        for node in cluster.nodes.values():
            assert leases.has(node, 7)
            assert node.look("a") == ""

    simulate(scenario)


def test_what_a_deposed_leader_said_about_time_is_void() -> None:  # L1: proposed in its term, appended in a later one
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 60)
        stale = ExpireLeases(term=leader.replica.term - 1, ids=[7])
        with pytest.raises(RequestError, match="not leader"):
            await leader.replica.propose_internal(body(EXPIRE_LEASES, stale.SerializeToString()))
        await cluster.agree()
        assert all(leases.has(node, 7) for node in cluster.nodes.values())

    simulate(scenario)


def test_a_leader_that_stood_still_counts_none_of_it() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 5)
        await asyncio.sleep(3)
        leases.clocks[leader.node_id].ahead += 100.0  # stopped, and let go on
        await asyncio.sleep(1)
        assert leases.has(leader, 7)
        assert await leases.renew(leader, 7) == 5
        await asyncio.sleep(4.5)
        assert leases.has(leader, 7)
        await asyncio.sleep(1)
        assert not leases.has(leader, 7)

    simulate(scenario)


def test_a_renewal_races_with_its_expiry_and_is_either_kept_or_denied() -> None:  # L6
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader, follower = await cluster.leader(), await cluster.follower()
        for lease_id in range(1, 41):
            await leases.grant(leader, lease_id, 2 + lease_id % 3)
            await leases.attach(leader, b"k%d" % lease_id, lease_id)
        promised: dict[int, float] = {}
        ended: dict[int, float] = {}
        keeper = leases.lessors[leader.node_id]
        forget = keeper.revoked
        keeper.revoked = lambda lease_id: (ended.setdefault(lease_id, now()), forget(lease_id))[1]  # type: ignore[method-assign] # a spy

        async def renew_late(lease_id: int) -> None:
            ttl = 2 + lease_id % 3
            await asyncio.sleep(ttl + (lease_id - 20) * 0.006)
            asked = now()
            if await leases.renew(follower, lease_id):
                promised[lease_id] = asked + ttl
            else:
                assert lease_id in ended

        async with asyncio.TaskGroup() as tasks:
            for lease_id in range(1, 41):
                tasks.create_task(renew_late(lease_id))
        await until(lambda: len(ended) == 40)
        assert 0 < len(promised) < 40
        assert all(ended[lease_id] >= end for lease_id, end in promised.items())

    simulate(scenario)


def test_whoever_asks_for_a_lease_that_is_ending_waits_until_it_is_gone() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 2)
        others = [node for node in cluster.nodes.values() if node is not leader]
        await asyncio.sleep(1.8)
        keeper = leases.lessors[leader.node_id]
        for node in others:  # what the leader proposes now is not committed, but it still leads
            cluster.network.cut(leader.node_id, node.node_id)
        await until(lambda: keeper._proposed)
        reply: list[int] = []
        waiting: Reply[bytes] = Reply()
        waiting.add_done_callback(lambda done: reply.extend(unpack_ids(done.result())))
        keeper._renew_now([7], (leader.node_id, 0), waiting)
        assert not waiting.done()
        cluster.network.heal()
        await until(lambda: reply)
        assert reply == [0]

    simulate(scenario)


@pytest.mark.interpreted
def test_an_expiry_that_nobody_answered_is_proposed_again() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        node = await cluster.leader()
        await leases.grant(node, 7, 2)
        propose = node.replica.append_internal
        lost: list[Any] = []

        def swallow(body: bytes) -> Any:
            reply: Reply[Any] = Reply()
            lost.append(reply)
            asyncio.get_running_loop().call_later(0.2, lambda: reply.set_exception(RequestTimeoutError()))
            node.replica.append_internal = propose  # type: ignore[method-assign] # only the first is lost
            return reply

        node.replica.append_internal = swallow  # type: ignore[method-assign] # a fault
        await until(lambda: lost)
        await leases.expiry(7, [node])

    simulate(scenario, count=1)


def test_a_storm_is_paced_and_a_new_leader_spreads_it() -> None:  # L12, L13
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster, revokes_per_s=100.0)
        leader = await cluster.leader()
        for lease_id in range(1, 301):
            await leases.grant(leader, lease_id, 100)
        await leader.replica.transfer_leadership()
        leader = await cluster.leader()
        counts: list[int] = []
        while leader.replica.machine.lessor.leases:
            before = len(leader.replica.machine.lessor.leases)
            await asyncio.sleep(1)
            counts.append(before - len(leader.replica.machine.lessor.leases))
        assert max(counts) <= 100
        assert sum(counts) == 300
        assert len([count for count in counts if count]) <= 6

    simulate(scenario)


def test_expiry_goes_on_where_clients_are_turned_away() -> None:  # L12
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 2)
        leader.replica._proposals._limit = 0
        await leases.expiry(7, [leader])

    simulate(scenario)


def test_a_corrupt_cluster_revokes_nothing_and_blocks_nobody() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        await leases.grant(leader, 7, 2)
        alarm = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc.CORRUPT)
        await leader.replica.propose(body(ALARM, alarm.SerializeToString()))
        await asyncio.sleep(5)
        assert leases.has(leader, 7)
        assert await leases.renew(leader, 7) == 2

    simulate(scenario)


def test_a_lease_is_known_where_a_snapshot_was_installed() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader, follower = await cluster.leader(), await cluster.follower()
        leases.crash(follower)
        await leases.grant(leader, 7, 600)
        await leases.attach(leader, b"a", 7)
        for number in range(60):
            await leader.put("b", str(number))
        follower.start()
        leases.keep(follower)
        await cluster.agree()
        assert follower.replica.machine.lessor.keys(7) == [b"a"]
        revoke = body(LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7).SerializeToString())
        await follower.replica.propose(revoke)
        assert follower.look("a") is None

    simulate(scenario, snapshot_count=10, catch_up_entries=5)


def test_every_replica_ends_up_with_the_same_leases() -> None:  # L5
    async def scenario(cluster: ReplicaCluster) -> None:
        leases = Leases(cluster)
        leader = await cluster.leader()
        for lease_id in range(1, 20):
            await leases.grant(leader, lease_id, 2 + lease_id % 5)
            await leases.attach(leader, b"k%d" % lease_id, lease_id)
        await asyncio.sleep(4)
        leases.restart(leader)
        for _ in range(10):
            await asyncio.sleep(0.7)
            await cluster.agree()
            assert len({node.replica.store.revision for node in cluster.nodes.values()}) == 1
            assert len({tuple(node.replica.machine.lessor.leases) for node in cluster.nodes.values()}) == 1

    simulate(scenario)
