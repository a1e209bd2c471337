"""Injects the faults of a schedule into real processes, each at its time, and reverts them.

Faults that are not possible here are skipped, and the report gives the reason.
"""

import asyncio
import errno
import shutil
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any

from raftkv.client import Client
from raftkv_chaos import faults
from raftkv_chaos.faults import (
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
from raftkv_chaos.live.cluster import LiveCluster, LiveNode
from raftkv_chaos.live.figures import FaultSpan
from raftkv_chaos.live.membership import replace_member
from raftkv_chaos.live.network import CLIENTS
from raftkv_chaos.live.overload import NoisyClient, Overload, ThrottledDisk
from raftkv_chaos.live.recorder import HistoryRecorder
from raftkv_chaos.live.wire import LinkFaults
from raftkv_chaos.schedule import Schedule

BLOCKED = LinkFaults(blocked=True)
CONNECTION_BREAK_PROBABILITY = 0.5
"""The probability that connections break after a partition instead of continuing."""
POWER_CYCLE_S = 0.1
MEMBER_TIMEOUT_S = 20.0
"""The timeout for a membership change."""
READY_TIMEOUT_S = 90.0
"""A node may have to receive the whole initial state."""
HANG_S = 3600.0
"""The duration of a sync on a hanging disk: longer than any run."""
DAMAGES: dict[str, dict[str, float]] = {
    "eio-sync": {"sync_errno": errno.EIO},
    "eio-write": {"write_errno": errno.EIO},
    "enospc": {"write_errno": errno.ENOSPC},
    "hung": {"sync_delay_s": HANG_S},
}
Directions = list[tuple[str, str]]
Action = Callable[[Any, float], Awaitable[None]]


class LiveNemesis:
    """The faults of a run. `spans` has those that took place, `skipped` the others with the reason."""

    def __init__(
        self, cluster: LiveCluster, recorder: HistoryRecorder, rng: Random, log: Callable[[str], None], overload: Overload
    ) -> None:
        self._cluster = cluster
        self._recorder = recorder
        self._rng = rng
        self._print = log
        self.spans: list[FaultSpan] = []
        self.skipped: dict[str, str] = {}
        self._replacing = asyncio.Lock()
        self._unfinished_replacements: list[LiveNode] = []
        """Members whose replacement timed out; the operator tries again."""
        self._actions: dict[type[Fault], Action] = {
            Partition: self._partition,
            Clog: self._partition,
            PacketFaults: self._packet_faults,
            Crash: self._crash,
            Pause: self._pause,
            ClockFault: self._clock,
            DiskFault: self._disk,
            FrozenMachine: self._freeze,
            LostVolume: self._volume,
            MemberChange: self._member,
            RollingRestart: self._restart,
            ThrottledDisk: overload.throttle,
            NoisyClient: overload.noise,
        }

    def why_skipped(self, fault: Fault) -> str:
        """Returns the reason why a fault is not possible here. Empty if it is possible."""
        if isinstance(fault, Admin) or (isinstance(fault, Crash | Pause) and fault.point):
            return "only in the simulator"
        if isinstance(fault, DiskFault) and fault.damage not in {*DAMAGES, "slow"}:
            return "only in the simulator"
        if isinstance(fault, FullLogDisk):
            return "all nodes always write their log to a full disk, too"
        if isinstance(fault, MemberChange | LostVolume) and len(self._cluster.nodes) < (
            3 if isinstance(fault, LostVolume) else 2
        ):
            return "too few nodes"
        if isinstance(fault, LostVolume) and not self._cluster.target.replaces_itself:
            return f"{self._cluster.target.name} does not replace members that have lost their data"
        needs_preload = isinstance(fault, ClockFault | DiskFault | ThrottledDisk) or (isinstance(fault, Crash) and fault.power)
        return self._cluster.no_preload_reason if needs_preload else ""

    async def run(self, schedule: Schedule) -> None:
        """Injects all faults. Their times count from now."""
        start = self._recorder.now()
        async with asyncio.TaskGroup() as tasks:
            for fault in schedule.faults:
                if not (reason := self.why_skipped(fault)):
                    tasks.create_task(self._inject(start, fault))
                    continue
                name = f"{fault.kind} {getattr(fault, 'damage', '')}".strip()
                self.skipped["crash with loss of power" if isinstance(fault, Crash) else name] = reason
                if isinstance(fault, Crash) and not fault.point:
                    tasks.create_task(self._inject(start, replace(fault, power=False)))

    async def heal(self) -> list[str]:
        """Reverts all faults. Returns the names of the nodes that do not respond afterwards."""
        self._cluster.network.clear_all()
        for node in self._cluster.nodes:
            self._change(node, rate=1.0, wall_offset_s=0.0, sync_delay_s=0.0, sync_errno=0, write_errno=0)
        self._cluster.restart()
        while self._unfinished_replacements and await self._replace(self._unfinished_replacements[0], READY_TIMEOUT_S):
            pass
        nodes = self._cluster.nodes
        responded = [not node.removed and await self._cluster.responds_within(node, READY_TIMEOUT_S) for node in nodes]
        return [node.name for node, answered in zip(nodes, responded, strict=True) if not answered]

    async def _inject(self, start: float, fault: Fault) -> None:
        await asyncio.sleep(max(0.0, start + fault.at_s - self._recorder.now()))
        fault = await self._with_leader(fault)
        name = " ".join(fault.describe().split()[2:])
        self._print(name)
        begin = self._recorder.fault(name, "start")
        try:
            await self._actions[type(fault)](fault, begin + fault.for_s)
        finally:
            self.spans.append(FaultSpan(name, begin, self._recorder.fault(name, "stop")))

    async def _with_leader(self, fault: Fault) -> Fault:
        """Replaces LEADER with the current leader, or with a random node if there is none."""
        links: tuple[Link, ...] = getattr(fault, "links", ())
        if getattr(fault, "node", None) != LEADER and not any(LEADER in link for link in links):
            return fault
        leader = await self._cluster.leader() or self._rng.choice(self._cluster.nodes)
        number = self._cluster.nodes.index(leader) + 1
        if not links:
            return replace(fault, node=number)  # type: ignore[call-arg]  # has this field
        resolved = tuple((source or number, target or number) for source, target in links)
        return replace(fault, links=tuple(link for link in resolved if link[0] != link[1]))  # type: ignore[call-arg]  # has this field

    def _node(self, number: int) -> LiveNode:
        return self._cluster.nodes[number - 1]

    async def _wait(self, until: float) -> None:
        await asyncio.sleep(max(0.0, until - self._recorder.now()))

    # --- the network

    async def _partition(self, fault: Partition | Clog, until: float) -> None:
        ends = self._directions(fault.links)
        try:
            self._set_faults(ends, BLOCKED)
            await self._wait(until)
        finally:
            if self._rng.random() < CONNECTION_BREAK_PROBABILITY:
                for source, target in ends:
                    self._cluster.network.break_connections(source, target)
            self._cluster.network.clear(ends)

    async def _packet_faults(self, fault: PacketFaults, until: float) -> None:
        """Proxies cannot repeat or reorder data, so such faults become delays."""
        numbers = range(1, len(self._cluster.nodes) + 1)
        links = fault.links or tuple((source, target) for source in numbers for target in numbers if source != target)
        ends = self._directions(links)
        try:
            packet_faults = LinkFaults(
                delay_s=fault.delay_s, jitter_s=fault.jitter_s, loss=fault.loss, duplication=fault.duplication
            )
            self._set_faults(ends, packet_faults)
            await self._wait(until)
        finally:
            self._cluster.network.clear(ends)

    def _directions(self, links: Sequence[Link]) -> Directions:
        return [(self._name_of(source), self._name_of(target)) for source, target in links]

    def _name_of(self, number: int) -> str:
        return CLIENTS if number == faults.CLIENTS else self._node(number).name

    def _set_faults(self, ends: Directions, packet_faults: LinkFaults) -> None:
        for source, target in ends:
            self._cluster.network.set_faults(source, target, packet_faults)

    # --- processes

    async def _crash(self, fault: Crash, until: float) -> None:
        node = self._node(fault.node)
        if not node.removed:
            self._stop(node, power=fault.power)
        await self._wait(until)
        self._cluster.restart([node])

    def _stop(self, node: LiveNode, *, power: bool) -> None:
        if power:
            lost = node.lose_power(self._rng)
            self._print(f"{node.name} lost power, and with it {lost} bytes")
        else:
            node.kill()

    async def _pause(self, fault: Pause, until: float) -> None:
        node = self._node(fault.node)
        try:
            node.pause()
            await self._wait(until)
        finally:
            node.resume()

    async def _freeze(self, fault: FrozenMachine, until: float) -> None:
        """The power cycle takes place behind a partition, so that no peer sees a connection close."""
        node = self._node(fault.node)
        others = [CLIENTS, *(other.name for other in self._cluster.nodes if other is not node)]
        ends = [link for other in others for link in ((node.name, other), (other, node.name))]
        node.pause()
        await self._wait(until)
        try:
            self._set_faults(ends, BLOCKED)
            if not node.removed:
                self._stop(node, power=node.control is not None)
            await asyncio.sleep(POWER_CYCLE_S)
        finally:
            self._cluster.network.clear(ends)
            self._cluster.restart([node])

    async def _volume(self, fault: LostVolume, until: float) -> None:
        """The node must become a member again by itself. Skipped while another member is being replaced."""
        node = self._node(fault.node)
        if self._unfinished_replacements or not await self._cluster.all_respond():
            return
        node.kill()
        shutil.rmtree(node.data, ignore_errors=True)
        await self._wait(until)
        self._cluster.restart([node])
        await self._cluster.responds_within(node, MEMBER_TIMEOUT_S)

    async def _restart(self, fault: RollingRestart, until: float) -> None:
        """Restarts the nodes one after the other, each down for half of its share of the time."""
        share = max(0.0, until - self._recorder.now()) / max(1, len(fault.nodes))
        for number in fault.nodes:
            node = self._node(number)
            if not node.removed:
                node.kill()
            await asyncio.sleep(share / 2)
            self._cluster.restart([node])
            await asyncio.sleep(share / 2)

    # --- clocks and disks

    async def _clock(self, fault: ClockFault, until: float) -> None:
        node = self._node(fault.node)
        self._change(node, rate=1.0 + fault.drift, wall_offset_s=fault.jump_s)
        await self._wait(until)
        self._change(node, rate=1.0, wall_offset_s=0.0)

    async def _disk(self, fault: DiskFault, until: float) -> None:
        node = self._node(fault.node)
        if fault.damage == "slow":
            self._change(node, sync_delay_s=fault.delay_s)
            await self._wait(until)
            self._change(node, sync_delay_s=0.0)
            return
        self._change(node, **DAMAGES[fault.damage])
        await self._wait(until)
        self._change(node, sync_delay_s=0.0, sync_errno=0, write_errno=0)
        if not node.removed:  # the node has exited or must, because the state of its disk is unknown
            self._stop(node, power=True)
        self._cluster.restart([node])

    @staticmethod
    def _change(node: LiveNode, **settings: float) -> None:
        if node.control is not None:
            node.control.change(**settings)

    # --- members

    async def _member(self, fault: MemberChange, until: float) -> None:
        async with self._replacing:  # a slow replacement may outlast its time in the schedule
            # A replacement that timed out comes first, because the cluster is not healthy enough to remove another member.
            node = self._unfinished_replacements[0] if self._unfinished_replacements else self._node(fault.node)
            await self._replace(node, MEMBER_TIMEOUT_S)
        await self._wait(until)

    async def _replace(self, node: LiveNode, seconds: float) -> bool:
        """Returns whether the replacement succeeded in time."""
        if node not in self._unfinished_replacements:
            self._unfinished_replacements.append(node)
        others = [other.endpoint for other in self._cluster.nodes if other is not node]
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds), Client(others, timeout=3.0, dial_timeout=0.5) as client:
                await replace_member(self._cluster, node, client, self._print)
                self._unfinished_replacements.remove(node)
                return True
        return False
