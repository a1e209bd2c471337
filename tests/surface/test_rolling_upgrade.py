"""A cluster of the last release is upgraded member by member, with authentication, under writes, retries, leases, a watch and a job."""

import asyncio

import pytest

from raftkv.client import Client
from raftkv.client.transport.method import UPDATE
from raftkv.errors import UserEmptyError
from raftkv.pb import rpc
from raftkv.pb.rendezvous import JobSettings
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from tests.surface.load import (
    LARGE_UPDATE,
    OPTIONS,
    ROOT_USER,
    WHILE_DOWN,
    Load,
    RootCaller,
    check,
    lead,
)
from tests.surface.releases import process_of, python, wait_for_job_rules


async def administer(nodes, root):
    """Through each member, whichever version it and the leader have: root changes members, a client without a user does not."""
    for node in nodes:
        addition = rpc.MemberAddRequest(peerURLs=[node.peer_url])
        denied = await asyncio.to_thread(node.caller.call, addition)
        assert denied.details in {UserEmptyError.text, "etcdserver: unhealthy cluster", "etcdserver: request timed out"}
        member_id = (await root.answered([node], rpc.StatusRequest())).header.member_id
        updated = await root.answered([node], rpc.MemberUpdateRequest(ID=member_id, peerURLs=[node.peer_url]))
        assert len(updated.members) == 3
        assert not (await root.answered([node], rpc.AlarmRequest())).alarms


async def upgrade(cluster, load, upgraded):
    """While versions are mixed, each of them leads in turn."""
    nodes, root = cluster.nodes, RootCaller()
    for node in nodes:
        await load.progress()
        assert await asyncio.to_thread(node.process.terminate) == 0
        await load.progress(WHILE_DOWN)
        node.process = upgraded[node]
        node.start()
        await root.answered([node], rpc.RangeRequest(key=b"/counter"))
        for leader in (nodes[-1], node):
            await lead(nodes, root, leader)
            await administer(nodes, root)
            await load.progress()
            await load.client.call(UPDATE, LARGE_UPDATE)
    while kept := await load.members_that_keep_an_acknowledged_response():
        assert kept == 3
        await load.progress()


@pytest.mark.timeout(600)
async def test_a_rolling_upgrade_under_load_loses_nothing(last_release, tmp_path):
    assert python(last_release, "-c", "import raftkv; print(raftkv.__file__)").startswith(str(last_release))
    cluster = RaftkvCluster(tmp_path, size=3, options=OPTIONS)
    upgraded = {node: node.process for node in cluster.nodes}
    for node in cluster.nodes:
        node.process = process_of(last_release, cluster, node)
    with cluster:
        await asyncio.to_thread(wait_for_job_rules, cluster)
        async with Client(cluster.endpoints, timeout=120) as client:
            revision = (await client.put("/large", "x" * 20_000)).header.revision
            await client.user_add("root", ROOT_USER["password"])
            await client.user_grant_role("root", "root")
            await client.auth_enable()
        settings = JobSettings(min_nodes=1, max_nodes=1)
        async with (
            Client(cluster.endpoints, **ROOT_USER) as client,
            client.lease(30) as lease,
            client.rendezvous("mnist").participant("node-0", settings, address="a:1", ttl=30) as participant,
        ):
            await client.put("/held", "", lease=lease)
            await participant.next_round(timeout=60)
            await participant.announce(100, "/checkpoints/100")
            job, load = client.rendezvous("mnist"), Load(cluster, client)
            token = (await job.look()).token
            async with asyncio.TaskGroup() as tasks:
                watch = tasks.create_task(load.watch(revision))
                parts = [tasks.create_task(part()) for part in (load.transact, load.add, load.let_leases_expire)]
                await upgrade(cluster, load, upgraded)
                load.running = False
                await asyncio.wait(parts)
                while len(load.events) < len(load.revisions):  # noqa: ASYNC110 (as above)
                    await asyncio.sleep(0.05)
                watch.cancel()
            assert (await job.look()).token == token > 0
            await participant.announce(200, "/checkpoints/200")
            assert (await job.latest()).step == 200
            await check(cluster, load)
