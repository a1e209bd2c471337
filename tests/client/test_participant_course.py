"""A node of a job while the cluster is unreachable, under virtual time."""

import asyncio
import math

from raftkv.client.jobs.calls import JobStatusWatch
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv_chaos.sim.machine.loop import run
from tests.client.cluster_in_memory import ClusterInMemory


def test_node_that_cannot_leave_lets_its_lease_expire() -> None:
    async def main() -> None:
        cluster = ClusterInMemory()
        async with cluster.client(timeout=math.inf) as client:
            participant = client.rendezvous("job").participant("a", pb.JobSettings(min_nodes=1, max_nodes=1), ttl=9)
            await participant.open()
            for node in cluster.nodes:
                node.become_silent()
            begun = asyncio.get_running_loop().time()
            await participant.close()
            assert asyncio.get_running_loop().time() - begun <= 9.0

    run(main())


def test_a_job_is_followed_after_its_cluster_was_restored_from_an_older_backup() -> None:
    async def main() -> None:
        async with ClusterInMemory().client() as client:
            await client.get("k")
            followed = JobStatusWatch(client._get_dispatcher().stream_context, "job", "a")

            def take(cluster_id: int, revision: int, token: int) -> int:
                header = rpc.ResponseHeader(cluster_id=cluster_id, revision=revision)
                followed.take(pb.RendezvousResponse(header=header, standing=pb.Standing(token=token)))
                assert followed.standing is not None
                return followed.standing.token

            assert take(1, 100, 7) == 7
            assert take(1, 99, 6) == 7, "it is older than what is known"
            assert take(2, 50, 3) == 3, "another history"

    run(main())
