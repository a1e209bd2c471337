"""Measures how long the rounds of large training jobs take, and what they cost the nodes of the cluster (needs no torch).

    python -m benchmarks.jobs --write                  what one replica spends on a job, in its state machine alone
    python -m benchmarks.jobs --agents 100 1000 10000 --write    the same, then rounds of simulated agents against a cluster

`benchmarks.agents` simulates the agents, in this process, which shares the cores with the three nodes. The measured times are

    formed    from the moment at which all agents join until the last of them has its rank
    noticed   from the moment at which the connection of one agent breaks until the last of the others knows that the round has
              ended; the cluster waits half a second for the lost agent (`disconnect_grace`)
    again     from the same moment until the last of them has its rank in the next round
"""

import argparse
import asyncio
import gc
import os
import statistics
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from time import process_time
from typing import Any, NamedTuple

from benchmarks.agents import Crowd
from benchmarks.machine import cpu_seconds, facts, resident_bytes
from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv._runtime.clock import SystemClock
from raftkv.pb.command import Command, ExpireLeases
from raftkv.pb.rendezvous import JobChange, JobRules, JobSettings, JoinRequest, Rejoin
from raftkv.pb.rpc import LeaseGrantRequest
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state import StateMachine
from raftkv.server.state.jobs import rules
from raftkv.server.state.mvcc import finish
from raftkv.server.storage.memory import MemoryEngine
from raftkv.server.storage.overlay import Overlay
from raftkv_chaos.rigs.raftkv import RaftkvCluster

LIMIT_S = 120.0
"""For each step of a measurement."""
TTL_S = 30
"""Keepalives wait while the leader applies joins. With the default of 10 s, 10,000 agents on a busy machine could lose their leases."""
RUNNING_S = 5.0
"""The time for which the CPU use of a running job is measured."""
JOB = "large"
DEAD = 5
"""The node that dies, by the number of its lease."""
REJOIN_ENTRIES = 10
"""The log entries in which the nodes join again. With three members and 10,000 nodes it is about this number."""
CLOCK = SystemClock()


class Cost(NamedTuple):
    """The duration of a step and its CPU time in seconds."""

    duration: float
    nodes: float
    """The CPU time of all nodes together."""
    agents: float


async def _measured(pids: list[int], step: Callable[[], Awaitable[None]]) -> Cost:
    begun, nodes, own = CLOCK.now(), sum(map(cpu_seconds, pids)), process_time()
    async with asyncio.timeout(LIMIT_S):
        await step()
    return Cost(CLOCK.now() - begun, sum(map(cpu_seconds, pids)) - nodes, process_time() - own)


async def _rounds(cluster: RaftkvCluster, size: int) -> list[str]:
    pids = [node.process.pid for node in cluster.nodes if node.process.pid is not None]
    before = [resident_bytes(pid) for pid in pids]
    settings = JobSettings(min_nodes=max(1, size - 1), max_nodes=size, last_call_ms=int(1000 * LIMIT_S))
    crowd = Crowd(JOB, size, settings, TTL_S)
    try:
        await crowd.connect(cluster.endpoints)
        await _measured(pids, crowd.open)
        formed = await _measured(pids, crowd.join)
        running = await _measured(pids, lambda: asyncio.sleep(RUNNING_S))
        death = asyncio.get_running_loop().time()
        again = await _measured(pids, crowd.lose_one)
    finally:
        crowd.close()
    memory = max(resident_bytes(pid) - was for pid, was in zip(pids, before, strict=True)) / 2**20
    seconds = (formed.duration, crowd.noticed_at - death, again.duration, again.nodes, again.agents)
    return [f"{size:,}", *(f"{each:.2f}" for each in seconds), f"{100 * running.nodes / RUNNING_S:.0f}", f"{memory:.0f}"]


def measure(size: int) -> list[str]:
    """The row of a table for this number of agents."""
    with tempfile.TemporaryDirectory() as folder, RaftkvCluster(Path(folder), size=3) as cluster:
        return asyncio.run(_rounds(cluster, size))


