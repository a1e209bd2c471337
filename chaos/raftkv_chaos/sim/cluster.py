"""A cluster of simulated machines and its operator, and the limits that keep faults survivable.

The operator does what people and supervisors do: it restarts nodes that have exited, replaces nodes that have lost their disk,
and adds, promotes and removes members. A node whose disk lost synced data never returns. There are never so many of them that the
other voters are no majority, because no system could survive that.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from traceback import format_exception
from typing import Protocol

from raftkv._cluster.config import ServerConfig
from raftkv.errors import ConfigError, RemovedMemberError, RequestError, StorageError
from raftkv.pb.command import ChangeMember
from raftkv.pb.rpc import Member
from raftkv.server.raft.messages import Message
from raftkv.server.replica.backup.restore import RestoredMember, restore_engine
from raftkv.server.replica.bootstrap import bootstrap_cluster, cluster_id, find_added_member, first_members, join_cluster
from raftkv.server.state.command import CHANGE_MEMBER, body
from raftkv.server.storage.identity import Identity
from raftkv_chaos.faults import AFTER_RESPONSE
from raftkv_chaos.sim.activities import STOPPING, Activities
from raftkv_chaos.sim.checks.costs import StepCosts
from raftkv_chaos.sim.checks.invariants import SimInvariants
from raftkv_chaos.sim.checks.reads import ReadIndexes
from raftkv_chaos.sim.checks.recount import Recount
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.knobs import API, CLIENT, Setup
from raftkv_chaos.sim.machine.disk import SimEngine
from raftkv_chaos.sim.machine.logs import Journal
from raftkv_chaos.sim.machine.loop import VirtualLoop
from raftkv_chaos.sim.machine.network import SimNetwork
from raftkv_chaos.sim.machine.node import Environment, NodeInstance, SimMachine
from raftkv_chaos.sim.machine.sockets import Host, Sockets
from raftkv_chaos.sim.volumes import Volumes, peer_url

RESTART_S = 0.5
"""The delay until the supervisor restarts a node that has exited."""
CHANGE_TIMEOUT_S = 8.0
"""The operator's timeout for a membership change."""
MAX_MACHINES = 9


class FaultyProcess(Protocol):
    """A client's process, as the nemesis sees it (raftkv_chaos.sim.machine.process)."""

    host: Host

    def pause(self, for_s: float, *, suspend: bool) -> None:
        """Pauses the process, or suspends its machine."""
        ...

    def kill(self, *, power: bool) -> None:
        """Ends the process."""
        ...


