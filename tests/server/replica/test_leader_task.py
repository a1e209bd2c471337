import asyncio
from types import SimpleNamespace

from raftkv._runtime.clock import SystemClock
from raftkv.errors import StorageError
from raftkv.server.replica.leader.leader_task import LeaderTask


async def test_damaged_row_in_a_tick_stops_the_node():
    loop, damage = asyncio.get_running_loop(), StorageError("damaged")
    failed = loop.create_future()
    replica = SimpleNamespace(
        term=1, is_leader=True, machine=SimpleNamespace(applied_term=1), failed=failed, fail=failed.set_result
    )

    def tick(now):
        raise damage

    task = LeaderTask(replica, SystemClock(), loop, interval_s=0.001, begin=lambda term: None, tick=tick)
    task.start()
    assert await failed is damage
    task.stop()
