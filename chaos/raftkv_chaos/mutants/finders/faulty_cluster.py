"""A cluster of real replicas with a network that delays, loses and repeats messages, and disks that are slow, fail, and lose
unsynced data.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from typing import Any

from raftkv.errors import PeerError, StorageError
from raftkv.server.peer.codec import PeerMessage, decode, encode
from raftkv.server.peer.memory import MemoryNetwork
from raftkv.server.raft.messages import InstallSnapshot, Message, Propose
from raftkv.server.storage.thread import InlineExecutor
from raftkv_chaos.rigs import replicas

LATENCY_S = 0.001
"""The latency without faults."""
MAX_DELAY_S = 2.0
"""The largest additional delay."""
ORDER_GAP_S = 1e-6
"""The least interval between two timers, because timers with the same time have no defined order."""


class FaultyNetwork(MemoryNetwork):
    """Messages may be delayed, repeated, reordered or lost. Proposals are never repeated, because no connection repeats data."""

    def __init__(self, loop: asyncio.AbstractEventLoop, rng: random.Random) -> None:
        super().__init__(loop)
        self._rng = rng
        self.delay_s = LATENCY_S
        self.late = 0.0
        """The fraction of messages with an additional delay of up to MAX_DELAY_S."""
        self.lost = 0.0
        self.repeated = 0.0
        self._clogged: dict[tuple[int, int], list[bytes]] = {}
        """Messages on links that are blocked."""
        self._paused: dict[int, list[bytes]] = {}
        """Messages for paused nodes."""

    def end_faults(self) -> None:
        """Ends all faults."""
        self.heal()
        self.delay_s, self.late, self.lost, self.repeated = LATENCY_S, 0.0, 0.0, 0.0

    def clog(self, source: int, target: int) -> None:
        """Holds back messages on a link until `heal`, like a connection that hangs."""
        self._clogged.setdefault((source, target), [])

    def heal(self) -> None:
        super().heal()
        clogged, self._clogged = self._clogged, {}
        for frames in clogged.values():
            for number, frame in enumerate(frames, 1):
                self._loop.call_later(self.delay_s + number * ORDER_GAP_S, self._deliver, frame)

    def hold(self, node_id: int) -> None:
        """Holds back messages for a paused node."""
        self._paused.setdefault(node_id, [])

    def release(self, node_id: int) -> None:
        """Delivers the messages for a node that continues."""
        for number, frame in enumerate(self._paused.pop(node_id, ()), 1):
            self._loop.call_later(LATENCY_S + number * ORDER_GAP_S, self._deliver, frame)

    def _deliver(self, frame: bytes) -> None:
        if self._paused and (target := decode(frame).target) in self._paused:
            self._paused[target].append(frame)
        else:
            super()._deliver(frame)

    def post(self, message: PeerMessage) -> bool:
        if self._way(message) is None:
            return False
        rng = self._rng
        if rng.random() < self.lost:
            return True
        repeats = isinstance(message, Message) and not isinstance(message, Propose) and rng.random() < self.repeated
        frame = encode(message)
        if (message.source, message.target) in self._clogged:
            self._clogged[message.source, message.target].append(frame)
            return True
        for _ in range(1 + repeats):
            extra_delay_s = rng.uniform(0, MAX_DELAY_S) if rng.random() < self.late else 0.0
            self._loop.call_later(rng.uniform(0, 2 * self.delay_s) + extra_delay_s, self._deliver, frame)
        return True

    async def stream(self, message: InstallSnapshot, frames: AsyncIterator[bytes]) -> None:
        """If the receiver's disk fails, the sender sees a broken connection."""
        try:
            await super().stream(message, frames)
        except StorageError as error:
            raise PeerError(str(error)) from error


