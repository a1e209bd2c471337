"""Calls to one member that its role keeps it from serving, under virtual time."""

import asyncio
from math import inf

import pytest

from raftkv.client.transport.method import RANGE
from raftkv.errors import LearnerError, NotLeaderError
from raftkv.pb import rpc
from tests.client.simulated import simulate
from tests.recipes.memory_cluster import spawn


@pytest.mark.parametrize("refusal", [LearnerError, NotLeaderError])
def test_a_call_without_a_deadline_ends_with_the_refusal(refusal):
    async def scenario(cluster, client):
        with cluster.refusing(refusal(), "calls"), pytest.raises(refusal):
            await asyncio.wait_for(client.defragment("node0:1", timeout=inf), 10)

    simulate(scenario)


@pytest.mark.parametrize(("endpoint", "timeout", "refused_s"), [("node0:1", inf, 0.5), ("node0:1", 60, 50), (None, inf, 50)])
def test_a_call_waits_for_a_promotion(endpoint, timeout, refused_s):
    async def scenario(cluster, client):
        with cluster.refusing(LearnerError(), "calls"):
            calling = spawn(client.call(RANGE, rpc.RangeRequest(key=b"k"), endpoint=endpoint, timeout=timeout))
            await asyncio.sleep(refused_s)
        await calling

    simulate(scenario)
