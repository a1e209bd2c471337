"""Which member the real client uses through elections, partitions and restarts, under virtual time."""

import asyncio
from contextlib import aclosing
from dataclasses import replace
from math import inf
from random import Random

import pytest

from raftkv.client import Client
from raftkv.client.transport.http2 import Http2Channel
from raftkv.errors import ClientClosedError, DeadlineExceededError, WriteTimeoutError
from raftkv_chaos.faults import PacketFaults
from raftkv_chaos.sim.checks import majority_clients
from raftkv_chaos.sim.checks.majority_clients import FirstEndpoint
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import Knobs, draw_setup
from raftkv_chaos.sim.machine.loop import VirtualLoop
from raftkv_chaos.sim.machine.process import ClientProcess
from raftkv_chaos.sim.run import simulation


class Process(ClientProcess):
    far = ()
    connects = 0

    async def sock_connect(self, sock, address):
        self.connects += 1
        if int(address[0][-1]) in self.far:
            await asyncio.sleep(0.1)
        await super().sock_connect(sock, address)


def simulate(scenario, *, far=()):
    """The client begins at member 1, and fails over to member 2, which leads."""

    async def program(cluster):
        await asyncio.sleep(4)
        await transfer(cluster, 2)
        async with Client("n1,n2,n3", rng=FirstEndpoint(0), transport="builtin") as client:
            await scenario(cluster, client)

    async def main():
        setup = replace(draw_setup(0, nodes=3, kinds=()), knobs=Knobs())
        cluster = SimCluster(loop, setup, Random(0), pytest.fail)
        process = Process(cluster, "client", Random(0))
        process.far = far
        task, ended = process.create_task(program(cluster)), asyncio.Event()
        task.add_done_callback(lambda _: ended.set())
        await ended.wait()
        process.kill()
        await asyncio.sleep(1)
        task.result()

    loop = VirtualLoop()
    with simulation(loop, 0), asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(main())


async def transfer(cluster, target):
    cluster.leader().raft.transfer_leadership(target)
    await asyncio.sleep(1)
    assert cluster.leader().number == target


def links_of(member):
    return [link for other in (1, 2, 3) for link in ((member, other), (other, member))]


async def member_of(client, *, after_s=0):
    await asyncio.sleep(after_s)
    return (await client.put("key", "value")).header.member_id


def members_during(client, seconds, *, calls=30):
    return asyncio.gather(*[member_of(client, after_s=seconds * call / calls) for call in range(calls)])


async def partition_member_1(cluster):
    cluster.network.cut(links_of(1))
    while cluster.machines[1].raft.leader:  # noqa: ASYNC110 (virtual time passes)
        await asyncio.sleep(0.05)


def test_a_client_of_the_majority_stays_when_the_leader_is_partitioned():
    async def scenario(cluster, client):
        cluster.network.start_packet_faults(frozenset({(1, 3), (3, 1)}), PacketFaults(at_s=0, delay_s=0.05))
        cluster.network.cut(links_of(2))
        assert set(await members_during(client, 2.5)) == {1}

    simulate(scenario)


def test_no_call_waits_at_the_partitioned_member_in_a_long_election():
    async def scenario(cluster, client):
        cluster.network.cut(links_of(2))
        await partition_member_1(cluster)
        await asyncio.sleep(1.5)
        cluster.later(2, cluster.network.restore, links_of(1))
        assert set(await members_during(client, 2)) <= {1, 3}

    simulate(scenario)


@pytest.mark.parametrize("timeout", [0.3, 5])
def test_a_write_without_a_quorum_ends_with_a_write_timeout(timeout):
    async def scenario(cluster, client):
        cluster.network.cut([*links_of(1), *links_of(2)])
        await asyncio.sleep(2.5)
        with pytest.raises(WriteTimeoutError):
            await client.put("key", "value", timeout=timeout)

    simulate(scenario)


def test_leader_transfers_move_no_client():
    async def scenario(cluster, client):
        cluster.network.start_packet_faults(frozenset(links_of(1)), PacketFaults(at_s=0, delay_s=0.03))
        for target in (1, 2, 1, 2):
            members, _ = await asyncio.gather(members_during(client, 0.5), transfer(cluster, target))
            assert set(members) == {1}

    simulate(scenario)


@pytest.mark.parametrize(("leaderless_s", "timeout"), [(0, 0.5), (0, 5), (0, float("inf")), (3.2, 5)])
def test_a_call_at_a_partitioned_member_succeeds_at_another(leaderless_s, timeout):
    async def scenario(cluster, client):
        await partition_member_1(cluster)
        began = cluster.now()
        await asyncio.sleep(leaderless_s)
        await client.put("key", "value", timeout=timeout)
        assert cluster.now() - began < 3.4

    simulate(scenario)


