"""The states of a lease while servers are silent, slow or unreachable, under virtual time."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from raftkv.client import LeaseState
from raftkv.client.transport.method import LEASE_KEEP_ALIVE_PATH
from raftkv.errors import Code, LeaseLostError, RaftKVError
from raftkv.recipes.session import LeaseOptions
from raftkv_chaos.sim.machine.loop import run
from tests.client.cluster_in_memory import ClusterInMemory


def now() -> float:
    return asyncio.get_running_loop().time()


def test_lease_is_renewed_every_third_of_its_ttl() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            async with client.lease(9) as lease:
                await asyncio.sleep(31.0)
                assert lease.alive
                assert cluster.renewals == pytest.approx([3.0 * number for number in range(1, 11)], abs=0.01)
                assert list(cluster.leases) == [lease.id]
            assert not cluster.leases
            assert lease.state is LeaseState.REVOKED
            assert not cluster.streams(LEASE_KEEP_ALIVE_PATH)

    run(main())


def test_leases_that_are_left_open_end_with_their_event_loop() -> None:
    cluster = ClusterInMemory()
    client = cluster.client()

    async def main() -> None:
        await client.lease(600).open()
        await client._sessions.get(LeaseOptions(600))
        assert len(cluster.leases) == 2

    for _ in range(2):
        run(main())
        assert not cluster.leases


def test_after_a_pause_of_the_process_the_first_read_of_the_state_is_lost():
    async def main():
        async with ClusterInMemory().client() as client, client.lease(9) as lease:
            loop = asyncio.get_running_loop()
            assert not lease.ended.is_set()
            loop._virtual.elapsed += 7  # no callback runs meanwhile
            assert (lease.at_risk.is_set(), lease.lost.is_set()) == (True, False)
            loop._virtual.elapsed += 3
            assert (lease.lost.is_set(), lease.ended.is_set(), lease.remaining) == (True, True, 0)

    run(main())


def test_wait_lost_returns_after_every_end_of_a_lease():
    async def main():
        async with ClusterInMemory().client() as client:
            async with client.lease(2.5) as lease:
                assert repr(lease) == f"<HeldLease {lease.id:x} ttl=3s remaining=3.0s>"
                helper = asyncio.get_running_loop().create_task(lease.ended.wait())
                await asyncio.sleep(1)
                assert not helper.done()
            await helper
            assert not lease.lost.is_set()
            assert repr(lease) == f"<HeldLease {lease.id:x} ttl=3s revoked>"

    run(main())


def test_leases_share_one_stream() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(9), client.lease(30), client.lease(60):
            await asyncio.sleep(60.0)
            assert sum(len(node.streams) for node in cluster.nodes) == 1

    run(main())


def test_leases_that_end_with_their_connection_are_bound_to_a_stream_by_its_first_keepalives() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(60):
            async with client.lease(9, disconnect_grace=0.2501), client.lease(9, disconnect_grace=0.2501):
                await asyncio.sleep(1.0)
                assert [
                    stream.metadata.get(b"raftkv-disconnect-grace-ms") for stream in cluster.streams(LEASE_KEEP_ALIVE_PATH)
                ] == [
                    None,
                    b"251",
                ]
                assert len(cluster.renewals) == 2
                cluster.streams(LEASE_KEEP_ALIVE_PATH)[1].break_stream()
                await asyncio.sleep(0.2)
                assert len(cluster.renewals) == 4
                await asyncio.sleep(60.0)
            assert len(cluster.streams(LEASE_KEEP_ALIVE_PATH)) == 1

    run(main())


def test_a_lease_that_ended_with_its_connection_is_lost_when_the_client_is_back() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(60, disconnect_grace=0.5) as lease:
            await asyncio.sleep(1.0)
            del cluster.leases[lease.id]
            cluster.only(LEASE_KEEP_ALIVE_PATH).break_stream()
            async with asyncio.timeout(0.2):
                await lease.wait_lost()

    run(main())


class LeaseOnStream:
    """A lease that records the TTLs in the responses, and never renews itself."""

    id = 7

    def __init__(self) -> None:
        self.responses: list[int] = []

    def stream_opened(self) -> None:
        pass

    def on_response(self, ttl: int) -> None:
        self.responses.append(ttl)

    def failed(self, error: RaftKVError) -> None:
        pass


def test_a_lock_that_ended_with_its_connection_is_lost_when_the_client_is_back() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            session = await client._sessions.get(LeaseOptions(60, delay=3, disconnect_grace=0.5))
            await asyncio.sleep(1.0)
            stream = cluster.only(LEASE_KEEP_ALIVE_PATH)
            assert stream.metadata[b"raftkv-disconnect-grace-ms"] == b"3500"
            del cluster.leases[session.lease]
            stream.break_stream()
            async with asyncio.timeout(0.2):
                await session.lost.wait()

    run(main())


def test_the_response_to_a_first_keepalive_does_not_count_as_a_renewal() -> None:
    """Else a renewal that was lost would count from its own sending, which is later."""

    async def main() -> None:
        cluster = ClusterInMemory()
        cluster.leases[7] = 9
        async with cluster.client() as client:
            keepalives, lease = client._get_dispatcher().keepalives(0.5), LeaseOnStream()
            keepalives.add(lease)
            await asyncio.sleep(0.1)
            assert (len(cluster.renewals), lease.responses) == (1, [])
            assert keepalives.renew(7)
            await asyncio.sleep(0.1)
            assert (len(cluster.renewals), lease.responses) == (2, [9])

    run(main())


def test_sessions_of_recipes_are_kept_alive_on_the_same_stream() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            session = await client._sessions.get(LeaseOptions(12))
            async with client.lease(9):
                await asyncio.sleep(5.0)
                assert sum(len(node.streams) for node in cluster.nodes) == 1
                silent = cluster.only(LEASE_KEEP_ALIVE_PATH).node
                silent.responds_to_keepalives = False
                session.at_risk.add_callback(lambda: pytest.fail("at risk"))
                await asyncio.sleep(60.0)
                assert cluster.only(LEASE_KEEP_ALIVE_PATH).node is not silent
            assert session.usable
        assert not cluster.leases
        assert not cluster.streams(LEASE_KEEP_ALIVE_PATH)

    run(main())


def test_session_without_its_lease_is_lost_at_the_next_renewal() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client:
            session = await client._sessions.get(LeaseOptions(12))
            cluster.leases.clear()
            await asyncio.sleep(5.0)
            assert session.lost.is_set()
            assert not cluster.streams(LEASE_KEEP_ALIVE_PATH)

    run(main())


def test_client_leaves_a_silent_server_before_the_lease_is_at_risk() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(12) as lease:
            states: list[LeaseState] = []
            lease.observe(states.append)
            await asyncio.sleep(5.0)
            silent = cluster.only(LEASE_KEEP_ALIVE_PATH).node
            silent.responds_to_keepalives = False
            await asyncio.sleep(60.0)
            assert lease.alive
            assert states == []
            assert cluster.only(LEASE_KEEP_ALIVE_PATH).node is not silent

    run(main())


@pytest.mark.parametrize("held", [1, 20])
def test_leases_survive_late_responses(held: int) -> None:
    """A lease that waits must not end the stream on which the responses for the others are under way."""

    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, AsyncExitStack() as stack:
            leases = []
            for _ in range(held):
                leases.append(await stack.enter_async_context(client.lease(12)))
                await asyncio.sleep(0.05)
            for node in cluster.nodes:
                node.keepalive_delay = 3.0
            await asyncio.sleep(60.0)
            assert [lease.alive for lease in leases] == [True] * held
            assert len(cluster.renewals) < 30 * held
            for node in cluster.nodes:
                node.keepalive_delay = 0.0

    run(main())


def test_lease_without_any_server_is_at_risk_and_then_lost_counted_from_the_last_renewals_sending() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(12) as lease:
            states: list[tuple[LeaseState, float]] = []
            lease.observe(lambda state: states.append((state, now())))
            await asyncio.sleep(9.0)  # renewed at 4 and 8
            for node in cluster.nodes:
                node.become_silent()
            loss = await lease.wait_lost()
            assert [state for state, _ in states] == [LeaseState.AT_RISK, LeaseState.LOST]
            assert [moment for _, moment in states] == pytest.approx([16.0, 20.0])
            assert "not renewed within 12 s: no endpoint is reachable" in str(loss)
            assert not lease.at_risk.is_set()
            assert lease.remaining == 0.0
            with pytest.raises(LeaseLostError):
                lease.check()

    run(main())


def test_lease_at_risk_that_is_renewed_again_is_alive() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(12) as lease:
            states: list[LeaseState] = []
            lease.observe(states.append)
            for node in cluster.nodes:
                node.become_silent()
            await asyncio.wait_for(lease.at_risk.wait(), 60.0)
            for node in cluster.nodes:
                node.reachable = True
            await asyncio.sleep(30.0)
            assert states == [LeaseState.AT_RISK, LeaseState.ALIVE]
            assert lease.alive

    run(main())


def test_lease_that_the_cluster_does_not_know_is_lost_at_the_next_renewal() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(12) as lease:
            cluster.leases.clear()
            loss = await lease.wait_lost()
            assert now() == pytest.approx(4.0, abs=0.01)
            assert loss.lease_id == lease.id

    run(main())


def test_state_reads_the_clock_even_if_the_loop_was_blocked() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(12) as lease:
            loop = asyncio.get_running_loop()
            loop._virtual.elapsed += 13.0  # type: ignore[attr-defined]  # the process was stopped; no timer has run since
            assert lease.state is LeaseState.LOST
            assert not lease.alive

    run(main())


def test_stream_rejected_without_a_leader_moves_to_another_node() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(12) as lease:
            await asyncio.sleep(1.0)
            old = cluster.only(LEASE_KEEP_ALIVE_PATH)
            old.finish(Code.UNAVAILABLE, "etcdserver: no leader")
            await asyncio.sleep(30.0)
            assert lease.alive
            assert cluster.only(LEASE_KEEP_ALIVE_PATH).node is not old.node

    run(main())


def test_lease_of_a_closed_client_is_lost_at_once() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        client = cluster.client()
        async with client.lease(12) as lease:
            await client.close()
            assert lease.lost.is_set()
            assert str(lease.loss).endswith("the client is closed")

    run(main())


def test_lease_is_renewed_once_even_if_adopted_repeatedly() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client() as client, client.lease(12) as lease:
            with pytest.raises(ValueError, match="kept alive already"):
                await client.adopt_lease(lease.id).open()
            await asyncio.sleep(30.0)
            assert lease.alive

    run(main())
