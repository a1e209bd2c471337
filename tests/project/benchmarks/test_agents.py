"""The simulated agents of `benchmarks.jobs` against a real node."""

import asyncio
from pathlib import Path

from benchmarks.agents import Crowd
from raftkv.pb.rendezvous import JobSettings
from tests.harness.raftkv import RaftkvCluster


def test_agents_form_a_round_and_another_one_after_a_death(tmp_path: Path) -> None:
    async def rounds(endpoints: list[str]) -> list[int]:
        crowd = Crowd("job", 20, JobSettings(min_nodes=19, max_nodes=20, last_call_ms=60_000), 30)
        try:
            async with asyncio.timeout(90):
                await crowd.connect(endpoints)
                await crowd.open()
                await crowd.join()
                first = {agent.token for agent in crowd.agents}
                await crowd.lose_one()
        finally:
            crowd.close()
        return sorted(first | {agent.token for agent in crowd.agents})

    with RaftkvCluster(tmp_path) as cluster:
        assert len(asyncio.run(rounds(cluster.endpoints))) == 2
