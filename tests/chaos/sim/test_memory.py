"""The comparison of a node's memory with its rows notices a difference in any attribute or cache."""

import asyncio
from random import Random

import pytest

from raftkv.pb import rpc
from raftkv.server.state.command import LEASE_GRANT, PUT, body
from raftkv_chaos.sim.checks.memory import check_memory
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.cluster import SimCluster
from raftkv_chaos.sim.knobs import draw_setup
from raftkv_chaos.sim.machine.logs import captured_logs
from raftkv_chaos.sim.machine.loop import run

DAMAGES = {
    "revision": lambda machine: machine.store.bump_revision(1),
    "_index": lambda machine: machine.store._index.add(b"other"),
    "keys": lambda machine: machine.lessor.leases[7].keys.clear(),
    "recent rows": lambda machine: machine._state._recent.keep(b"key", b"stale"),
    "tokens": lambda machine: machine.auth.tokens.issue(b"digest", 1, "deleted"),
}


@pytest.mark.parametrize("place", DAMAGES)
def test_a_difference_is_found_and_named(place):
    async def scenario():
        cluster = SimCluster(asyncio.get_running_loop(), draw_setup(0, nodes=1, kinds=()), Random(0), pytest.fail)
        node = cluster.machines[1].instance
        await node.replica.propose(body(LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=60).SerializeToString()))
        await node.replica.propose(body(PUT, rpc.PutRequest(key=b"key", lease=7).SerializeToString()))
        await asyncio.sleep(1)
        check_memory(node)
        DAMAGES[place](node.machine)
        with pytest.raises(ViolationError, match=place):
            check_memory(node)

    with captured_logs(None):
        run(scenario())
