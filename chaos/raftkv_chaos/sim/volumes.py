"""Members that have lost their volumes: what their machines, supervisors and operators do until they are members again.

    down -> starts with an empty disk and its old flags -> refuses, because the cluster exists
         -> is removed and added again -> starts with --initial-cluster-state existing -> joins

The nodes run their own code for this (raftkv.server.node.identity, raftkv.server.node.rejoining) and contact each other over
simulated connections. Only the operator's requests do not use a connection.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Protocol

from raftkv._cluster.config import ServerConfig
from raftkv.errors import ConfigError, StorageError, UnavailableError
from raftkv.pb.command import ChangeMember
from raftkv.pb.rpc import Member, MemberListResponse
from raftkv.server.node.formation import find_by_peer_urls
from raftkv.server.node.identity import load_or_create_identity
from raftkv.server.node.rejoining import replace_member
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.machine.disk import SimEngine
from raftkv_chaos.sim.machine.machine_time import MachineTime
from raftkv_chaos.sim.machine.node import SimMachine, violation_of
from raftkv_chaos.sim.machine.sockets import CURRENT_HOST, Host, Sockets

RESTART_S = 0.5
"""The delay until the supervisor restarts a node that has exited."""
CHANGE_TIMEOUT_S = 3.0
"""The operator's timeout for a membership change."""
PATIENCE_S = 15.0
"""After this time the operator restarts a node that waits for its first members, which may have been replaced meanwhile."""
ID_OFFSET = 1000
"""Added to the member id each time that a machine is added again."""


def peer_url(number: int) -> str:
    """Returns the peer URL of a machine."""
    return f"http://n{number}:2380"


def server_config(number: int, cluster: dict[int, str], state: str) -> ServerConfig:
    """Returns the flags of a machine in a cluster with these peer URLs."""
    return ServerConfig(
        name=f"n{number}",
        listen_peer_urls=peer_url(number),
        initial_cluster=",".join(f"n{each}={url}" for each, url in cluster.items()),
        initial_cluster_state=state,
    )


class OperatedCluster(Protocol):
    """What an operator sees of the simulated cluster, and can do with it."""

    machines: dict[int, SimMachine]
    injected: Counter[str]
    report: Callable[[ViolationError], None]

    def start(self, number: int) -> None: ...

    def end(self, number: int, *, power: bool) -> None: ...

    def rename(self, machine: SimMachine, member_id: int) -> None: ...

    def known_members(self) -> list[Member]: ...

    async def change(self, action: ChangeMember.Action, member: Member) -> bool: ...


