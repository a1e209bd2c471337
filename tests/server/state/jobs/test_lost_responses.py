"""A change of a job whose response was lost, as at the start of an outage, ends with the error of its repetition."""

import math
from contextlib import closing

import pytest

from raftkv.client import Client
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.settings import job_settings
from raftkv.errors import RoundOverError
from tests.client.relay import Relay
from tests.harness.raftkv import RaftkvCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("lost")) as cluster:
        yield cluster


@pytest.fixture
def relay(cluster):
    with closing(Relay(cluster.endpoints[0])) as relay:
        yield relay


@pytest.fixture
async def node(relay, request):
    """Its first round has ended."""
    settings = job_settings(1, 1, {"last_call_timeout": 0})
    async with (
        Client(relay.endpoint, timeout=math.inf) as client,
        client.rendezvous(request.node.name).participant("a", settings, ttl=600, disconnect_grace=600) as node,
    ):
        await node.next_round()
        await node.fail()
        await client.rendezvous(node.job).status()  # the watch has nothing more to send
        yield node


async def test_a_launcher_whose_workers_have_exited_goes_on_to_the_next_round(relay, node):
    relay.lose = True
    assert not await NodeAgent(node).finish()


async def test_a_worker_learns_that_its_round_is_over(relay, node):
    relay.lose = True
    with pytest.raises(RoundOverError):
        await node.worker().announce(1, "/ckpt")


async def test_a_node_that_has_not_noticed_the_end_of_its_lease_joins_with_a_new_one(cluster, relay, node):
    async with Client(cluster.endpoints) as other:
        await other.lease_revoke(node._lease.id)
    await node.until(lambda status: not status.role)
    relay.lose = True
    assert (await node.next_round(timeout=30)).number == 2
