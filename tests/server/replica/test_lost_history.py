"""Two members start from older copies of their directories, and the third has the writes that they have lost."""

import asyncio

import pytest

from raftkv.errors import RequestError, StorageError
from raftkv.server.storage.engine import Batch, Table
from raftkv.server.storage.memory import MemoryEngine
from raftkv_chaos.rigs.replicas import insist, simulate, until


def copy_of(engine):
    copy = MemoryEngine()
    copy.write(Batch({table: dict(engine.scan(table)) for table in Table}), sync=True)
    return copy


async def lose_history(cluster, new_writes, *, same_term):
    """Returns the third member, not started yet. `same_term`: both histories end with entries of the same term."""
    *copied, third = cluster.nodes.values()
    await insist(lambda: third.put("key", "shared"))
    await asyncio.sleep(1)
    copies = [copy_of(node.engine) for node in copied]
    for _ in range(20):
        await insist(lambda: third.put("key", "lost"))
    if same_term:  # as after a leader's graceful stop
        await (await cluster.leader()).replica.transfer_leadership()
    await asyncio.sleep(1)
    await insist(lambda: third.put("other", "syncs the applied index"))
    lost_term = third.replica.term
    for node in cluster.nodes.values():
        node.crash()
    for node, copy in zip(copied, copies, strict=True):
        node.engine = copy
        node.start()
    for _ in range(new_writes):
        await insist(lambda: copied[0].put("key", "new"))
    assert (copied[0].replica.term == lost_term) == same_term
    return third


@pytest.mark.parametrize(
    ("new_writes", "settings"),
    [*((count, {}) for count in (1, 19, 20, 21, 40)), (15, {"snapshot_count": 5, "catch_up_entries": 2})],
)
@pytest.mark.parametrize("same_term", [False, True])
def test_the_third_member_serves_no_read_from_its_history_and_stops(new_writes, settings, same_term):
    async def scenario(cluster):
        third = await lose_history(cluster, new_writes, same_term=same_term)
        third.start()
        with pytest.raises(RequestError):
            await third.get("key")
        await until(third.replica.failed.done)
        assert isinstance(third.replica.failed.exception(), StorageError)
        assert "older copies" in str(third.replica.failed.exception())
        assert await cluster.nodes[1].get("key") == "new"

    simulate(scenario, **settings)