class Volumes:
    """All lost volumes of a run."""

    def __init__(self, cluster: OperatedCluster, sockets: Sockets | None, nodes: int) -> None:
        """`nodes`: the number of machines that formed the cluster."""
        self._cluster = cluster
        self._sockets = sockets
        self._initial_cluster = {number: peer_url(number) for number in range(1, nodes + 1)}
        self.lost: set[int] = set()
        """Ids of the members whose data is lost for good."""
        self._returning: dict[int, asyncio.Task[None]] = {}
        self._paused = False

    @property
    def returning(self) -> list[int]:
        """Numbers of the machines that are not members again yet."""
        return [machine.number for machine in self._cluster.machines.values() if machine.blank]

    def lose(self, machine: SimMachine) -> None:
        """Stops a machine and replaces its disk with an empty one."""
        self.lost.add(machine.member_id)
        machine.blank = True
        self._cluster.end(machine.number, power=True)
        machine.engine = SimEngine()

    def pause(self) -> None:
        """Keeps these machines off until `resume`."""
        self._paused = True
        for task in self._returning.values():
            task.cancel()

    def resume(self) -> None:
        """Allows these machines to start again."""
        self._paused = False

    def start(self, machine: SimMachine) -> None:
        """Starts a machine that has lost its volume, unless that is in progress."""
        if not self._paused and machine.number not in self._returning:
            task = asyncio.get_running_loop().create_task(self._return(machine))
            self._returning[machine.number] = task
            task.add_done_callback(lambda task: self._on_return_end(machine.number, task))

    def _on_return_end(self, number: int, task: asyncio.Task[None]) -> None:
        del self._returning[number]
        if not task.cancelled() and (error := task.exception()) is not None:
            self._cluster.report(violation_of(error))

    async def _return(self, machine: SimMachine) -> None:
        assert self._sockets is not None, "a lost volume needs simulated TCP"
        number = machine.number
        CURRENT_HOST.set(Host(number, MachineTime(asyncio.get_running_loop(), on_step=lambda: None)))
        self._sockets.start(number)
        try:
            while not await self._start(machine):  # noqa: ASYNC110 (virtual time passes)
                await asyncio.sleep(RESTART_S)
        finally:
            self._sockets.end(number, power=True)
        self._cluster.start(number)

    async def _start(self, machine: SimMachine) -> bool:
        """Starts the node once. Returns False if it refuses to start."""
        added_again = machine.member_id not in self.lost
        first_start = machine.number in self._initial_cluster and not added_again
        cluster = self._current_cluster()
        others = cluster.keys() - {machine.number}  # none while all nodes are down
        # A node whose flags name none of the other members could contact none, so the operator gives it current flags.
        if first_start and len(self._initial_cluster) > 1 and (not others or others & self._initial_cluster.keys()):
            cluster = self._initial_cluster
        state = "new" if first_start else "existing"
        try:
            async with asyncio.timeout(PATIENCE_S):
                identity = await load_or_create_identity(machine.engine, server_config(machine.number, cluster, state))
        except TimeoutError:
            return False
        except ConfigError:
            if not added_again:
                self._cluster.injected["volume refused"] += 1
                await self._replace(machine)
            return False
        except StorageError:  # the operator replaces the disk
            machine.engine = SimEngine()
            return False
        if identity.node_id in self.lost:
            text = f"node {machine.number} has lost its data but starts as member {identity.node_id:x}, which may have voted"
            raise ViolationError("lost volume", text)
        self._cluster.injected["volume replaced"] += 1
        machine.engine = machine.engine.prepared()
        machine.blank = False
        return True

    def _current_cluster(self) -> dict[int, str]:
        members = self._cluster.known_members()
        return {int(url.split(":")[1].removeprefix("//n")): url for member in members for url in member.peerURLs}

    async def _replace(self, machine: SimMachine) -> None:
        """Follows the instructions that the node printed, as a node with --initial-cluster-state auto does by itself."""
        urls = [peer_url(machine.number)]
        await replace_member(_Operator(self._cluster, machine.number + ID_OFFSET * len(self.lost)), urls)
        own = find_by_peer_urls(urls, self._cluster.known_members())
        assert own is not None, "the member was just added"
        self._cluster.rename(machine, own.ID)


class _Operator:
    """Changes the membership like a client, whose responses may be lost."""

    def __init__(self, cluster: OperatedCluster, new_id: int) -> None:
        self._cluster = cluster
        self._new_id = new_id

    async def members(self) -> MemberListResponse:
        return MemberListResponse(members=self._cluster.known_members())

    async def member_add(self, peer_urls: Sequence[str], *, learner: bool = False) -> None:
        await self._change(ChangeMember.ADD, Member(ID=self._new_id, peerURLs=peer_urls, isLearner=learner))

    async def member_remove(self, member: int) -> None:
        await self._change(ChangeMember.REMOVE, Member(ID=member))

    async def _change(self, action: ChangeMember.Action, member: Member) -> None:
        try:
            async with asyncio.timeout(CHANGE_TIMEOUT_S):
                if await self._cluster.change(action, member):
                    return
        except TimeoutError:
            pass
        raise UnavailableError("the membership was not changed, or the response was lost")