class SlowStorage(InlineExecutor):
    """Completes jobs in order, some of them late."""

    def __init__(self, loop: asyncio.AbstractEventLoop, rng: random.Random, disk_speed: "DiskSpeed") -> None:
        super().__init__(self._later)
        self._loop = loop
        self._rng = rng
        self._pace = disk_speed
        self._free_at = 0.0

    def submit(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Fails after a crash."""
        if self._killed:
            self._loop.call_soon(done, PeerError("the machine is off"))
        else:
            super().submit(job, done)

    def _later(self, work: Callable[..., object], *arguments: Any) -> None:
        duration_s = self._rng.expovariate(1 / self._pace.sync_s) if self._pace.sync_s else 0.0
        if self._rng.random() < self._pace.stalls:
            duration_s += self._rng.uniform(0.1, 1.5)
        # The loop has no defined order for timers with the same time.
        self._free_at = max(self._free_at, self._loop.time()) + duration_s + ORDER_GAP_S
        self._loop.call_at(self._free_at, work, *arguments)


class DiskSpeed:
    """The speed of all nodes' disks."""

    def __init__(self) -> None:
        self.sync_s = 0.0
        self.stalls = 0.0
        """The fraction of jobs that take about a second."""


class ReplicaTasks(asyncio.TaskGroup):
    """A task group whose tasks can be cancelled together, because replicas leave some running when their machine loses power."""

    def __init__(self) -> None:
        super().__init__()
        self._all: list[asyncio.Task[Any]] = []

    def create_task(self, *arguments: Any, **options: Any) -> asyncio.Task[Any]:
        task = super().create_task(*arguments, **options)
        self._all.append(task)
        return task

    def cancel(self) -> None:
        """Cancels all tasks."""
        for task in self._all:
            task.cancel()


class FaultyCluster(replicas.ReplicaCluster):
    """The nodes 1 to `count`, without faults at first."""

    def __init__(self, tasks: asyncio.TaskGroup, count: int, seed: int, **settings: Any) -> None:
        self.disk_speed = DiskSpeed()
        self.down: set[int] = set()
        self.failing_disks: set[int] = set()
        """Nodes whose disk was made to fail."""
        super().__init__(tasks, count, seed, **settings)

    def new_network(self) -> MemoryNetwork:
        self.faulty_network = FaultyNetwork(asyncio.get_running_loop(), self.rng)
        return self.faulty_network

    def new_storage(self) -> InlineExecutor:
        return SlowStorage(asyncio.get_running_loop(), self.rng, self.disk_speed)

    def up(self) -> list[replicas.ReplicaNode]:
        """Returns the running nodes."""
        return [node for node in self.nodes.values() if node.node_id not in self.down and not node.replica.failed.done()]

    def check(self) -> None:
        """Raises if a node has stopped without an injected fault."""
        for node in self.nodes.values():
            failed = node.replica.failed
            if (
                node.node_id not in self.down
                and node.node_id not in self.failing_disks
                and failed.done()
                and failed.exception()
            ):
                raise AssertionError(f"node {node.node_id} stopped: {failed.exception()!r}") from failed.exception()

    def crash(self, node: replicas.ReplicaNode) -> None:
        """The node's machine loses power."""
        self.check()
        self.down.add(node.node_id)
        node.crash()
        self.failing_disks.discard(node.node_id)

    def start(self, node: replicas.ReplicaNode) -> None:
        """Restarts the node."""
        self.down.discard(node.node_id)
        node.start()

    def fail_disk(self, node: replicas.ReplicaNode) -> None:
        """Makes the node's disk fail after a few more writes or syncs."""
        self.failing_disks.add(node.node_id)
        faults, count = node.engine.faults, self.rng.randint(0, 3)
        if self.rng.random() < 0.5:
            faults.writes_before_failure = count
        else:
            faults.syncs_before_failure = count

    def end_faults(self) -> None:
        """Ends all faults and restarts all nodes."""
        self.faulty_network.end_faults()
        self.disk_speed.sync_s = self.disk_speed.stalls = 0.0
        for node in self.nodes.values():
            if node.node_id in self.failing_disks:
                self.crash(node)
        for node_id in sorted(self.down):
            self.start(self.nodes[node_id])
