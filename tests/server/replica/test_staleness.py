"""The staleness of a member's state is measured from the start of its latest round."""

import asyncio

import pytest

from raftkv_chaos.rigs.replicas import simulate

LATENCY_S = 0.2


@pytest.mark.interpreted
def test_the_time_that_a_round_took_counts_as_staleness():
    async def scenario(cluster):
        follower = await cluster.follower()
        await cluster.agree()
        post = cluster.network.post
        cluster.network.post = lambda message: asyncio.get_running_loop().call_later(LATENCY_S, post, message)
        await follower.get("k")
        assert follower.replica.read_bounded(lambda: None, 3 * LATENCY_S).done()
        assert not follower.replica.read_bounded(lambda: None, LATENCY_S).done()

    simulate(scenario)
