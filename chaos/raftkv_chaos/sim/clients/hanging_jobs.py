"""Short jobs in which one rank hangs, and runs that compete for an id. One program has all nodes of a job, so it knows the truth.

    a world forms -> a rank hangs, and another gives up -> all send readings and join again -> they succeed -> two more runs start at once

In some jobs a node succeeds before its round restarts.
A fault may end a job at any point. The program then begins the next one.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import AsyncExitStack, suppress

from raftkv._runtime.clock import unix_time
from raftkv.client.jobs.admission import Admission
from raftkv.client.jobs.participant import Participant, channel_of
from raftkv.client.jobs.rendezvous import Rendezvous
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import End, WorkerReading
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.program import Program

TTL_S = 4
JOB_S = 8.0
DELAYS_S = (0.0, 0.0, 0.05, 0.3)


class HangingJobs(Program):
    """Checks that no round counts for a node that has only waited, and that no world has nodes of two runs."""

    kind = "hanging job"

    async def act(self) -> None:
        await asyncio.sleep(self.rng.uniform(0.0, 1.0))
        job = self.client.rendezvous(self.unique())
        size = self.rng.choice((2, 3))
        settings = pb.JobSettings(min_nodes=size, max_nodes=size + self.rng.randrange(2), last_call_ms=100, max_node_failures=2)
        nodes = [job.participant(f"n{number}", settings, ttl=TTL_S, workers=1) for number in range(size)]
        with suppress(RaftKVError, TimeoutError):
            async with asyncio.timeout(JOB_S), AsyncExitStack() as stack:
                for node in nodes:
                    await stack.enter_async_context(node)
                await _all(node.next_round() for node in nodes)
                if all(node.round and node.round.number == 1 for node in nodes):
                    await self._hang(job, nodes)
                if self.rng.random() < 0.5:
                    await self._restart_after_success(job, nodes)
                await _all(node.succeed() for node in nodes)
                await stack.aclose()
                await self._launch_two_runs()

    async def _hang(self, job: Rendezvous, nodes: Sequence[Participant]) -> None:
        stuck, impatient = self.rng.sample(nodes, 2)
        on_device, is_pipeline = self.rng.random() < 0.5, self.rng.random() < 0.5
        readings = {}
        for rank, node in enumerate(nodes):
            reading = WorkerReading(rank=rank, state="RUNNING", place="train.py:1", current=True, stood_still=True)
            reading.on_device, reading.may_send = on_device, is_pipeline and self.rng.random() < 0.5
            reading.blocked = node is not stuck and not on_device
            reading.groups.add(name="0", size=len(nodes), sequence=7 if node is stuck or is_pipeline else 8)
            readings[node] = reading
        readings[stuck].on_host = self.rng.random() < 0.5
        readings[impatient].gave_up = True
        readings[impatient].state = WorkerReading.CRASHED if on_device else WorkerReading.LOST_PEER
        evidence = pb.Evidence.ABORT if on_device else pb.Evidence.LOST_PEER
        channel_of(impatient).set_error("", on_all_workers=False, facts=pb.Failure(evidence=evidence, gave_up=not on_device))
        await impatient.fail("it has given up", failed_at=unix_time())
        await _all(self._report_and_join(node, reading) for node, reading in readings.items())
        for ended in (await job.history()).rounds:
            if ended.round == 1 and ended.end.kind == End.WORKER_FAILED:
                self.cluster.injected["hang with readings"] += 1
                if {ended.end.counted_node, *self._nodes_with_failures(job.job)} - {"", stuck.node}:
                    raise ViolationError("training: a waiter is blamed", f"{stuck.node} of {job.job} hangs: {ended}")

    def _nodes_with_failures(self, name: str) -> list[str]:
        """What the members count for max_node_failures, which no response shows."""
        copies = (machine.state.rendezvous.jobs.get(name) for machine in self.cluster.running())
        return [node for job in copies if job is not None for node in job.exclusions.failures]

    async def _report_and_join(self, node: Participant, reading: WorkerReading) -> None:
        assert node.round is not None
        readings = pb.Readings(host=node.node, workers=[reading], final=True)
        request = pb.ReportRequest(token=node.round.token, kind=pb.ReportRequest.READINGS, readings=readings)
        await asyncio.sleep(self.rng.choice(DELAYS_S))
        await channel_of(node).report(request, together=True)
        await node.next_round()

    async def _restart_after_success(self, job: Rendezvous, nodes: Sequence[Participant]) -> None:
        """A success holds only for its round, so the node must run its workers again."""
        early, restarting = self.rng.sample(nodes, 2)
        await early.succeed()
        assert early.round is not None
        token = early.round.token
        await asyncio.sleep(self.rng.choice(DELAYS_S))
        failure = self.rng.choice(("", "a worker failed"))

        async def follow(node: Participant) -> None:
            await node.round_over()
            await node.next_round()

        async def restart() -> None:
            await restarting.next_round(failure=failure)
            world = await job.world()
            self.cluster.injected["success before a restart"] += 1
            if world.token != token and any(each.done for each in world.nodes):
                raise ViolationError("training: a success outlasts its round", f"{early.node} of {job.job}: {world}")

        following = self.loop.create_task(_all(follow(node) for node in nodes if node is not restarting))
        try:
            await restart()
            await following
        finally:
            following.cancel()
            await asyncio.gather(following, return_exceptions=True)

    async def _launch_two_runs(self) -> None:
        """The first letter of a node's name is its run."""
        job = self.client.rendezvous(self.unique())

        async def launch(name: str) -> None:
            await asyncio.sleep(self.rng.choice(DELAYS_S))
            settings = pb.JobSettings(min_nodes=2, max_nodes=2)
            async with job.participant(name, settings, ttl=TTL_S, workers=1, command=name[0]) as node:
                channel_of(node).admission = Admission(
                    self.client, f"/agents/{job.job}/".encode(), job.job, name, {"run": name[0]}
                )
                world = await job.world((await node.next_round()).number)
                self.cluster.injected["two runs at once"] += 1
                if len({each.node[0] for each in world.nodes}) > 1:
                    raise ViolationError("training: a world of two runs", f"{job.job}: {[each.node for each in world.nodes]}")
                await node.barrier("end")

        await _all(map(launch, ("a0", "b0", "a1", "b1")))


async def _all(calls: Iterable[Awaitable[object]]) -> None:
    """Raises the first error when all have ended."""
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
