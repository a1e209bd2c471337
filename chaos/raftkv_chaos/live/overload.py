"""Faults that only real processes show: a disk that is slower than its writers, and noisy clients.

Neither may keep a node from responding to other clients, end an honest client's connection, or break off a snapshot. That is judged
only where no other fault overlaps.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import ClassVar

from raftkv.client import Client
from raftkv.errors import RaftKVError
from raftkv_chaos.faults import FAULTS, Fault
from raftkv_chaos.live.ballast import Ballast
from raftkv_chaos.live.cluster import READY_TIMEOUT_S, LiveCluster, LiveNode
from raftkv_chaos.live.figures import FaultSpan
from raftkv_chaos.live.noisy_client import HABITS, make_noise
from raftkv_jepsen.verdict import Finding, Verdict, judged

MAX_WAIT_S = 4.0
"""For the status of an overloaded node."""
PROBE_INTERVAL_S = 0.1
BURST_BYTES = 96 * 1024 * 1024
"""What is written to a throttled disk: twice as much as RocksDB's write buffers hold."""
MAX_UNCOMPACTED_BYTES = 1024 * 1024 * 1024
"""Half of the default quota."""
BROKEN_SNAPSHOT = ("broke off", "no progress", "the snapshot stalled")
"""In the logs of the nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ThrottledDisk(Fault):
    """A node writes its table files slowly, while a client writes at full speed."""

    kind: ClassVar[str] = "throttle"
    node: int
    bytes_per_s: int
    snapshot: bool = False
    """Instead of that client: the node loses its data, and receives a snapshot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NoisyClient(Fault):
    """A client floods a node with reads. `habit` is one of HABITS."""

    kind: ClassVar[str] = "noisy-client"
    node: int
    habit: str

    def __post_init__(self) -> None:
        if self.habit not in HABITS:
            raise ValueError(f"unknown habit {self.habit!r}. Choose from {', '.join(HABITS)}")


FAULTS.update({ThrottledDisk.kind: ThrottledDisk, NoisyClient.kind: NoisyClient})


class Overload:
    """Injects these faults, and records how the nodes bear them."""

    def __init__(self, cluster: LiveCluster, ballast: Ballast, now: Callable[[], float], *, compacted: bool) -> None:
        """`compacted`: whether a workload compacts the store."""
        self._cluster = cluster
        self._ballast = ballast
        self._now = now
        self._compacted = compacted
        self._waits: list[FaultSpan] = []
        """The requests of a polite client, by the name of the node."""
        self._incidents: list[FaultSpan] = []

    async def throttle(self, fault: ThrottledDisk, until: float) -> None:
        node = self._cluster.nodes[fault.node - 1]
        assert node.control is not None, "skipped otherwise"
        node.control.change(table_bytes_per_s=fault.bytes_per_s)
        try:
            if fault.snapshot and len(self._cluster.nodes) >= 3 and await self._cluster.all_respond():
                await self._receive_snapshot(node, until)
            else:
                async with self._probing(node, until):
                    if self._compacted or self._ballast.written_bytes < MAX_UNCOMPACTED_BYTES:
                        await self._ballast.write(BURST_BYTES)
        finally:
            node.control.change(table_bytes_per_s=0)

    async def noise(self, fault: NoisyClient, until: float) -> None:
        node, begin = self._cluster.nodes[fault.node - 1], self._now()
        async with self._probing(node, until):
            if goaway := await make_noise(node.endpoint, HABITS[fault.habit]):
                self._incidents.append(FaultSpan(f"{node.name} sent GOAWAY to an honest client: {goaway}", begin, self._now()))

    def verdict(self, faults: Sequence[FaultSpan], driver_stall_s: float) -> Verdict:
        """`faults`: all of the run."""

        def alone(span: FaultSpan) -> bool:
            return sum(fault.begin <= span.end and span.begin <= fault.end for fault in faults) == 1

        waits = [(span.end - span.begin, span) for span in self._waits if alone(span)]
        findings = [Finding("overload", f"{span.name}, after {span.begin:.1f} s") for span in self._incidents if alone(span)]
        findings += [
            Finding("no response", f"{span.name} did not respond for {wait_s:.1f} s, from {span.begin:.1f} s")
            for wait_s, span in waits
            if wait_s > MAX_WAIT_S + driver_stall_s
        ]
        longest_s = max((wait_s for wait_s, _ in waits), default=0.0)
        return judged(findings, {"requests": len(waits), "ms at most": round(1000 * longest_s)})

    async def _receive_snapshot(self, node: LiveNode, until: float) -> None:
        begin, before = self._now(), self._broken_snapshots()
        node.kill()
        shutil.rmtree(node.data, ignore_errors=True)
        self._cluster.restart([node])
        await asyncio.sleep(until - self._now())
        if self._broken_snapshots() > before:
            self._incidents.append(FaultSpan(f"the snapshot for the slow disk of {node.name} broke off", begin, self._now()))

    def _broken_snapshots(self) -> int:
        logs = [node.process.log.read_text(errors="replace") for node in self._cluster.nodes]
        return sum(log.count(text) for log in logs for text in BROKEN_SNAPSHOT)

    @asynccontextmanager
    async def _probing(self, node: LiveNode, until: float) -> AsyncIterator[None]:
        """Runs the block beside a polite client. Both end at `until`."""
        async with Client(node.endpoint, timeout=READY_TIMEOUT_S) as client:
            responds = False
            with suppress(RaftKVError, TimeoutError):  # it may be starting after an earlier fault
                responds = bool(await asyncio.wait_for(client.status(), until - self._now()))
            with suppress(TimeoutError):
                async with asyncio.timeout(until - self._now()), asyncio.TaskGroup() as tasks:
                    if responds:
                        tasks.create_task(self._probe(client, node.name))
                    yield

    async def _probe(self, client: Client, name: str) -> None:
        while True:
            begin = self._now()
            try:
                with suppress(RaftKVError):
                    await client.status()
            finally:
                self._waits.append(FaultSpan(name, begin, self._now()))
            await asyncio.sleep(PROBE_INTERVAL_S)
