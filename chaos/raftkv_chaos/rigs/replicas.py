"""A cluster of real replicas under virtual time, with in-memory disks and an in-memory network."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv.pb.command import RequestId
from raftkv.server.peer.memory import MemoryNetwork
from raftkv.server.raft.config import Config
from raftkv.server.replica.bootstrap import bootstrap_cluster, join_cluster
from raftkv.server.replica.components import ReplicaSettings, load_components
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.state.command import PUT, body
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.identity import Identity
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.thread import InlineExecutor
from raftkv_chaos.sim.machine.loop import LoopClock, run

CLUSTER = 77
LONG_S = 60.0
"""Virtual seconds after which a condition counts as never reached."""


class ReplicaNode:
    """A node: its disk, and its replica while it runs."""

    def __init__(
        self,
        cluster: ReplicaCluster,
        node_id: int,
        begin: Callable[[MemoryEngine, Identity, list[rpc.Member]], None] = bootstrap_cluster,
    ) -> None:
        self.cluster = cluster
        self.node_id = node_id
        self.engine = MemoryEngine()
        members = [rpc.Member(ID=member, name=f"n{member}", peerURLs=[f"http://n{member}:1"]) for member in cluster.ids]
        begin(self.engine, Identity(CLUSTER, node_id, f"n{node_id}"), members)
        self.replica: Replica

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        self.storage = InlineExecutor(loop.call_soon)
        rng = random.Random(self.cluster.rng.getrandbits(64))
        parts = load_components(self.engine, self.storage, LoopClock(loop), Config(self.node_id), raft_rng=rng, rng=rng)
        settings = ReplicaSettings(cluster_id=CLUSTER, node_id=self.node_id, **self.cluster.settings)
        self.replica = Replica(settings, parts, loop, self.cluster.tasks)
        self.replica.start(self.cluster.network.join(self.node_id, self.replica))

    def crash(self) -> None:
        """Cuts the power: only a prefix of the unsynced writes survives."""
        self.storage.kill()
        self.replica.fail(ConnectionAbortedError("crashed"))
        self.replica.failed.exception()
        self.cluster.network.leave(self.node_id)
        self.engine = self.engine.crash(self.cluster.rng)

    def restart(self) -> None:
        self.crash()
        self.start()

    def put(self, key: str, value: str, request_id: RequestId | None = None) -> Reply[Any]:
        request = rpc.PutRequest(key=key.encode(), value=value.encode())
        return self.replica.propose(body(PUT, request.SerializeToString()), request_id)

    def look(self, key: str) -> str | None:
        """Returns the value of a key in this node's own state."""
        response = finish(self.replica.store.range(rpc.RangeRequest(key=key.encode())))
        return response.kvs[0].value.decode() if response.kvs else None

    async def get(self, key: str) -> str | None:
        """Reads a key (linearizable)."""
        found: str | None = await self.replica.read(lambda: self.look(key))
        return found


class ReplicaCluster:
    """The nodes 1 to `count`. Use `simulate`."""

    def __init__(self, tasks: asyncio.TaskGroup, count: int, seed: int, **settings: Any) -> None:
        self.tasks = tasks
        self.rng = random.Random(seed)
        self.settings = settings
        self.network = MemoryNetwork(asyncio.get_running_loop())
        self.ids = range(1, count + 1)
        self.nodes = {node_id: ReplicaNode(self, node_id) for node_id in self.ids}
        for node in self.nodes.values():
            node.start()

    async def leader(self, *, other_than: int = 0) -> ReplicaNode:
        """Waits for a leader, or for one other than the given node."""

        def leaders() -> list[ReplicaNode]:
            alive = [node for node in self.nodes.values() if not node.replica.failed.done()]
            return [node for node in alive if node.node_id != other_than and node.replica.is_leader]

        await until(leaders)
        return leaders()[0]

    async def follower(self) -> ReplicaNode:
        leader = await self.leader()
        return next(node for node in self.nodes.values() if node is not leader)

    def add(self, node_id: int) -> ReplicaNode:
        """Starts a new node, which must have been added as a member."""
        any_node = next(iter(self.nodes.values()))
        members = list(any_node.replica.members.values())
        node = ReplicaNode(self, node_id, lambda engine, identity, _: join_cluster(engine, identity, members))
        self.nodes[node_id] = node
        node.start()
        return node

    def now(self) -> float:
        """Returns the virtual time."""
        return asyncio.get_running_loop().time()

    async def agree(self) -> None:
        """Waits until all nodes have applied the same entries."""
        await until(lambda: len({node.replica.machine.applied_index for node in self.nodes.values()}) == 1)


async def until(condition: Callable[[], object]) -> None:
    """Polls the condition every 50 virtual milliseconds."""
    async with asyncio.timeout(LONG_S):
        while not condition():  # noqa: ASYNC110 (only virtual time passes)
            await asyncio.sleep(0.05)


def simulate[T](scenario: Callable[[ReplicaCluster], Awaitable[T]], *, count: int = 3, seed: int = 1, **settings: Any) -> T:
    """Runs a scenario on a new cluster under virtual time."""

    async def main() -> T:
        async with asyncio.TaskGroup() as tasks:
            cluster = ReplicaCluster(tasks, count, seed, **settings)
            result = await scenario(cluster)
            for node in cluster.nodes.values():
                node.replica.stop()
                node.replica.failed.cancel()
            return result

    return run(main())


async def insist(write: Callable[[], Reply[Any]]) -> Any:
    """Repeats a write until there is a response."""
    while True:
        with suppress(RequestError):
            return await write()
        await asyncio.sleep(0.1)