class SimCluster:
    """All machines of a run."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        setup: Setup,
        rng: random.Random,
        found: Callable[[ViolationError], None],
        journal: Journal | None = None,
    ) -> None:
        """`found` is called with each violation of an invariant and each unexpected exit of a node."""
        self._loop = loop
        self.setup = setup
        self._rng = rng
        self.report = found
        self._journal = journal
        self.activities: Activities | None = None
        """Set only if it is needed, because it costs time at each step."""
        self.invariants = SimInvariants(Recount() if setup.training_traffic is not None else None)
        self._reads = None if setup.workload == API else ReadIndexes()
        """Not beside a faulty peer, whose messages it does not see."""
        self._costs = StepCosts()
        self.network = SimNetwork(loop, random.Random(rng.getrandbits(64)))
        self.environment = Environment(
            loop,
            self.network,
            on_step=self._on_step,
            on_send=self._on_send,
            on_exit=self._on_exit,
            on_failpoint=self._on_failpoint,
            training=setup.training_traffic is not None or setup.workload in {API, CLIENT},
        )
        self.machines: dict[int, SimMachine] = {}
        """By number."""
        self.processes: dict[int, FaultyProcess] = {}
        """The latest process of each client that has one, by the client's number."""
        self._members: dict[int, SimMachine] = {}
        """By member id."""
        self._corrupted: set[int] = set()
        """Numbers of the machines whose stored data was corrupted."""
        self._diverged = 0
        """The number of the machine whose state was changed on purpose, and is not checked any more."""
        self._removed: set[int] = set()
        """The removals that nodes had applied when they ended."""
        self._ended_with: tuple[int, tuple[int, ...]] = (0, ())
        """The highest applied index with which a node has ended, and the voters at that index."""
        self._staying_learners: set[int] = set()
        """Numbers of the machines that the operator has added as learners, and has not tried to promote."""
        self.failpoints: list[tuple[int, str, Callable[[int], None]]] = []
        """Failpoints that no node has reached yet: (number of the machine, or 0 for any; name; action)."""
        self.message_checks: list[Callable[[Message, NodeInstance], None]] = []
        """Further checks of each message that is sent. They raise ViolationError."""
        self.faulty_disks: set[int] = set()
        """Numbers of the machines with an injected disk fault, which may make them exit."""
        self.injected: Counter[str] = Counter()
        """The number of times that each fault took effect: a scheduled fault may find no target."""
        self.recovery_s = 0.0
        """The duration of the slowest recovery after the end of the faults."""
        self._tasks: set[asyncio.Task[None]] = set()
        self.sockets = Sockets(loop, self.network, random.Random(rng.getrandbits(64)), setup.window_bytes)
        if setup.connected:
            assert isinstance(loop, VirtualLoop), "nothing else simulates connections"
            self.network.connections = loop.connector = self.sockets
        self.volumes = Volumes(self, self.sockets if setup.connected else None, setup.nodes)
        self.invariants.lost = self.volumes.lost
        """Shared: it changes with each lost volume."""
        self._form(range(1, setup.nodes + 1))
        for number in list(self.machines):
            self.start(number)

    def _form(self, numbers: Iterable[int]) -> None:
        members = [_member(number) for number in numbers]
        if self.setup.connected:  # a node that repeats its first start must compute the same ids
            by_id = first_members({member.name: member.peerURLs for member in members}, ServerConfig().initial_cluster_token)
            members = sorted(by_id.values(), key=lambda member: member.name)
            self.environment.cluster_id = cluster_id(by_id)
        self.first_members = members
        for number, member in zip(numbers, members, strict=True):
            machine = self._machine(number, member.ID)
            bootstrap_cluster(machine.engine, Identity(self.environment.cluster_id, member.ID, member.name), members)
            machine.engine = machine.engine.prepared()

    def _machine(self, number: int, member_id: int) -> SimMachine:
        machine = SimMachine(number, member_id, self.setup.knobs, random.Random(self._rng.getrandbits(64)))
        self.machines[number] = machine
        self._members[member_id] = machine
        self.network.numbers[member_id] = number
        return machine

    def rename(self, machine: SimMachine, member_id: int) -> None:
        """Gives a machine another member id."""
        self._members.pop(machine.member_id, None)
        machine.member_id = member_id
        self._members[member_id] = machine
        self.network.numbers[member_id] = machine.number

    # --- called by nodes ---------------------------------------------------------------------------------------------

    def _on_step(self, instance: NodeInstance) -> None:
        if self.activities is not None:
            self.activities.observe(instance)
        if instance.number == self._diverged:
            return
        try:
            if self._reads is not None:
                self._reads.check(instance, self.invariants.last_committed)
            self.invariants.check(self._members[instance.member_id], self._members, self._loop.time())
            self._costs.check(instance, self.invariants.committed)
        except ViolationError as error:
            self.report(error)
        except StorageError:
            if instance.number not in self._corrupted:  # otherwise the check has read the damaged entry before the node
                raise

    def _on_send(self, message: Message, instance: NodeInstance) -> None:
        if self._journal is not None:
            self._journal.add_message(message)
        try:
            if self._reads is not None:
                self._reads.sent(message)
            self.invariants.sent(message, self._members[instance.member_id])
            for check in self.message_checks:
                check(message, instance)
        except ViolationError as error:
            self.report(error)

    def _on_failpoint(self, instance: NodeInstance, point: str) -> None:
        if not point:  # power loss during a write
            self.injected["torn"] += 1
            self.end(instance.number, power=True)
            self.later(RESTART_S, self.start, instance.number)
            return
        for failpoint in self.failpoints:
            number, name, action = failpoint
            if name == point and number in {0, instance.number}:
                self.failpoints.remove(failpoint)
                self.injected[point] += 1
                action(instance.number)
                return

    def on_response(self) -> None:
        """Called when a client has got the response to a write: the failpoint AFTER_RESPONSE of all nodes, the leader first."""
        if self.failpoints:
            for machine in sorted(self.running(), key=lambda each: each is not self.leader()):
                assert machine.instance is not None, "it is running"
                self._loop.call_soon(self._on_failpoint, machine.instance, AFTER_RESPONSE)

    def _on_exit(self, instance: NodeInstance, error: BaseException) -> None:
        """A node exits without having been stopped."""
        machine = self.machines[instance.number]
        if machine.instance is not instance:
            return
        if isinstance(error, RemovedMemberError):
            if instance.member_id not in instance.machine.removed and not self._was_removed(instance.member_id):
                self.report(ViolationError("node failed", f"node {instance.number} exited as removed, but was not removed"))
            machine.retired = True
            self.end(instance.number, power=False)
            return
        if isinstance(error, StorageError) and instance.number == self._diverged:
            machine.damaged = True
            self.end(instance.number, power=False)
            return
        if not isinstance(error, StorageError) or instance.number not in self.faulty_disks:
            self.note("exception", "".join(format_exception(error)))
            self.report(ViolationError("node failed", f"node {instance.number}: {type(error).__name__}: {error}"))
            return
        self.injected["disk failed"] += 1
        self.end(instance.number, power=True)
        self.later(RESTART_S, self.start, instance.number)

    def _was_removed(self, member_id: int) -> bool:
        instances = (machine.instance for machine in self.machines.values())
        return member_id in self._removed or any(member_id in each.machine.removed for each in instances if each is not None)

    # --- starting and ending -----------------------------------------------------------------------------------------

    def later(self, after_s: float, action: Callable[..., object], *args: object) -> None:
        """Calls `action` after a delay in virtual time."""
        self._loop.call_later(after_s, action, *args)

    def start(self, number: int) -> None:
        """Starts a machine unless it runs, was removed or has lost its data."""
        machine = self.machines[number]
        if machine.up or machine.retired or machine.damaged:
            return
        if machine.blank:
            self.volumes.start(machine)
            return
        if not machine.joined and not self._join(machine):
            self.later(RESTART_S, self.start, number)
            return
        self.sockets.start(number)
        self.note(f"node {number}", "starts")
        try:
            machine.start(self.environment)
        except StorageError as error:
            machine.instance = None
            if number not in self.faulty_disks:
                self.report(ViolationError("node failed", f"node {number} cannot start: {error}"))
            elif machine.engine.full:
                self.later(RESTART_S, self.start, number)
            else:
                machine.damaged = True
                self.injected["disk lost"] += 1

    def end(self, number: int, *, power: bool, graceful: bool = False) -> None:
        """Stops a machine: with a loss of power, gracefully, or like `kill -9`."""
        machine = self.machines[number]
        if machine.instance is not None:
            if self.activities is not None:
                self.activities.observe(machine.instance, STOPPING)
            self.note(f"node {number}", "loses power" if power else "ends")
            self._removed.update(machine.instance.machine.removed)
            self._ended_with = max(self._ended_with, _applied_voters(machine))
            machine.end(self.network, power=power, graceful=graceful)
            self.sockets.end(number, power=power)

    def restore(self, backup: Path) -> None:
        """Stops all machines, and replaces their data as `snapshot restore` does. The checks of the log begin anew."""
        urls = {member.name: member.peerURLs for member in self.first_members}
        for number, machine in self.machines.items():
            self.end(number, power=False)
            name, engine = f"n{number}", SimEngine()
            new = RestoredMember(
                name=name,
                members=urls,
                peer_urls=urls[name],
                token=ServerConfig().initial_cluster_token,
                bump_revision=100_000,
            )
            self.environment.cluster_id, member_id, _ = restore_engine(backup, engine, new, lambda *_: None)
            self.rename(machine, member_id)
            machine.engine = engine.prepared()
        self.invariants, self._reads, self._costs = SimInvariants(None), ReadIndexes(), StepCosts()

    def is_corrupted(self, number: int) -> bool:
        """Returns whether stored data of this machine was corrupted."""
        return number in self._corrupted

    def note(self, source: str, text: str) -> None:
        """Adds a line to the logs, if they are kept."""
        if self._journal is not None:
            self._journal.add(source, text)

    def has_faults(self) -> bool:
        """Returns whether the run has faults, and they have not ended yet."""
        return bool(self.setup.schedule.faults) and self.now() < self.setup.schedule.duration_s

    def now(self) -> float:
        """Returns the virtual time in seconds."""
        return self._loop.time()

    # --- queries -----------------------------------------------------------------------------------------------------

    def running(self) -> list[SimMachine]:
        """Returns the running machines."""
        return [machine for machine in self.machines.values() if machine.up]

    def reachable(self) -> list[SimMachine]:
        """Returns the machines whose addresses clients use: all that were not removed."""
        return [machine for machine in self.machines.values() if not machine.retired] or list(self.machines.values())

    def leader(self) -> SimMachine | None:
        """Returns the leader of the latest term, if it is running."""
        leading = [machine for machine in self.running() if machine.instance is not None and machine.instance.replica.is_leader]
        return max(leading, key=lambda machine: machine.instance.replica.term if machine.instance else 0, default=None)

    def resolve(self, node: int) -> int:
        """Returns the number of a fault's target. LEADER becomes the current leader, or the first node if there is none."""
        if node in self.machines:
            return node
        leader = self.leader()
        return leader.number if leader is not None else min(self.machines)

    def memberships(self) -> list[tuple[int, ...]]:
        """Returns the distinct sets of voters that running nodes know."""
        instances = [machine.instance for machine in self.running()]
        return sorted(
            {
                instance.raft.membership.voters
                for instance in instances
                if instance is not None and instance.raft.membership.voters
            }
        )

    def has_pending_change(self) -> bool:
        """Returns whether a running node knows of an unfinished membership change."""
        instances = [machine.instance for machine in self.running()]
        return any(
            instance.replica._conf_changes.waiting or instance.raft.status().pending_membership
            for instance in instances
            if instance is not None
        )

    def _majority_keeps_data(self, number: int) -> bool:
        """Returns whether a majority of the voters keeps its data if this machine loses its disk, now and after promotions."""
        damaged = self._damaged_members() | {self.machines[number].member_id}
        known = self.memberships() or [()]
        return all(_is_minority(damaged, voters) for voters in known) and self._survives(damaged, self._staying_learners)

    def _damaged_members(self) -> set[int]:
        machines = self.machines.values()
        return self.volumes.lost | {each.member_id for each in machines if each.damaged or each.number in self._corrupted}

    def _survives(self, damaged: set[int], staying_learners: set[int]) -> bool:
        """Assumes the worst: only damaged learners are promoted. Stopped nodes count, because all running ones may lag."""
        _, voters = max([self._ended_with, *map(_applied_voters, self.running())])
        candidates = {each.member_id for each in self.machines.values() if each.number not in staying_learners}
        return _is_minority(damaged, {*voters, *(each for each in damaged & candidates if not self._was_removed(each))})

    def corrupt_disk(self, number: int, corrupt: Callable[[SimMachine], bool]) -> None:
        """Corrupts a disk if the cluster can survive it."""
        if self._may_lose_disk(number) and corrupt(self.machines[number]):
            self._corrupted.add(number)
            self.faulty_disks.add(number)

    def diverge(self, number: int) -> None:
        """Called before a machine's state is changed. It may exit because of that, and then stays down."""
        self._diverged = number
        self._corrupted.add(number)
        self.faulty_disks.add(number)
        self.injected["divergence"] += 1

    def lose_volume(self, number: int) -> bool:
        """Replaces a machine's disk with an empty one, if the cluster can survive it."""
        machine = self.machines[number]
        if (
            machine.blank
            or not machine.joined
            or machine.damaged
            or not self._may_lose_disk(number)
            or not self._is_known(machine)
        ):
            return False
        self.volumes.lose(machine)
        return True

    def _is_known(self, machine: SimMachine) -> bool:
        """Returns whether all nodes, also stopped ones, know this member's client URLs. Without them it counts as never started."""
        others = [each for each in self.machines.values() if each.up or (each.joined and not (each.retired or each.blank))]
        return all(machine.member_id in each.started_members for each in others)

    def _may_lose_disk(self, number: int) -> bool:
        return not (self.machines[number].retired or self._tasks or self.has_pending_change()) and self._majority_keeps_data(
            number
        )

    # --- the operator --------------------------------------------------------------------------------------------------

    def operate(self, action: str, number: int) -> None:
        """Starts a membership change in the background."""
        task = self._loop.create_task(self._operate(action, number))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def transfer(self, choice: int) -> int | None:
        """Transfers leadership to another voter, which `choice` selects. Returns its id, if there is one."""
        leader = self.leader()
        if leader is None or leader.instance is None:
            return None
        raft = leader.instance.raft
        others = [voter for voter in raft.membership.voters if voter != leader.member_id]
        if not others or raft.leader != leader.member_id:
            return None
        target = others[choice % len(others)]
        raft.transfer_leadership(target)
        leader.instance.replica.wake()
        return target

    async def _operate(self, action: str, number: int) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(CHANGE_TIMEOUT_S):
                if action in {"remove", "replace"}:
                    await self._remove(number, replace=action == "replace")
                elif action == "promote":
                    learners = [m.number for m in self.machines.values() if self._is_learner(m.member_id)]
                    for learner in learners[:1]:
                        await self._promote(learner)
                else:
                    await self._add(learner=action == "add-learner")

    async def _promote(self, number: int) -> None:
        if self._survives(self._damaged_members(), self._staying_learners - {number}):
            self._staying_learners.discard(number)
            await self.change(ChangeMember.PROMOTE, Member(ID=self.machines[number].member_id))

    async def _remove(self, number: int, *, replace: bool) -> None:
        machine = self.machines[number]
        if (self._corrupted and number not in self._corrupted) or self.volumes.returning:
            return  # too many of the remaining members might have lost their disks
        removal = ChangeMember.REMOVE, Member(ID=machine.member_id)
        if replace and machine.up:
            await self._add(learner=False)
            await self.change(*removal)
        elif replace:  # no member can be added while another one is down
            await self.change(*removal)
            await self._add(learner=False)
        elif all(len(each) > 1 for each in self.memberships()):
            await self.change(*removal)

    async def _add(self, *, learner: bool) -> None:
        if len(self.machines) >= MAX_MACHINES:
            return
        number = max(self.machines) + 1
        member = _member(number)
        member.name = ""
        member.isLearner = learner
        if learner:
            self._staying_learners.add(number)
        self._machine(number, number).joined = False
        try:
            await self.change(ChangeMember.ADD, member)
        finally:
            self.start(number)  # the change may have taken place even if it failed

    def _join(self, machine: SimMachine) -> bool:
        """Initializes an empty disk for the member that was added for this machine, like raftkv.server.node.identity. False: no
        such member yet.
        """
        members = self.known_members()
        try:
            own = find_added_member(
                _member(machine.number).peerURLs, {str(each.ID): each.peerURLs for each in members}, members
            )
            join_cluster(machine.engine, Identity(self.environment.cluster_id, own.ID, f"n{machine.number}"), members)
        except ConfigError:
            return False
        except StorageError:  # the operator replaces the disk
            machine.engine = SimEngine()
            return False
        machine.engine = machine.engine.prepared()
        machine.joined = True
        return True

    def known_members(self) -> list[Member]:
        """Returns the members, as known by the node with the highest applied index."""
        instances = [machine.instance for machine in self.running() if machine.instance is not None]
        furthest = max(instances, key=lambda instance: instance.machine.applied_index, default=None)
        return list(furthest.replica.members.values()) if furthest is not None else []

    def _is_learner(self, member_id: int) -> bool:
        return any(member_id == member.ID and member.isLearner for member in self.known_members())

    async def change(self, action: ChangeMember.Action, member: Member) -> bool:
        """Proposes a change until there is a response; False if it is rejected. Repeating it is safe: a change that took place
        is rejected the second time.
        """
        request = body(CHANGE_MEMBER, ChangeMember(action=action, member=member).SerializeToString())
        while True:
            await asyncio.sleep(self._rng.uniform(0.05, 0.3))
            machine = self.leader() or (self._rng.choice(self.running()) if self.running() else None)
            if machine is None or machine.instance is None or machine.instance.time.paused:
                continue
            try:
                async with asyncio.timeout(2.0):
                    await machine.instance.replica.propose_conf_change(request)
            except TimeoutError:
                continue
            except RequestError as error:
                if "exist" in str(error) or "not found" in str(error).lower():
                    return True
                if not error.retryable:
                    return False
            else:
                self.injected[f"member {ChangeMember.Action.Name(action).lower()}"] += 1
                return True

    def stop_operating(self) -> None:
        """Cancels membership changes in progress."""
        for task in list(self._tasks):
            task.cancel()


def _applied_voters(machine: SimMachine) -> tuple[int, tuple[int, ...]]:
    return machine.state.applied_index, machine.raft.membership.voters


def _is_minority(members: set[int], voters: Collection[int]) -> bool:
    return len(members.intersection(voters)) * 2 < len(voters)


def _member(number: int) -> Member:
    return Member(ID=number, name=f"n{number}", peerURLs=[peer_url(number)])
