import asyncio

from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.state.command import REJOIN
from raftkv_chaos.rigs.replicas import simulate, until


def test_a_member_that_returns_with_another_version_reports_its_commands_again():
    async def scenario(cluster):
        known, follower = (await cluster.leader()).replica.known_commands, await cluster.follower()
        await until(lambda: known.by_all(REJOIN))
        follower.restart()
        del follower.replica.peer_rpc._handlers[PeerMethod.NEWEST_COMMAND]  # as in the first release
        await asyncio.sleep(5)
        assert not known.by_all(REJOIN)
        follower.restart()
        await until(lambda: known.by_all(REJOIN))

    simulate(scenario)
