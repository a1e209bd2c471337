"""Runs a scenario against simulated members."""

import asyncio

from raftkv.client import Diff
from raftkv.errors import PermissionDeniedError
from raftkv.pb import kv
from raftkv_chaos.sim.machine.loop import run
from tests.client.refusing_cluster import RefusingCluster

DENIED = PermissionDeniedError()
BOTH = "calls and watches"


def simulate(scenario):
    async def main():
        cluster = RefusingCluster()
        async with asyncio.timeout(3600), cluster.client() as client:
            await scenario(cluster, client)

    run(main())


def values(difference):
    return Diff(*([each.value if isinstance(each, kv.KeyValue) else each.data for each in part] for part in difference))