class Replica:
    """A state machine that applies the log of one large job."""

    def __init__(self, size: int) -> None:
        self.machine = StateMachine(Overlay(MemoryEngine()))
        finish(self.machine.load())
        self.apply(set_job_rules_9=JobRules(version=rules.VERSION, max_jobs=rules.MAX_JOBS))
        self.size = size
        self.settings = JobSettings(min_nodes=size - 1, max_nodes=size, last_call_ms=30_000)
        for lease in range(1, size + 1):
            self.apply(lease_grant=LeaseGrantRequest(ID=lease, TTL=600))

    @property
    def token(self) -> int:
        """Of the running world."""
        return self.machine.rendezvous.jobs[JOB].rounds.token

    def apply(self, **body: Any) -> float:
        """Applies a command; returns its CPU time in seconds."""
        data = Command(**body).SerializeToString()
        begun = process_time()
        finish(self.machine.apply(Entry(self.machine.applied_index + 1, 1, EntryKind.NORMAL, data)))
        return process_time() - begun

    def join_all(self) -> list[float]:
        """Lets all nodes join; returns the CPU time of each join. The last one forms the world."""
        requests = [
            JoinRequest(job=JOB, node=f"node-{number:05}", incarnation="1", lease=number, settings=self.settings)
            for number in range(1, self.size + 1)
        ]
        return [self.apply(rendezvous=JobChange(join=request)) for request in requests]

    def rejoin_all(self) -> list[float]:
        """Lets the survivors of the last world join again, in REJOIN_ENTRIES entries; returns the CPU time of each entry."""
        job = self.machine.rendezvous.jobs[JOB]
        ranks = [job.rounds.last.ranks[node] for node in job.nodes.awaited]
        parts = [ranks[first::REJOIN_ENTRIES] for first in range(REJOIN_ENTRIES)]
        return [self.apply(rejoin=Rejoin(job=JOB, token=job.rounds.last_token, ranks=part)) for part in parts]


def replica_row(size: int) -> list[str]:
    """The cost of a job of this size on one replica."""
    gc.collect()
    before = resident_bytes(os.getpid())
    replica = Replica(size)
    joins = replica.join_all()
    death = replica.apply(expire_leases=ExpireLeases(term=1, ids=[DEAD]))
    again = replica.rejoin_all()
    assert replica.token, "the second round has formed"
    memory = (resident_bytes(os.getpid()) - before) / 2**20
    join_us = [1e6 * statistics.median(joins[:-1]), 1e6 * statistics.median(again[:-1]) * REJOIN_ENTRIES / size]
    numbers = (joins[-1], death, again[-1])
    return [f"{size:,}", *(f"{us:.0f}" for us in join_us), *(f"{1000 * seconds:.1f}" for seconds in numbers), f"{memory:.0f}"]


def main() -> None:
    """Prints a table; with --write it goes to benchmarks/results/training.md as well."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--nodes", type=int, nargs="+", default=[100, 300, 1000, 3000, 10_000], help="sizes of jobs for one replica"
    )
    parser.add_argument("--agents", type=int, nargs="*", default=[], help="sizes of jobs for simulated agents and a cluster")
    parser.add_argument("--write", action="store_true", help="put the tables into benchmarks/results/training.md")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        lines = [f"{'; '.join(facts(Path(folder)))}.", ""]
    lines += [
        "| nodes | join, µs | join again, µs | form, ms | death, ms | form again, ms | memory, MiB |",
        "|---|---|---|---|---|---|---|",
    ]
    lines += [f"| {' | '.join(replica_row(size))} |" for size in options.nodes]
    print("\n".join(lines), flush=True)
    if options.agents:
        lines += [
            "",
            "| agents | formed, s | noticed, s | again, s | CPU of the members, s | CPU of the agents, s | CPU while it runs, % | memory, MiB |",
            "|---|---|---|---|---|---|---|---|",
        ]
    for size in options.agents:
        lines.append(f"| {' | '.join(measure(size))} |")
        print(lines[-1], flush=True)
    if options.write:
        write_section(TRAINING_RESULTS, "jobs", "\n".join(lines))


if __name__ == "__main__":
    main()
