import asyncio

from raftkv.pb.command import Command
from raftkv.server.replica import known_commands
from raftkv.server.state.command import REJOIN
from raftkv.server.storage.memory import MemoryEngine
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


def test_no_member_allows_format_2_while_one_is_down_or_runs_the_last_release(monkeypatch):
    allowing = []
    monkeypatch.setattr(MemoryEngine, "allow_shared_values", lambda engine: allowing.append(engine))  # noqa: PLW0108 (it must bind)

    async def scenario(cluster):
        (last := cluster.nodes[3]).crash()
        await asyncio.sleep(10)
        with monkeypatch.context() as older:
            older.setattr(known_commands, "NEWEST", Command.SET_JOB_RULES_9_FIELD_NUMBER)
            last.restart()
            await asyncio.sleep(10)
        assert allowing == []
        last.restart()
        await until(lambda: set(allowing) == {node.engine for node in cluster.nodes.values()})

    simulate(scenario)
