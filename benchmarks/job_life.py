"""Measures what each phase of a large training job, with its workers, costs a cluster of three members (needs no torch).

    python -m benchmarks.job_life --nodes 100 1000 --extrapolate 10000 --write

`benchmarks.job_nodes` runs the agents and workers, on the same cores as the members. A phase without its expected outcome ends the run.
"""

import argparse
import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, closing
from math import ceil
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from benchmarks.job_nodes import JOB, LEAVING, LIMIT_S, NodeProcess, PhaseFailedError, Plan, location_of, node_name
from benchmarks.large_group import GroupCost, group_rows, measure_group
from benchmarks.machine import cpu_seconds, facts, resident_bytes
from benchmarks.section import TRAINING_RESULTS, write_section
from raftkv._cluster.config import ServerConfig
from raftkv._runtime.clock import SystemClock
from raftkv.client import Client, Round
from raftkv.pb.rendezvous import JobStatus
from raftkv.server.node.descriptors import RESERVED
from raftkv.server.state.jobs.awaited import MAX_READINGS
from raftkv.testing import Cluster

CLIENTS_PER_PROCESS = 4500
"""Each needs two or three file descriptors."""
POLL_S = 0.25
HEARTBEAT, CHECKPOINT = "a heartbeat of each worker", "a checkpoint"
FAILURE, STOP = "a failure, with survivors", "a planned stop"
STANDSTILL = "a standstill, and its end"
CLOCK = SystemClock()


class Cost(NamedTuple):
    """The cost of one phase. Connections and memory are those at its end."""

    member_cpu_s: float
    """The CPU time of the busiest member."""
    entries: float
    stored_bytes: float
    connections: float
    """The sum over all members."""
    memory_bytes: float
    """The resident memory of the largest member."""
    nodes_cpu_s: float
    wall_s: float


class Result(NamedTuple):
    """The figures of one job."""

    plan: Plan
    phases: dict[str, Cost]
    heartbeat_s: float
    elections: int
    """The terms that have begun during the job. The loss of the leader accounts for one."""


def _expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise PhaseFailedError(f"{what}: expected {expected!r:.200}, found {found!r:.200}")


def _connections(endpoints: Sequence[str]) -> int:
    """Counts the established connections to these local ports."""
    ports = {int(endpoint.rpartition(":")[2]) for endpoint in endpoints}
    established = (each for each in psutil.net_connections("tcp4") if each.status == psutil.CONN_ESTABLISHED)
    return len({(each.laddr, each.raddr) for each in established if each.laddr and each.laddr.port in ports})