def test_a_programs_own_short_timeout_suffices_at_a_newly_partitioned_member():
    async def scenario(cluster, client):
        await partition_member_1(cluster)
        assert await asyncio.wait_for(member_of(client), 0.7) != 1

    simulate(scenario)


@pytest.mark.parametrize("has_token", [False, True])
def test_a_user_without_a_token_leaves_a_partitioned_member_and_one_with_a_token_stays_through_an_election(has_token):
    async def scenario(cluster, root):
        await root.user_add("root", "secret")
        await root.user_grant_role("root", "root")
        await root.auth_enable()
        async with Client("n1,n2,n3", user="root", password="secret", rng=FirstEndpoint(0), transport="builtin") as client:
            if has_token:
                await member_of(client)
                cluster.network.cut(links_of(2))
                assert set(await members_during(client, 2.5)) == {1}
            else:
                await partition_member_1(cluster)
                assert await asyncio.wait_for(member_of(client), 0.7) != 1

    simulate(scenario)


@pytest.mark.parametrize("partitioned_s", [0, 4])
@pytest.mark.parametrize("stream", ["watch", "keepalive"])
def test_a_stream_waits_for_no_election_and_moves_calls_only_out_of_a_partition(stream, partitioned_s):
    async def scenario(cluster, client):
        await partition_member_1(cluster)
        await asyncio.sleep(partitioned_s)
        async with asyncio.timeout(0.3):
            if stream == "watch":
                async with client.watch("key"):
                    pass
            else:
                await client.lease_keep_alive(7)
        assert (await client.status()).header.member_id == (2 if partitioned_s else 1)

    simulate(scenario)


async def restart_member_1(cluster, client):
    assert await member_of(client) == 1
    cluster.later(0, lambda: cluster.end(1, power=False, graceful=True))
    cluster.later(2, cluster.start, 1)
    assert await member_of(client, after_s=1) == 2


def test_a_user_without_permissions_returns_after_a_restart():
    async def scenario(cluster, root):
        for user in ("root", "guest"):
            await root.user_add(user, "secret")
        await root.user_grant_role("root", "root")
        await root.auth_enable()
        cluster.later(1, lambda: cluster.end(1, power=False))
        cluster.later(3, cluster.start, 1)
        async with Client("n1,n2,n3", user="guest", password="secret", rng=FirstEndpoint(0), transport="builtin") as client:
            members = [await asyncio.sleep(2, (await client.status()).header.member_id) for _ in range(12)]
        assert (members[1], members[-1]) == (2, 1)

    simulate(scenario, far={2, 3})


def test_a_client_returns_only_to_a_member_with_a_quorum_and_its_watch_stays():
    async def scenario(cluster, client):
        await restart_member_1(cluster, client)
        cluster.network.cut(links_of(1))
        async with client.watch("key"):
            stream = client._get_dispatcher().watches._current
            changes = []
            client.on_connection_change(changes.append)
            assert set(await members_during(client, 20)) == {2}
            assert not changes
            cluster.network.heal()
            assert (await members_during(client, 35))[-1] == 1
            assert stream.result is None

    simulate(scenario, far={2, 3})


@pytest.mark.parametrize(("far", "calls"), [((), 10), ((2, 3), 0)], ids=["near", "idle"])
def test_near_and_idle_clients_send_no_probes(far, calls):
    async def scenario(cluster, client):
        await restart_member_1(cluster, client)
        connects = asyncio.get_running_loop().connects
        await asyncio.sleep(20)
        for _ in range(calls):
            assert await member_of(client) == 2
        assert asyncio.get_running_loop().connects == connects

    simulate(scenario, far=far)


async def beside_a_learner(cluster):
    """Adds the learner 4, and returns a client that begins at member 1."""
    await cluster._add(learner=True)
    await asyncio.sleep(5)
    return Client("n1,n4,n2", rng=FirstEndpoint(0), transport="builtin")


async def serializable_members(client, seconds):
    members = []
    for _ in range(seconds):
        await asyncio.sleep(1)
        members.append((await client.range("key", serializable=True)).header.member_id)
    return members


def test_a_serializable_reader_moves_to_a_near_learner_and_can_still_use_the_quorum():
    async def scenario(cluster, _):
        async with await beside_a_learner(cluster) as client:
            assert (await serializable_members(client, 3))[-1] == 4
            async with aclosing(client.range_stream("key")) as parts:
                assert [part async for part in parts]
            assert (await serializable_members(client, 60))[-1] == 4
            assert await member_of(client) != 4

    simulate(scenario, far={1, 2, 3})


def test_a_serializable_reader_avoids_a_partitioned_learner():
    async def scenario(cluster, _):
        async with await beside_a_learner(cluster) as client:
            cluster.network.cut(links_of(4))
            await asyncio.sleep(5)
            assert set(await serializable_members(client, 40)) == {1}

    simulate(scenario, far={1, 2, 3})


