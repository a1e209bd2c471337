import asyncio

from raftkv.server.replica import known_commands
from raftkv.server.state.command import REJOIN
from raftkv_chaos.rigs.replicas import simulate, until


def test_a_member_that_returns_with_another_version_reports_its_commands_again(monkeypatch):
    async def scenario(cluster):
        known, follower = (await cluster.leader()).replica.known_commands, await cluster.follower()
        await until(lambda: known.by(follower.node_id, REJOIN))
        with monkeypatch.context() as older:
            older.setattr(known_commands, "NEWEST", 1)
            follower.restart()
            await asyncio.sleep(5)
            assert not known.by(follower.node_id, REJOIN)
        follower.restart()
        await until(lambda: known.by(follower.node_id, REJOIN))

    simulate(scenario)
