"""The cluster view, which members compute from each other's overviews, in virtual time."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from raftkv.server.metrics.certificates import Certificates
from raftkv.server.metrics.sources import Sources
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.metrics import Histogram
from raftkv.server.replica.peer_prober import PeerProber
from raftkv.server.reply import Reply
from raftkv.server.ui.activity import charts
from raftkv.server.ui.cluster import RESPONSE_TIMEOUT_S, SILENT_S, ClusterView
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, simulate
from raftkv_chaos.sim.machine.loop import LoopClock


def open_view(node: ReplicaNode, probes=None) -> ClusterView:
    """Returns the view of an in-memory node."""
    sources = SimpleNamespace(
        replica=node.replica,
        own=f"{node.node_id:x}",
        version="1",
        quota_bytes=None,
        size_on_disk=lambda: 1000,
        free_on_disk=lambda: 1 << 40,
        probes=probes or SimpleNamespace(match_indexes={}, last={}, round_trip_s={}),
        others=[],
        certificates=Certificates({}),
        peers=SimpleNamespace(connected=[]),
        lag=SimpleNamespace(seconds=Histogram([1.0])),
        growth=SimpleNamespace(bytes_per_s=0.0),
    )
    view = ClusterView(cast("Sources", sources), LoopClock(asyncio.get_running_loop()))
    view.start()
    return view


async def members_in(view: ClusterView) -> dict[str, Any]:
    snapshot = await view.page(cast("Any", None), cast("Any", None))
    return {member["name"]: member for member in snapshot["members"]} | {"snapshot": snapshot}


def test_the_cluster_view_has_the_state_of_every_member() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        views = {node.node_id: open_view(node) for node in cluster.nodes.values()}
        await leader.put("k", "v")
        await cluster.agree()
        found = await members_in(views[leader.node_id])
        assert all(found[f"n{number}"]["responds"] for number in (1, 2, 3))
        assert len({found[f"n{number}"]["applied"] for number in (1, 2, 3)}) == 1
        assert found["n1"]["keys"] == found["n2"]["keys"] == 1
        assert found["snapshot"]["leader"] == f"{leader.node_id:x}"
        assert found["snapshot"]["findings"] == []

    simulate(scenario)


def test_a_silent_member_delays_the_response_briefly_and_keeps_its_last_state() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        view, *_ = [open_view(leader), *(open_view(node) for node in cluster.nodes.values() if node is not leader)]
        await members_in(view)
        dead = await cluster.follower()
        dead.crash()
        loop = asyncio.get_running_loop()
        for _ in range(4):
            await asyncio.sleep(1.0)
            began = loop.time()
            found = await members_in(view)
            assert loop.time() - began <= RESPONSE_TIMEOUT_S + 0.01
        member = found[f"n{dead.node_id}"]
        assert not member["responds"]
        assert member["silent_s"] >= SILENT_S
        assert member["term"] == leader.replica.term  # unchanged
        assert found["snapshot"]["findings"][0]["subject"] == f"n{dead.node_id}"

    simulate(scenario)


def test_silence_counts_from_the_failure_not_from_the_last_open_page() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader, clock = await cluster.leader(), LoopClock(asyncio.get_running_loop())
        probers = {node: PeerProber(node.replica, clock, clock.now, "1") for node in cluster.nodes.values()}
        view = {node: open_view(node, probes) for node, probes in probers.items()}[leader]
        await members_in(view)
        await asyncio.sleep(40)
        probers[leader].probe()
        await asyncio.sleep(0.1)
        dead = await cluster.follower()
        dead.crash()
        await asyncio.sleep(4)
        assert (await members_in(view))[f"n{dead.node_id}"]["silent_s"] in {4, 5}

    simulate(scenario)


def test_charts_add_requests_and_keep_the_samples_of_a_silent_member_in_their_place() -> None:
    found = charts([(1, None, 1), (2, 5, 0)], [(0.3, [(10, 7, 0), (20, 3, 1)]), (6.0, [(100, 50, 0)])])
    assert found["requests_per_s"][-3:] == [None, 122, 11]
    assert found["p99_ms"][-3:] == [None, 50, 7]
    assert found["leader_changes"][-3:] == [None, 0, 1]


def test_members_are_queried_once_a_second_for_any_number_of_pages() -> None:
    async def scenario(cluster: ReplicaCluster) -> None:
        leader = await cluster.leader()
        view = open_view(leader)
        requests = 0

        def count(body: bytes, source: int) -> Reply[bytes]:
            nonlocal requests
            requests += 1
            reply: Reply[bytes] = Reply()
            reply.set_result(b"[]" if requests % 2 else b'{"term":1}')
            return reply

        for node in cluster.nodes.values():
            if node is not leader:
                node.replica.peer_rpc.register(PeerMethod.OVERVIEW, count)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(20):
                tasks.create_task(members_in(view))
        assert requests == 2
        found = await members_in(view)
        assert requests == 2
        errors = [member["error"] for member in found["snapshot"]["members"]]
        assert "sent an invalid response" in errors

    simulate(scenario)
