"""Replica groups as tasks under virtual time, against the lighthouse of a cluster of real replicas."""

import asyncio
import random
from contextlib import suppress
from typing import NamedTuple

from raftkv.errors import RequestError
from raftkv.pb import rpc
from raftkv.pb.torchft import LighthouseQuorumResponse, Quorum, QuorumMember
from raftkv.server.replica.leader.quorum_coordinator import QuorumCoordinator
from raftkv.server.replica.pending_quorum_calls import PendingQuorumCalls
from raftkv.server.state.command import PUT, body
from raftkv.server.state.lighthouse import options_key
from raftkv_chaos.rigs.replicas import ReplicaCluster, ReplicaNode, insist
from raftkv_chaos.sim.machine.loop import LoopClock

JOB = "job"
HEARTBEAT_S = 0.1
TIMEOUT_S = 30.0


class ReceivedQuorum(NamedTuple):
    """A quorum that a group received."""

    at: float
    group: str
    quorum: Quorum

    @property
    def members(self) -> str:
        return "".join(member.replica_id for member in self.quorum.participants)


class Training:
    """A cluster with lighthouses, and the quorums that its groups received."""

    def __init__(self, cluster: ReplicaCluster) -> None:
        self.cluster = cluster
        self.rng = random.Random(cluster.rng.getrandbits(64))
        self.received: list[ReceivedQuorum] = []
        self._parts: dict[int, tuple[QuorumCoordinator, PendingQuorumCalls]] = {}
        for node in cluster.nodes.values():
            self._serve(node)

    def _serve(self, node: ReplicaNode) -> None:
        loop = asyncio.get_running_loop()
        clock = LoopClock(loop)
        coordinator = QuorumCoordinator(node.replica, clock, loop, loop.time)
        callers = PendingQuorumCalls(node.replica, clock, loop)
        coordinator.start()
        callers.start()
        self._parts[node.node_id] = coordinator, callers

    def callers(self, node: ReplicaNode) -> PendingQuorumCalls:
        return self._parts[node.node_id][1]

    def coordinator(self, node: ReplicaNode) -> QuorumCoordinator:
        return self._parts[node.node_id][0]

    def kill(self, node: ReplicaNode) -> None:
        for part in self._parts.pop(node.node_id):
            part.stop()
        node.crash()

    def restart(self, node: ReplicaNode) -> None:
        if node.node_id in self._parts:
            self.kill(node)
        node.start()
        self._serve(node)

    def stop(self) -> None:
        for coordinator, callers in self._parts.values():
            coordinator.stop()
            callers.stop()

    def node(self) -> ReplicaNode:
        return self.rng.choice([node for node in self.cluster.nodes.values() if node.node_id in self._parts])

    async def set_options(self, text: str) -> None:
        put = rpc.PutRequest(key=options_key(JOB).encode(), value=text.encode())
        await insist(lambda: self.node().replica.propose(body(PUT, put.SerializeToString())))


class Group:
    """A replica group: sends heartbeats and requests one quorum after the other, from any node that responds."""

    def __init__(self, training: Training, name: str, *, pause: float = 0.2) -> None:
        self.training = training
        self.member = QuorumMember(replica_id=name, address=f"http://{name}")
        self.pause = pause

    async def live(self) -> None:
        """Runs until it is cancelled, as if the group had crashed."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._send_heartbeats())
            tasks.create_task(self._train())

    async def _send_heartbeats(self) -> None:
        while True:
            with suppress(RequestError):
                self.training.callers(self.training.node()).heartbeat(JOB, self.member.replica_id)
            await asyncio.sleep(HEARTBEAT_S)

    async def _train(self) -> None:
        while True:
            quorum = await self.quorum()
            assert self.member.replica_id in [member.replica_id for member in quorum.participants]
            self.training.received.append(ReceivedQuorum(asyncio.get_running_loop().time(), self.member.replica_id, quorum))
            self.member.step += 1
            await asyncio.sleep(self.pause)

    async def quorum(self) -> Quorum:
        while True:
            with suppress(RequestError, TimeoutError):
                async with asyncio.timeout(TIMEOUT_S):
                    response = await self.training.callers(self.training.node()).call(JOB, self.member)
                return LighthouseQuorumResponse.FromString(response).quorum
            await asyncio.sleep(HEARTBEAT_S)


def check(received: list[ReceivedQuorum]) -> int:
    """Checks that equal ids have equal groups and that ids never decrease for a group. Returns the number of quorums."""
    by_id: dict[int, str] = {}
    last: dict[str, int] = {}
    for entry in received:
        number = entry.quorum.quorum_id
        assert by_id.setdefault(number, entry.members) == entry.members, f"two quorums {number}"
        assert last.get(entry.group, 0) <= number, f"{entry.group} went back to quorum {number}"
        last[entry.group] = number
    return len(by_id)