def test_a_serializable_reader_prefers_a_near_voter_to_a_near_learner():
    async def scenario(cluster, _):
        await beside_a_learner(cluster)
        for seed in range(6):
            async with Client("n1,n4,n2", rng=FirstEndpoint(seed), transport="builtin") as client:
                assert (await serializable_members(client, 3))[-1] == 2

    simulate(scenario, far={1, 3})


def test_a_writer_beside_a_learner_keeps_its_connection():
    async def scenario(cluster, _):
        async with await beside_a_learner(cluster) as client:
            changes = []
            client.on_connection_change(changes.append)
            assert set(await members_during(client, 100, calls=50)) == {1}
            assert [each.endpoint for each in changes] == ["n1:2379"]

    simulate(scenario, far={1, 2, 3})


@pytest.fixture
def requests(monkeypatch):
    """The paths of all unary requests."""
    paths, unary = [], Http2Channel.unary

    def counted(channel, call):
        paths.append(call.path)
        return unary(channel, call)

    monkeypatch.setattr(Http2Channel, "unary", counted)
    return paths


async def lose_the_leader(cluster, client):
    await member_of(client)
    cluster.network.cut([*links_of(1), *links_of(2)])
    while any(machine.raft.leader for machine in cluster.running()):  # noqa: ASYNC110 (virtual time passes)
        await asyncio.sleep(0.01)


@pytest.mark.parametrize(("outage_s", "timeout"), [(6, 10), (6, 30), (6, inf), (20, 60)])
def test_waiting_calls_share_their_polls_and_all_continue_with_the_new_leader(requests, outage_s, timeout):
    async def scenario(cluster, client):
        await lose_the_leader(cluster, client)
        requests.clear()
        reads = asyncio.gather(*[client.get("key", timeout=timeout) for _ in range(1000)])
        await asyncio.sleep(outage_s)
        cluster.network.heal()
        while not any(machine.raft.leader for machine in cluster.running()):  # noqa: ASYNC110 (virtual time passes)
            await asyncio.sleep(0.001)
        elected_at = cluster.now()
        await reads
        assert len(requests) <= 3500
        assert cluster.now() - elected_at < 0.3

    simulate(scenario)


def test_waiting_calls_continue_when_the_others_are_cancelled_or_time_out():
    async def scenario(cluster, client):
        await lose_the_leader(cluster, client)
        reads = [asyncio.get_running_loop().create_task(client.get("key", timeout=timeout)) for timeout in (1, 20, 30, inf)]
        await asyncio.sleep(2)
        reads[1].cancel()
        cluster.network.heal()
        await asyncio.wait_for(asyncio.gather(*reads[2:]), 4)
        assert isinstance(reads[0].exception(), DeadlineExceededError)

    simulate(scenario)


def test_a_call_with_a_short_timeout_finds_the_new_leader_beside_patient_calls():
    async def scenario(cluster, client):
        await lose_the_leader(cluster, client)
        patient = asyncio.gather(*[client.get("key", timeout=inf) for _ in range(100)])
        await asyncio.sleep(0.5)
        cluster.network.restore([(2, 3), (3, 2)])
        await client.get("key", timeout=2.4)
        await asyncio.wait_for(patient, 0.3)

    simulate(scenario)


def test_the_request_for_a_token_does_not_wait_behind_the_calls_that_need_it():
    async def scenario(cluster, root):
        await root.user_add("root", "secret")
        await root.user_grant_role("root", "root")
        await root.auth_enable()
        async with Client("n1,n2,n3", user="root", password="secret", rng=FirstEndpoint(0), transport="builtin") as client:
            await lose_the_leader(cluster, client)
            reads = asyncio.gather(*[client.get("key", timeout=inf) for _ in range(200)])
            await asyncio.sleep(1)
            client._get_dispatcher()._credentials.forget()
            await asyncio.sleep(1)
            cluster.network.heal()
            await asyncio.wait_for(reads, 4)

    simulate(scenario)


def test_closing_the_client_ends_all_waiting_calls():
    async def scenario(cluster, client):
        await lose_the_leader(cluster, client)
        reads = asyncio.gather(*[client.get("key", timeout=inf) for _ in range(100)], return_exceptions=True)
        await asyncio.sleep(1)
        await client.close()
        assert {type(each) for each in await asyncio.wait_for(reads, 0.3)} == {ClientClosedError}

    simulate(scenario)


def test_the_simulator_finds_a_client_that_leaves_in_an_election(monkeypatch):
    async def scenario(cluster, _):
        for seed in range(4):
            await majority_clients.check_majority_clients(cluster, Random(seed))
            await asyncio.sleep(1)

    monkeypatch.setattr(majority_clients, "SHARE_OF_SEEDS", 1)
    simulate(scenario)
    monkeypatch.setattr("raftkv.client.transport.endpoint_policy.PARTITIONED_TIMEOUTS", 0)
    with pytest.raises(ViolationError, match="calls failed"):
        simulate(scenario)