class JobLife:
    """Takes one job through its phases. The last LEAVING processes have one node each."""

    def __init__(
        self, plan: Plan, cluster: Cluster, client: Client, processes: Sequence[NodeProcess], log: Callable[[str], None]
    ) -> None:
        self._plan, self._cluster, self._client, self._log = plan, cluster, client, log
        self._job = client.rendezvous(JOB)
        self._processes = list(processes)
        self._members = list(cluster.nodes)
        self._phases: dict[str, Cost] = {}
        self._step = self._round = 0

    async def run(self) -> Result:
        """Raises PhaseFailedError, or TimeoutError if a phase does not end."""
        for process in self._processes:
            await process.results()
        first_term = (await self._client.status()).raftTerm
        async with self._phase("the agents connect"):
            await self._all("connect")
        async with self._phase("they form the first round"):
            self._check_round(await self._all("join"), restarts=0)
        async with self._phase("they form the next round"):
            self._check_round(await self._all("next_round"), restarts=0)
        async with self._phase("they open the store and assign ranks"):
            firsts = await self._all("assign_ranks")
            _expect("the first ranks", sorted(firsts), [rank * self._plan.workers for rank in range(self._size)])
        async with self._phase("each node waits for a key of rank 0"):
            _expect("the values", set(await self._all("share_key")), {JOB.encode()})
        async with self._phase("the workers start"):
            await self._start_workers()
        async with self._phase(HEARTBEAT):
            self._step += 1
            heartbeat_s = max(await self._all("step", self._step)) / 1000
        await self._until_step_is_reported()
        async with self._phase(CHECKPOINT):
            await self._all("save", self._step)
            await self._check_checkpoint(writers=self._size)
        if 4 * self._size * self._plan.workers <= MAX_READINGS:  # otherwise there is no verdict
            async with self._phase(STANDSTILL):
                await self._stand_still()
        async with self._phase(FAILURE):
            await self._fail()
        await self._start_workers()
        async with self._phase(STOP):
            await self._stop(kill_leader=False)
        await self._start_workers()
        async with self._phase("a planned stop that loses the leader"):
            await self._stop(kill_leader=True)
        return Result(self._plan, self._phases, heartbeat_s, (await self._client.status()).raftTerm - first_term)

    # --- the phases

    async def _start_workers(self) -> None:
        self._step += 1
        await self._all("start_workers", self._step)
        await self._until(lambda status: status.stoppable and status.handover.token == status.token)
        await self._until_step_is_reported()

    async def _stand_still(self) -> None:
        await self._all("stand_still")
        waiting = f"{self._size * self._plan.workers - 1} ranks wait in a collective"
        await self._until(lambda status: status.standstill.startswith(waiting) and " rank 0 on " in status.standstill)
        await self._all("move_on")
        await self._until(lambda status: not status.standstill)

    async def _fail(self) -> None:
        self._step += 1
        dying = self._processes.pop()
        await self._all("fail_collective")  # after the kill, a busy process could learn of the round's end first, and skip this
        dying.kill()
        self._check_round(await self._all("survive", self._step), restarts=1)
        await self._check_checkpoint(writers=1)

    async def _stop(self, *, kill_leader: bool) -> None:
        """The node with the notice answers only after the kill, so that the stop cannot end before it."""
        self._step += 1
        leaving = self._processes.pop()
        leader = await asyncio.to_thread(self._cluster.leader) if kill_leader else None
        await self._job.preempt("maintenance", node=node_name(leaving.numbers[0]))
        async with asyncio.TaskGroup() as tasks:
            others = tasks.create_task(self._all("stop", self._step))
            if leader is not None:
                await self._until(lambda status: status.preemption.answers > 0)
                self._members.remove(leader)
                leader.kill()
            _expect("the next round of the node with the notice", await leaving.run("stop", self._step), [None])
        self._check_round(others.result(), restarts=1)
        await self._check_checkpoint(writers=self._size + 1)

    async def _all(self, command: str, *arguments: int) -> list[Any]:
        parts = await asyncio.gather(*(process.run(command, *arguments) for process in self._processes))
        return [result for part in parts for result in part]

    # --- their outcomes

    @property
    def _size(self) -> int:
        return sum(len(process.numbers) for process in self._processes)

    def _check_round(self, worlds: Sequence[Round], *, restarts: int) -> None:
        self._round += 1
        found = {(world.number, world.world_size, world.restarts) for world in worlds}
        _expect("round, size and restarts", found, {(self._round, self._size, restarts)})
        _expect("the ranks", sorted(world.rank for world in worlds), list(range(self._size)))

    async def _check_checkpoint(self, *, writers: int) -> None:
        latest = await self._job.latest(rank=0)
        found = latest and (latest.step, latest.world_size, {shard.location for shard in latest.shards})
        _expect("the latest checkpoint", found, (self._step, writers, {location_of(self._step)}))

    async def _until(self, condition: Callable[[JobStatus], bool]) -> None:
        async with asyncio.timeout(LIMIT_S):
            while not condition(status := await self._job.status()):
                _expect(f"the round after '{status.reason}'", status.round, self._round)
                await asyncio.sleep(POLL_S / 5)

    async def _until_step_is_reported(self) -> None:
        async with asyncio.timeout(LIMIT_S):
            while True:
                steps = await self._job.steps(limit=1)
                if (steps.workers, steps.lowest_step, steps.hung) == (self._size * self._plan.workers, self._step, 0):
                    return
                status = await self._job.status()
                _expect(f"the round after '{status.reason}'", status.round, self._round)
                await asyncio.sleep(POLL_S + steps.workers / 5000)  # the leader reads all workers for each request

    # --- their costs

    @asynccontextmanager
    async def _phase(self, name: str) -> AsyncIterator[None]:
        entries, stored = await self._log_and_store()
        before, began = {pid: cpu_seconds(pid) for pids in self._pids() for pid in pids}, CLOCK.now()
        async with asyncio.timeout(LIMIT_S):
            yield
        wall_s = CLOCK.now() - began
        members, nodes = ([cpu_seconds(pid) - before[pid] for pid in pids] for pids in self._pids())
        entries_after, stored_after = await self._log_and_store()
        cost = self._phases[name] = Cost(
            member_cpu_s=max(members),
            entries=entries_after - entries,
            stored_bytes=stored_after - stored,
            connections=_connections(self._cluster.endpoints) - 1,  # without the benchmark's own
            memory_bytes=max(resident_bytes(member.process.pid) for member in self._members),
            nodes_cpu_s=sum(nodes),
            wall_s=wall_s,
        )
        self._log(_row(name, _cells(cost)))

    def _pids(self) -> tuple[list[int], list[int]]:
        return [member.process.pid for member in self._members], [process.pid for process in self._processes]

    async def _log_and_store(self) -> tuple[int, int]:
        await self._client.get("\0")  # the member then has applied all that is committed
        status = await self._client.status()
        return status.raftAppliedIndex, status.dbSizeInUse


