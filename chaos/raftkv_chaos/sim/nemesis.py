"""Injects the faults of a schedule into a simulated cluster, and reverts them when they end."""

import asyncio
import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from raftkv.errors import RequestError
from raftkv.pb.rpc import CompactionRequest
from raftkv.server.replica.replica import Replica
from raftkv.server.state.command import COMPACT, body
from raftkv_chaos.faults import (
    CLIENTS,
    LEADER,
    Admin,
    ClockFault,
    Clog,
    Crash,
    DiskFault,
    Fault,
    FrozenMachine,
    FullLogDisk,
    Link,
    LostVolume,
    MemberChange,
    PacketFaults,
    Partition,
    Pause,
    RollingRestart,
)
from raftkv_chaos.schedule import Schedule
from raftkv_chaos.sim.cluster import FaultyProcess, SimCluster
from raftkv_chaos.sim.knobs import STORE, Knobs
from raftkv_chaos.sim.machine.logs import LogDisks
from raftkv_chaos.sim.machine.node import NodeInstance, SimMachine
from raftkv_chaos.sim.recorder import SimRecorder
from raftkv_chaos.sim.rollbacks import Rollback

DOWNTIME_S = 0.2
"""The time that a node is down in a rolling restart."""


class SimNemesis:
    """Injects each fault at its start time. After `stop` it injects no more."""

    def __init__(self, cluster: SimCluster, recorder: SimRecorder, newer: Knobs, rng: random.Random) -> None:
        self._loop = asyncio.get_running_loop()
        self._cluster = cluster
        self._recorder = recorder
        self._newer = newer
        self._rng = rng
        self._stopped = False
        self._log_disks = LogDisks()
        self._hanging: list[NodeInstance] = []
        """Nodes that run again only after a power cycle."""
        self.begun = 0
        """The number of faults injected so far."""
        self._begin: dict[type[Fault], Callable[[Any], Callable[[], None] | None]] = {
            Partition: self._partition,
            PacketFaults: self._packet_faults,
            Clog: self._clog,
            Crash: self._crash,
            Pause: self._pause,
            DiskFault: self._disk,
            FrozenMachine: self._freeze,
            LostVolume: self._volume,
            FullLogDisk: self._logs,
            ClockFault: self._clock,
            MemberChange: self._member,
            RollingRestart: self._restart,
            Admin: self._admin,
        }

    def schedule_faults(self, schedule: Schedule) -> None:
        """Schedules all faults."""
        for position, fault in enumerate(schedule.faults):
            self._loop.call_at(fault.at_s, self._inject, position, fault)

    def stop(self) -> None:
        """Injects no more faults, and power-cycles the machines that would hang for ever."""
        self._stopped = True
        self._cluster.failpoints.clear()
        self._log_disks.empty()
        for instance in self._hanging:
            self._power_cycle(instance)

    def _inject(self, position: int, fault: Fault) -> None:
        if self._stopped:
            return
        self.begun += 1
        name = f"{fault.kind} {position}"
        leader = f"  (the leader is node {self._cluster.resolve(LEADER)})"
        self._cluster.note("nemesis", f"{name}: {fault.describe().strip()}{leader}")
        undo = self._begin[type(fault)](fault)
        self._cluster.injected[_counter_name(fault)] += 1
        self._recorder.note("fault", "nemesis", name, "start" if fault.for_s else "moment")
        if fault.for_s:
            self._loop.call_later(fault.for_s, self._undo, name, undo)

    def _undo(self, name: str, undo: Callable[[], None] | None) -> None:
        if self._stopped:
            return
        self._cluster.note("nemesis", f"{name} ends")
        if undo is not None:
            undo()
        self._recorder.note("fault", "nemesis", name, "stop")

    # --- the network -----------------------------------------------------------------------------------------------

    def _links(self, links: Iterable[Link]) -> list[Link]:
        resolve = self._cluster.resolve
        leader = resolve(LEADER)
        named = ((source or leader, target or leader) for source, target in links)  # clients stay clients
        return [link for link in named if link[0] != link[1]]

    def _partition(self, fault: Partition) -> Callable[[], None]:
        links = self._links(fault.links)
        self._cluster.network.cut(links)
        return lambda: self._cluster.network.restore(links)

    def _packet_faults(self, fault: PacketFaults) -> Callable[[], None]:
        self._cluster.network.start_packet_faults(frozenset(self._links(fault.links)), fault)
        return lambda: self._cluster.network.end_packet_faults(fault)

    def _clog(self, fault: Clog) -> Callable[[], None]:
        links = self._links(fault.links)
        self._cluster.network.clog(links)
        return lambda: self._cluster.network.unclog(links)

    # --- machines --------------------------------------------------------------------------------------------------

    def _machine(self, node: int) -> SimMachine:
        return self._cluster.machines[self._cluster.resolve(node)]

    def _client_process(self) -> list[FaultyProcess]:
        """Returns a random one, if there is any."""
        processes = list(self._cluster.processes.values())
        return self._rng.sample(processes, min(1, len(processes)))

    def _crash(self, fault: Crash) -> Callable[[], None] | None:
        def crash(number: int) -> None:
            self._cluster.end(number, power=fault.power)
            self._cluster.later(fault.for_s, self._cluster.start, number)

        if fault.node == CLIENTS:
            for process in self._client_process():
                process.kill(power=fault.power)
        elif fault.point:
            self._cluster.failpoints.append((fault.node, fault.point, crash))
        else:
            crash(self._cluster.resolve(fault.node))
        return None

    def _pause(self, fault: Pause) -> Callable[[], None] | None:
        def pause(number: int) -> None:
            instance = self._cluster.machines[number].instance
            if instance is not None and not instance.time.paused:
                self._cluster.later(fault.for_s, instance.time.pause())

        if fault.node == CLIENTS:
            for process in self._client_process():
                process.pause(fault.for_s, suspend=self._rng.random() < 0.5)
                if self._cluster.setup.workload == STORE and self._rng.random() < 0.5:  # others have local connections
                    self._cluster.sockets.disconnect(process.host, power=False)  # so it misses what happens meanwhile
        elif fault.point:
            self._cluster.failpoints.append((fault.node, fault.point, pause))
        else:
            pause(self._cluster.resolve(fault.node))
        return None

    def _freeze(self, fault: FrozenMachine) -> None:
        instance = self._machine(fault.node).instance
        if instance is not None:
            instance.time.pause()
            self._power_cycle_later(instance, fault.for_s)

    def _power_cycle_later(self, instance: NodeInstance, for_s: float) -> None:
        self._hanging.append(instance)
        self._cluster.later(for_s, self._power_cycle, instance)

    def _power_cycle(self, instance: NodeInstance) -> None:
        """Restarts the machine unless it has restarted since."""
        if self._cluster.machines[instance.number].instance is instance:
            self._cluster.end(instance.number, power=True)
            self._cluster.later(DOWNTIME_S, self._cluster.start, instance.number)

    def _volume(self, fault: LostVolume) -> None:
        machine = self._machine(fault.node)
        if self._cluster.lose_volume(machine.number):
            self._cluster.injected["volume lost"] += 1
            self._cluster.later(fault.for_s, self._cluster.start, machine.number)

    def _logs(self, _fault: FullLogDisk) -> Callable[[], None]:
        self._log_disks.fill()
        return self._log_disks.empty

    def _clock(self, fault: ClockFault) -> Callable[[], None]:
        machine = self._machine(fault.node)

        def set_clocks(ahead_s: float, drift: float) -> None:
            machine.ahead_s, machine.drift = ahead_s, drift
            if machine.instance is not None:
                machine.instance.time.wall_clock_error_s = ahead_s
                machine.instance.time.drift(drift)

        set_clocks(machine.ahead_s + fault.jump_s, fault.drift)
        return lambda: set_clocks(machine.ahead_s, 0.0)

    def _restart(self, fault: RollingRestart) -> None:
        step_s = max(DOWNTIME_S, fault.for_s / len(fault.nodes))
        for turn, number in enumerate(fault.nodes):
            self._cluster.later(turn * step_s, self._restart_one, number, fault.upgrade)

    def _restart_one(self, number: int, upgrade: bool) -> None:  # noqa: FBT001 (a timer's callback)
        if self._stopped or number not in self._cluster.machines:
            return
        machine = self._cluster.machines[number]
        self._cluster.end(number, power=False, graceful=True)
        if upgrade:
            machine.knobs = self._newer
        self._cluster.later(DOWNTIME_S, self._cluster.start, number)

    # --- disks -----------------------------------------------------------------------------------------------------

    def _disk(self, fault: DiskFault) -> Callable[[], None] | None:
        machine = self._machine(fault.node)
        match fault.damage:
            case "slow":
                return self._slow(machine, fault.delay_s)
            case "hung" if machine.instance is not None:
                machine.instance.storage.hung = True
                self._power_cycle_later(machine.instance, fault.for_s)
            case "enospc":
                self._cluster.faulty_disks.add(machine.number)
                machine.engine.full = True
                return lambda: _free_space(machine)
            case "eio-write":
                self._cluster.faulty_disks.add(machine.number)
                machine.engine.faults.writes_before_failure = self._rng.randrange(3)
            case "eio-sync":
                self._cluster.faulty_disks.add(machine.number)
                machine.engine.faults.syncs_before_failure = self._rng.randrange(3)
            case "torn":
                machine.engine.torn = True
            case "bit-flip":
                self._cluster.corrupt_disk(machine.number, lambda machine: machine.engine.flip_a_bit(self._rng))
            case "misdirect":
                self._cluster.corrupt_disk(machine.number, lambda machine: machine.engine.misdirect(self._rng))
            case "rollback" if machine.up:
                return Rollback(self._cluster, machine).stop_member
        return None

    def _slow(self, machine: SimMachine, delay_s: float) -> Callable[[], None]:
        def set_delay(delay_s: float) -> None:
            machine.disk_delay_s = delay_s
            if machine.instance is not None:
                machine.instance.storage.delay_s = delay_s

        set_delay(delay_s)
        return lambda: set_delay(0.0)

    # --- operators -------------------------------------------------------------------------------------------------

    def _member(self, fault: MemberChange) -> None:
        self._cluster.operate(fault.action, self._cluster.resolve(fault.node))

    def _admin(self, fault: Admin) -> None:
        machine = self._machine(fault.node)
        if machine.instance is None:
            return
        replica = machine.instance.replica
        if fault.action == "defragment":
            replica.maintenance.defragment()
        elif fault.action == "compact":
            self._compact(replica)
        elif fault.action == "transfer":
            self._cluster.transfer(self._rng.randrange(1 << 30))

    def _compact(self, replica: Replica) -> None:
        """Compacts to the current revision without waiting for the response."""
        request = CompactionRequest(revision=replica.store.revision)
        process = f"operator {self.begun}"
        self._recorder.note("invoke", process, "compact", {"revision": request.revision})
        with suppress(RequestError):
            replica.propose(body(COMPACT, request.SerializeToString()))
        self._recorder.note("info", process, "compact")


def _counter_name(fault: Fault) -> str:
    """Returns the name under which a fault is counted: its kind and variant."""
    variant = getattr(fault, "damage", "") or getattr(fault, "action", "") or getattr(fault, "shape", "")
    if isinstance(fault, RollingRestart) and fault.upgrade:
        variant = "upgrade"
    if isinstance(fault, Partition) and any(CLIENTS in link for link in fault.links):
        variant += " with clients"
    if isinstance(fault, Crash | Pause) and fault.node == CLIENTS:
        variant = "of a client"
    return f"{fault.kind} {variant}".strip()


def _free_space(machine: SimMachine) -> None:
    """Frees space on the disk."""
    machine.engine.full = False
