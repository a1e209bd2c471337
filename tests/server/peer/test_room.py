"""Each kind of traffic between members has bounded room, and none takes that of another."""

import asyncio
from urllib.request import ProxyHandler, build_opener

import pytest

from raftkv.errors import Code, TooManyRequestsError
from raftkv.pb import rpc
from raftkv.pb.rendezvous import HeartbeatRequest
from raftkv.server.peer import tcp
from raftkv.server.peer.rpc import MAX_OUTSTANDING, MAX_SERVED, PeerMethod, PeerResponse
from raftkv.server.raft.messages import Append, Entry, EntryKind, Propose
from raftkv.server.replica.heartbeats import heartbeats
from raftkv.server.replica.leader.primary_lessor import pack_question
from raftkv_chaos.rigs.leases import Leases
from raftkv_chaos.rigs.replicas import simulate
from tests.campaigns import campaign
from tests.harness.raftkv import RaftkvCluster
from tests.server.peer.nodes import exchange, pair

MIB = 1024 * 1024


@pytest.mark.parametrize("queries", campaign([MAX_SERVED], [MAX_SERVED, 5000, MAX_OUTSTANDING]))
def test_queries_of_leases_leave_room_for_renewals(queries):
    async def scenario(cluster):
        leases, follower = Leases(cluster), await cluster.follower()
        await leases.grant(follower, 7, 60)
        for _ in range(queries):
            follower.replica.call_leader(PeerMethod.LEASE_TIME_TO_LIVE, pack_question(7, keys=False))
        assert await leases.renew(follower, 7) == 60

    simulate(scenario)


def test_requests_that_wait_for_a_leader_are_bounded_in_bytes():
    async def scenario(cluster):
        replica, body = cluster.nodes[1].replica, bytes(MIB)
        replies = [replica.call_leader(PeerMethod.REPORT_OWNERS, body) for _ in range(100)]
        assert [type(reply.exception()) for reply in replies if reply.done()] == [TooManyRequestsError] * 68
        for reply in replies:
            reply.cancel()
        await asyncio.sleep(0.2)
        assert not replica.call_leader(PeerMethod.REPORT_OWNERS, body).done()

    simulate(scenario)


def test_heartbeats_with_stack_traces_are_batched_by_their_size():
    async def scenario(cluster):
        leader, sizes = await cluster.leader(), []

        def record(body, _source):
            sizes.append(len(body))
            raise TooManyRequestsError

        leader.replica.peer_rpc.register(PeerMethod.HEARTBEATS, record)
        batcher = heartbeats(leader.replica, asyncio.get_running_loop())
        for _ in range(100):
            batcher.request(HeartbeatRequest(stack="x" * 50_000))
        await asyncio.sleep(0.1)
        assert max(sizes) < MIB + 60_000
        assert sum(sizes) > 100 * 50_000

    simulate(scenario)


@pytest.mark.slow
async def test_a_large_entry_does_not_end_its_connection():
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        a.peers.send([Append(1, 2, 1, 0, 0, 0, (Entry(1, 1, EntryKind.NORMAL, bytes(44 * MIB)),))])
        a.peers.send([PeerResponse(1, 2, 1, b"small")])
        a.peers.send([PeerResponse(1, 2, 2, bytes(MIB))])
        async with asyncio.timeout(60):
            small, large = await b.inbox.asks.get(), await b.inbox.asks.get()
        assert (small.body, large.code) == (b"small", TooManyRequestsError.code)
        assert not a.peers.disconnects
        await a.peers.close()
        await b.peers.close()


@pytest.mark.interpreted
async def test_a_response_that_fits_no_frame_becomes_an_error(monkeypatch):
    monkeypatch.setattr(tcp, "MAX_RESPONSE_BYTES", MIB)
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        a.peers.send([PeerResponse(1, 2, 1, bytes(MIB + 1))])
        assert (await b.inbox.asks.get()).code == Code.RESOURCE_EXHAUSTED
        await a.peers.close()
        await b.peers.close()


async def test_a_link_has_room_again_when_its_member_has_read():
    async with asyncio.TaskGroup() as tasks:
        a, b = await pair(tasks)
        await exchange(a, b)
        drained = asyncio.Event()
        while a.peers.room(2, drained.set) > 0:
            a.peers.send([Propose(1, 2, 1, ((EntryKind.NORMAL, bytes(MIB)),))])
        async with asyncio.timeout(60):
            await drained.wait()
        assert a.peers.room(2, drained.set) > 0
        await a.peers.close()
        await b.peers.close()


class UnreadConnection:
    """In front of a replica's transport: keeps its messages until `drain`."""

    def __init__(self, replica):
        self._peers, replica._peers = replica._peers, self
        self.messages, self._drained = [], lambda: None

    @property
    def proposals(self):
        return [data for message in self.messages if type(message) is Propose for _, data in message.proposals]

    def send(self, messages):
        self.messages += messages

    def room(self, _node_id, drained):
        self._drained = drained
        return 2 * MIB - sum(map(len, self.proposals))

    def drain(self):
        messages, self.messages = self.messages, []
        self._peers.send(messages)
        self._drained()


def test_a_follower_forwards_only_what_its_connection_has_room_for():
    async def scenario(cluster):
        follower = await cluster.follower()
        await follower.put("k", "")
        connection = UnreadConnection(follower.replica)
        puts = [follower.put("k", "x" * 600_000) for _ in range(10)]
        for expected in (4, 4, 2, 0):
            await asyncio.sleep(0.001)
            assert len(connection.proposals) == expected
            connection.drain()
        assert [(await put).header.revision for put in puts] == list(range(3, 13))

    simulate(scenario)


@pytest.mark.exhaustive  # writes 180 MB
def test_a_follower_holds_back_what_a_paused_leader_does_not_read(tmp_path):
    def metric(name):
        return sum(float(line.split()[-1]) for line in metrics_of(follower) if line.startswith(name))

    with RaftkvCluster(tmp_path, size=3, options={"election-timeout": "3000"}) as cluster:
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        leader.pause()
        puts = [follower.caller.future(rpc.PutRequest(key=b"k", value=bytes(1_000_000)), timeout_s=60) for _ in range(60)]
        cluster.wait_until(lambda: metric("etcd_server_proposals_pending") == 60, "the follower has all puts")
        sent = metric("etcd_network_peer_sent_bytes_total")
        leader.resume()
        assert len({rpc.PutResponse.FromString(put.result()).header.revision for put in puts}) == 60
        assert sent < 30_000_000
        assert "reconnecting" not in follower.log.read_text()


def metrics_of(node):
    with build_opener(ProxyHandler({})).open(f"{node.client_url}/metrics", timeout=30) as response:
        return response.read().decode().splitlines()