def measure(plan: Plan, flags: Mapping[str, str] | None = None, log: Callable[[str], None] = lambda _: None) -> Result:
    """Runs the job on a new cluster whose members have these flags. `log` gets the row of each phase when it has ended."""
    staying = plan.nodes - LEAVING
    count = -(-staying * (plan.workers + 1) // CLIENTS_PER_PROCESS)
    shares = [range(first, staying, count) for first in range(count)]
    shares += [range(number, number + 1) for number in range(staying, plan.nodes)]

    async def run(cluster: Cluster, processes: list[NodeProcess]) -> Result:
        async with Client(cluster.endpoints, timeout=LIMIT_S) as client:
            return await JobLife(plan, cluster, client, processes, log).run()

    with Cluster(3, options=flags) as cluster, ExitStack() as stack:
        processes = [stack.enter_context(closing(NodeProcess(plan, cluster.endpoints, share))) for share in shares]
        if count > (os.cpu_count() or 1):  # otherwise the members would hardly run
            for process in processes[:count]:
                os.setpriority(os.PRIO_PROCESS, process.pid, max(10, os.nice(0)))
        return asyncio.run(run(cluster, processes))


# --- the tables

COLUMNS = ["CPU of a member, s", "log entries", "stored, kB", "connections", "memory of a member, MiB"]
COLUMNS += ["CPU of the nodes, s", "wall time, s"]


def _cells(cost: Cost) -> list[str]:
    counts = cost.entries, cost.stored_bytes / 1000, cost.connections, cost.memory_bytes / 2**20
    return [f"{cost.member_cpu_s:.2f}", *(f"{each:,.0f}" for each in counts), f"{cost.nodes_cpu_s:.1f}", f"{cost.wall_s:.1f}"]


def _row(name: str, cells: Sequence[str]) -> str:
    return f"| {name} | {' | '.join(cells)} |"


def _table(title: str, columns: Sequence[str], rows: Mapping[str, Sequence[str]]) -> str:
    return "\n".join([_row(title, columns), "|---" * (len(columns) + 1) + "|", *(_row(*each) for each in rows.items())])


def measured_table(result: Result) -> str:
    """Returns the figures of one job as Markdown."""
    rows = {name: _cells(cost) for name, cost in result.phases.items()}
    table = _table(f"{result.plan.nodes:,} nodes", COLUMNS, rows)
    return f"{table}\n\nThe leader requests a heartbeat every {result.heartbeat_s:.1f} s. Elections: {result.elections}."


def extrapolate(small: Result, large: Result, nodes: int) -> dict[str, Cost]:
    """Continues the line through two measured sizes, but never downwards."""
    factor = (nodes - large.plan.nodes) / (large.plan.nodes - small.plan.nodes)
    return {
        name: Cost(*(high + factor * max(0, high - low) for low, high in zip(small.phases[name], cost, strict=True)))
        for name, cost in large.phases.items()
    }


def sizes_table(results: Sequence[Result], extrapolated: int | None = None, groups: Sequence[GroupCost] = ()) -> str:
    """Returns what an operator plans with, for ascending sizes. The figures of the extrapolated size begin with `~`."""
    columns = {f"{each.plan.nodes:,} nodes": _needs(each.plan.nodes, each.phases, "") for each in results}
    if extrapolated:
        phases = extrapolate(results[0], results[-1], extrapolated)
        columns[f"{extrapolated:,} nodes, extrapolated"] = _needs(extrapolated, phases, "~")
    names = next(iter(columns.values()))
    rows = {name: [column[name] for column in columns.values()] for name in names}
    return _table("", list(columns), rows | group_rows(groups, extrapolated))


def _needs(nodes: int, phases: Mapping[str, Cost], mark: str) -> dict[str, str]:
    connections = ceil(phases[HEARTBEAT].connections / 2)  # with a member down
    return {
        "flags of the members": "the defaults"
        if connections < ServerConfig().max_connections
        else f"`--max-connections={2 * connections}`",
        "`ulimit -Hn` of a member, more than": f"{mark}{connections + RESERVED:,}",
        "`--rdzv-conf`": "`common_shards=true,ttl=30`" if nodes > 1000 else "`common_shards=true`",
        "memory of a member, MiB": f"{mark}{max(cost.memory_bytes for cost in phases.values()) / 2**20:,.0f}",
        **{
            f"{name}: CPU of a member, s": f"{mark}{phases[name].member_cpu_s:.2f}"
            for name in (HEARTBEAT, CHECKPOINT, STANDSTILL, FAILURE, STOP)
            if name in phases
        },
        "stored by a failure, MB": f"{mark}{phases[FAILURE].stored_bytes / 1e6:.2f}",
    }


def main() -> None:
    """Prints a table for each size."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[100, 1000], help="sizes of jobs (default 100 1000)")
    parser.add_argument("--workers", type=int, default=8, help="workers on each node (default 8)")
    parser.add_argument("--ttl", type=int, default=30, help="seconds of a node's lease (default 30)")
    parser.add_argument("--flag", action="append", default=[], metavar="NAME=VALUE", help="a flag of the members")
    parser.add_argument("--extrapolate", type=int, metavar="NODES", help="add a column for this size, without measuring it")
    parser.add_argument("--write", action="store_true", help="put the tables into benchmarks/results/training.md")
    options = parser.parse_args()
    sizes = sorted(set(options.nodes))
    if sizes[0] <= LEAVING or options.workers < 1:
        parser.error(f"a job needs more than {LEAVING} nodes, and a worker on each")
    if options.extrapolate and (len(sizes) < 2 or options.extrapolate <= sizes[-1]):
        parser.error("--extrapolate needs two smaller sizes in --nodes")
    flags = {name: value for name, _, value in (flag.partition("=") for flag in options.flag)}
    setup = ", ".join(
        f"`{each}`" for each in ["common_shards=true", f"ttl={options.ttl}", *(f"--{flag}" for flag in options.flag)]
    )
    machine = "; ".join(facts(Path(tempfile.gettempdir())))
    plans = [Plan(size, options.workers, options.ttl) for size in sizes]
    results = [measure(plan, flags, lambda row: print(row, flush=True)) for plan in plans]
    parts = [f"{machine}. Workers on each node: {options.workers}. Settings: {setup}.", *map(measured_table, results)]
    groups = [measure_group(size, options.workers, flags) for size in sizes]
    needs = sizes_table(results, options.extrapolate, groups)
    print("", *parts, needs, sep="\n\n")
    if options.write:
        write_section(TRAINING_RESULTS, "job life", f"{parts[0]}\n\n{parts[-1]}")
        write_section(TRAINING_RESULTS, "sizes", needs)


if __name__ == "__main__":
    main()
