"""Nodes of training jobs: they join, train step by step in their world, stop together on a notice, fail, leave, die and return.

    join ---> member: workers restore, train ---> the world ends: join again
     ^             |-- all stop after the same step and save, or finish
     '-- a new incarnation <-- dies, pauses until its lease has expired, or is requeued on another machine after a notice

Some nodes start late, and some have a new name in each incarnation. Some worlds hang before their first step, or go back to an
older checkpoint. A job that has failed is reopened.

Collectives takes the place of NCCL: a step ends when all workers have begun it. Otherwise nodes communicate only through the
cluster. Each worker follows the client library's rules for stopping (raftkv.client.jobs.preemption.StopAgreement).
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from google.protobuf.message import Message

from raftkv.client.jobs.preemption import StopAgreement
from raftkv.errors import LeaseNotFoundError, RequestError, RoundOverError
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv_chaos.sim.calls import RefusedError, UnknownOutcomeError
from raftkv_chaos.sim.clients.client import SimClient
from raftkv_chaos.sim.clients.leases import renew
from raftkv_chaos.sim.knobs import TrainingTraffic

T = TypeVar("T", bound=Message)

SERVICE = "/raftkv.v1.Rendezvous/"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
JOB = "job"
LAST_CALL_MS = 1000
HANG_TIMEOUT_MS = 3000
POLL_INTERVALS_S = (0.1, 0.3)
SAVE_TIMES_S = (0.0, 0.1, 1.0)
_FAULT = re.compile("died|failed|anew|excluded|did not (start|move)|not all nodes")
"""In the reason of a round that may lose steps."""
RETRY_INTERVAL_S = 0.2
KEEPALIVE_INTERVAL_S = 0.4
WorkerId = tuple[str, int]
"""(node, number of the worker)"""


class DeadError(Exception):
    """This incarnation of a node has ended."""


class Collectives:
    """The steps that the workers of each world have begun, and the workers that have left their loop."""

    def __init__(self) -> None:
        self._begun: dict[int, dict[WorkerId, int]] = {}
        """By token."""
        self._done: dict[int, set[WorkerId]] = {}
        self.first_steps: dict[int, int] = {}
        """By token: the first node to restore decides for all, as with a broadcast."""
        self.program_steps: dict[str, int] = {}
        """By job."""

    def begin(self, token: int, worker: WorkerId, step: int) -> None:
        """Called when a worker begins a step."""
        self._begun.setdefault(token, {})[worker] = step

    def leave(self, token: int, worker: WorkerId) -> None:
        """Called when a worker has left its training loop: the others no longer wait for it."""
        self._done.setdefault(token, set()).add(worker)

    def has_begun(self, token: int, step: int, workers: int) -> bool:
        """Returns whether all workers have begun the step."""
        done = self._done.get(token, set())
        begun = self._begun.get(token, {})
        return len(done) + sum(at >= step for worker, at in begun.items() if worker not in done) >= workers


class WorkerState:
    """One worker of a node."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.agreement = StopAgreement()
        self.acknowledged = False


class TrainingWorld:
    """A world, as known by one of its members."""

    def __init__(self, standing: pb.Standing) -> None:
        self.job = standing.job
        self.token = standing.token
        self.round = standing.round
        self.rank = standing.rank
        self.size = standing.world_size
        self.over = False
        self.preempted: pb.Preemption | None = None
        self.waiting = 0
        self.rules = standing.rules
        self.requeued = False
        """Whether this node has a notice, or the job is paused."""
        self.stopped = 0
        """The number of this node's workers that have stopped."""


class Trainer(SimClient):
    """A node across incarnations."""

    kind = "trainer"
    training_traffic: TrainingTraffic
    collectives: Collectives
    calm = False
    """Whether the node no longer dies, fails or leaves."""
    stopped_in_drill = False
    """Whether it has stopped with the others since `calm`."""

    generation = 1
    """The number of the job: a new one starts when the old one is closed."""
    incarnation = 0
    requeues = 0
    leases = 0
    """The number of leases so far."""
    concurrent_processes = 0
    lease = 0
    token = 0
    previous_world: TrainingWorld | None = None
    """The previous world."""

    @property
    def name(self) -> str:
        """The node's name."""
        return f"n{self.number}-{self.incarnation}" if self._has_temporary_name else f"n{self.number}"

    @property
    def _has_temporary_name(self) -> bool:
        return self.number % 2 == 0

    @property
    def job(self) -> str:
        """The job's name."""
        return f"{JOB}{self.generation}"

    async def run(self) -> None:
        await asyncio.sleep(self.rng.choice((0.0, 0.0, 0.0, 3.0, 6.0)))
        while self.busy:
            self.incarnation += 1
            self.token, self.lease = 0, 0
            life = asyncio.get_running_loop().create_task(self._run_incarnation())
            try:
                await asyncio.wait([life])
                if not life.cancelled() and (error := life.exception()) is not None and not isinstance(error, DeadError):
                    raise error
            finally:
                life.cancel()
            await asyncio.sleep(self.rng.choice((0.1, 1.0, 5.0)) if not self.calm else RETRY_INTERVAL_S)

    async def _run_incarnation(self) -> None:
        keepalives = asyncio.get_running_loop().create_task(self._keep_lease_alive())
        try:
            while self.busy:
                world = await self._join()
                if world is not None:
                    await self._work(world)
        finally:
            keepalives.cancel()

    # --- requests --------------------------------------------------------------------------------------------------

    async def change(self, name: str, request: Message, response_type: type[T] = pb.RendezvousResponse) -> T:  # type: ignore[assignment] # mostly
        """Repeats a request until there is a response. All these requests are idempotent.

        Raises:
            LeaseNotFoundError, RoundOverError: the request was rejected for this reason.
        """
        while True:
            try:
                return await self.call(SERVICE + name, request, response_type)
            except (LeaseNotFoundError, RoundOverError):
                raise
            except (RequestError, RefusedError, UnknownOutcomeError):
                self.switch_node()
                await asyncio.sleep(RETRY_INTERVAL_S)

    async def job_status(self) -> pb.Standing:
        """Returns the job's current status for this node."""
        response: pb.RendezvousResponse = await self.change("Look", pb.LookRequest(job=self.job, node=self.name))
        return response.standing

    async def _keep_lease_alive(self) -> None:
        """Renews the lease until the end of the run, except for some nodes that let it expire earlier."""
        silent_after_s = self.rng.choice((3.0, 8.0)) if self.rng.random() < 0.2 else 1e9
        began = asyncio.get_running_loop().time()
        machine = self.rng.choice(self.cluster.reachable())
        while self.busy:
            await asyncio.sleep(KEEPALIVE_INTERVAL_S)
            if not self.lease or (not self.calm and asyncio.get_running_loop().time() - began > silent_after_s):
                continue
            try:
                if not await renew(self.caller, machine, self.lease, KEEPALIVE_INTERVAL_S):
                    self.lease = 0
            except (RefusedError, UnknownOutcomeError, RequestError):
                machine = self.rng.choice(self.cluster.reachable())

    async def _grant(self) -> None:
        self.leases += 1
        lease = 3_000_000 + self.number * 1000 + self.leases
        try:
            await self.call(GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=4), rpc.LeaseGrantResponse)
        except (RequestError, RefusedError, UnknownOutcomeError):
            self.switch_node()
        else:
            self.lease = lease

    # --- joining ---------------------------------------------------------------------------------------------------

    def _settings(self) -> pb.JobSettings:
        training_traffic = self.training_traffic
        return pb.JobSettings(
            min_nodes=training_traffic.min_nodes,
            max_nodes=training_traffic.max_nodes,
            last_call_ms=LAST_CALL_MS,
            rank_order=training_traffic.rank_order,  # type: ignore[arg-type] # one of its numbers
            max_restarts=12,
            max_node_failures=3,
            cool_down_ms=3000,
            keep_checkpoints=2,
            hang_timeout_ms=HANG_TIMEOUT_MS,
            restart_hung=training_traffic.rank_order != pb.STABLE,
        )

    async def _join(self) -> TrainingWorld | None:
        """Waits for a world that contains this node. None: the job was closed."""
        process = self.process
        job, before = self.job, self.token
        self.recorder.note("invoke", process, "join", {"node": self.name}, key=job)
        standing = pb.Standing()
        while self.busy:
            if standing.role == pb.READY and standing.paused:  # a launcher exits, and its next start resumes the job
                self.recorder.note("fail", process, "join", key=job)
                await self._leave(TrainingWorld(standing))
            elif standing.role in {pb.READY, pb.WAITING, pb.SPARE}:
                await asyncio.sleep(self.rng.uniform(*POLL_INTERVALS_S))
                standing = await self.job_status()
            elif standing.role == pb.MEMBER and standing.token != before:
                break
            elif standing.outcome == pb.FAILED and standing.rules >= 2:
                await self.change("Reopen", pb.ReopenRequest(job=job, only_failed=True))
                standing = await self._repeat_join()
            elif standing.phase == pb.CLOSED:
                if standing.outcome == pb.SUCCEEDED:
                    self._note(TrainingWorld(standing), None, "succeeded", 0)
                self.generation, self.token = self.generation + 1, 0
                self.recorder.note("fail", process, "join", key=job)
                return None
            else:
                await asyncio.sleep(RETRY_INTERVAL_S)
                standing = await self._repeat_join()
        else:
            self.recorder.note("fail", process, "join", key=job)
            return None
        self.token = standing.token
        result = {"round": standing.round, "rank": standing.rank, "world_size": standing.world_size}
        self.recorder.note("ok", process, "join", result, key=job)
        return TrainingWorld(standing)

    def _join_request(self, job: str, after_token: int) -> pb.JoinRequest:
        return pb.JoinRequest(
            job=job,
            node=self.name,
            incarnation=f"{self.name}.{self.incarnation}",
            lease=self.lease,
            after_token=after_token,
            settings=self._settings(),
            more_settings=pb.JobSettings(
                startup_timeout_ms=HANG_TIMEOUT_MS,
                stop_timeout_ms=8000,
                grow_interval_ms=1000,
                node_multiple=self.training_traffic.node_multiple,
            ),
            machine=f"host-{self.number // 4}-{self.requeues}",
            temporary_name=self._has_temporary_name,
            address=f"{self.name}.example",
            segments=[f"rack-{self.number % 2}"],
        )

    async def _repeat_join(self) -> pb.Standing:
        while True:
            while not self.lease:
                await self._grant()
                await asyncio.sleep(0.05)
            request = self._join_request(self.job, self.token)
            try:
                return (await self.change("Join", request)).standing
            except LeaseNotFoundError:
                self.lease = 0

    # --- working ---------------------------------------------------------------------------------------------------

    async def _work(self, world: TrainingWorld) -> None:
        """Trains until the world ends."""
        loop = asyncio.get_running_loop()
        restored = loop.create_task(self._restore(world))
        workers = [WorkerState(number) for number in range(self.training_traffic.workers)]
        tasks = [loop.create_task(self._train(world, worker, restored)) for worker in workers]
        tasks += [loop.create_task(self._follow(world, workers)), loop.create_task(self._inject_events(world))]
        try:
            running = set(tasks)
            while not world.over:
                done, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for task in tasks:
                    if task in done:
                        task.result()
        finally:
            self.previous_world = world
            for each in (*tasks, restored):
                each.cancel()
        if world.requeued and not self.calm:
            await self._requeue(world)

    async def _follow(self, world: TrainingWorld, workers: list[WorkerState]) -> None:
        """Polls the job's status for all workers of this node, and answers preemption notices for them, because they may be
        waiting in a collective.
        """
        while not world.over:
            await asyncio.sleep(self.rng.uniform(*POLL_INTERVALS_S))
            standing = await self.job_status()
            world.rules, world.requeued = standing.rules, standing.preempted or standing.paused
            if standing.token != world.token:
                world.over = True
                for worker in workers:
                    worker.agreement.end()
                return
            world.waiting = 0 if standing.growth_delayed else standing.waiting
            if standing.HasField("preemption"):
                world.preempted = standing.preemption
                for worker in workers:
                    if standing.preemption.agreed:
                        self._note(world, worker, "agreed", standing.preemption.stop_step)
                        worker.agreement.agree(standing.preemption.stop_step)
                    else:
                        await self._freeze_and_acknowledge(world, worker)

    async def _inject_events(self, world: TrainingWorld) -> None:
        """Injects random events into a node's world."""
        if self.previous_world is not None and self.rng.random() < 0.3:
            # Like a node that has not learned that its world has ended.
            await self._report(self.previous_world, pb.ReportRequest.PROGRESS, 1)
        await asyncio.sleep(0 if self.calm else self.rng.expovariate(1 / 8.0))
        while not self.calm:
            acts: list[Callable[[TrainingWorld], object]] = [
                self._die,
                self._fail,
                self._leave,
                self._notice,
                self._pause,
                self._grow,
                self._rejoin,
            ]
            act = self.rng.choice(acts)
            if act in (self._leave, self._rejoin, self._fail):
                self._note(world, None, "disturbed", 0)
            await act(world)  # type: ignore[misc] # all of them are coroutine functions
            await asyncio.sleep(self.rng.expovariate(1 / 3.0))
        await self._drill(world)

    async def _drill(self, world: TrainingWorld) -> None:
        """Without faults: includes waiting nodes in a new world, then gives a preemption notice so that all stop together."""
        await asyncio.sleep(2.0)
        while not world.over:
            if world.waiting:
                await self._grow(world)
            elif world.preempted is None:
                await self._notice(world)
            await asyncio.sleep(0.3)

    async def _die(self, _world: TrainingWorld) -> None:
        if not self.calm:
            self.lease = 0  # not renewed any more
            raise DeadError

    async def _leave(self, world: TrainingWorld) -> None:
        request = pb.LeaveRequest(job=world.job, node=self.name, incarnation=f"{self.name}.{self.incarnation}")
        await self.change("Leave", request)
        raise DeadError

    async def _fail(self, world: TrainingWorld) -> None:
        failed_at_ms = self.rng.randrange(3)
        await self._report(world, pb.ReportRequest.FAILURE, failed_at_ms=failed_at_ms)
        if failed_at_ms == 2 and world.rules >= 2:  # like a launcher without restarts
            with suppress(RoundOverError):
                fatal = pb.ReportRequest(job=world.job, node=self.name, token=world.token, kind=pb.ReportRequest.FATAL)
                await self.change("Report", fatal)

    async def _rejoin(self, world: TrainingWorld) -> None:
        """Joins again, which ends the current world."""
        with suppress(LeaseNotFoundError):
            request = self._join_request(world.job, world.token)
            if self.lease:
                await self.change("Join", request)

    async def _notice(self, world: TrainingWorld) -> None:
        with suppress(RoundOverError):
            await self.change("Preempt", pb.PreemptRequest(job=world.job, node=self.name, reason="notice"))

    async def _pause(self, world: TrainingWorld) -> None:
        with suppress(RoundOverError):
            await self.change("Preempt", pb.PreemptRequest(job=world.job))

    async def _grow(self, world: TrainingWorld) -> None:
        with suppress(RoundOverError):
            await self.change("Preempt", pb.PreemptRequest(job=world.job, token=world.token, grow=True))

    async def _requeue(self, world: TrainingWorld) -> None:
        self.requeues += 1
        await self._leave(world)

    def _concurrent_process(self) -> str:
        """Returns a new process name for concurrent operations."""
        self.concurrent_processes += 1
        return f"{self.process} aside {self.concurrent_processes}"

    async def _report(self, world: TrainingWorld, kind: "pb.ReportRequest.Kind", step: int = 0, failed_at_ms: int = 0) -> bool:
        """Sends a report, recorded as an action in the world. Returns whether it was accepted."""
        process = self._concurrent_process()
        self.recorder.note("invoke", process, "act", {"node": self.name, "round": world.round}, key=world.job)
        request = pb.ReportRequest(
            job=world.job, node=self.name, token=world.token, kind=kind, step=step, failed_at_ms=failed_at_ms
        )
        try:
            await self.change("Report", request)
        except RoundOverError:
            self.recorder.note("ok", process, "act", False, key=world.job)
            return False
        self.recorder.note("ok", process, "act", True, key=world.job)
        return True

    # --- workers ---------------------------------------------------------------------------------------------------

    async def _restore(self, world: TrainingWorld) -> range:
        """Returns the steps that are left."""
        hangs = self.rng.random() < 0.04
        while not world.rules or (hangs and not self.calm):  # noqa: ASYNC110 (virtual time passes)
            await asyncio.sleep(RETRY_INTERVAL_S)
        history = await self.change("History", pb.HistoryRequest(job=world.job), pb.HistoryResponse)
        faultless = [ended.round for ended in history.rounds if not _FAULT.search(ended.reason)]
        latest = await self._latest(world, "restore", faultless=faultless)
        first = latest.step + 1
        if latest.token and self.rng.random() < 0.2:
            first = self.rng.randrange(first)
            if self.rng.random() < 0.5:
                self._note(world, None, "discard", latest.step)
                await self.change("Discard", pb.DiscardRequest(job=world.job, step=latest.step))
        first = self.collectives.first_steps.setdefault(world.token, first)
        return range(first, self.collectives.program_steps.setdefault(world.job, self.rng.randint(20, 120)))

    async def _latest(self, world: TrainingWorld, what: str, **more: object) -> pb.Checkpoint:
        request = pb.CheckpointsRequest(job=world.job, shards=True, latest=True)
        found = (await self.change("Checkpoints", request, pb.CheckpointsResponse)).checkpoints
        latest = found[0] if found else pb.Checkpoint()
        shards = [[shard.node, shard.worker, int(shard.data)] for shard in latest.shards]
        workers = latest.world_size * self.training_traffic.workers
        self._note(world, None, what, latest.step, of_round=latest.round, workers=workers, shards=shards, **more)
        return latest

    async def _save(self, world: TrainingWorld, worker: WorkerState, step: int) -> None:
        workers = self.training_traffic.workers
        request = pb.AnnounceRequest(job=world.job, node=self.name, token=world.token, step=step, data=str(world.round))
        if workers > 1:
            request.worker, request.workers = worker.number, workers
        self._note(world, worker, "saved", step)
        with suppress(RoundOverError):
            await self.change("Announce", request)
        if self.rng.random() < 0.3:
            await self._latest(world, "latest")

    async def _train(self, world: TrainingWorld, worker: WorkerState, restored: Awaitable[range]) -> None:
        """The training loop of a worker."""
        steps = await restored
        for step in steps:
            self.collectives.begin(world.token, (self.name, worker.number), step)
            await asyncio.sleep(self.rng.uniform(0.02, 0.1))
            if not await self._collect(world, step):
                return
            self._note(world, worker, "step", step)
            if step % 10 == 5 or step == steps[-1]:
                await self._save(world, worker, step)
            if worker.number == 0:
                await self._between_steps(world, step)
            stop = await self._stop_at(world, worker, step)
            if stop is None:
                return
            if stop:
                self._note(world, worker, "stop", step)
                await asyncio.sleep(self.rng.choice(SAVE_TIMES_S))
                await self._save(world, worker, step)
                await self._on_stop(world)
                return
        await self._leave_loop(world, worker)

    async def _collect(self, world: TrainingWorld, step: int) -> bool:
        """Waits until all workers have begun the step. False: the world has ended."""
        workers = world.size * self.training_traffic.workers
        while not self.collectives.has_begun(world.token, step, workers):
            if world.over:
                return False
            await asyncio.sleep(0.03)
        return not world.over

    async def _between_steps(self, world: TrainingWorld, step: int) -> None:
        """The other requests of the node's first worker: barriers, progress, heartbeats."""
        if step % 7 == 3:
            await self._arrive(world, f"b{step}")
        if step % 10 == 8:
            await self._report(world, pb.ReportRequest.PROGRESS, step)
        if step % 5 == 0:
            await self._heartbeat(world, step)

    async def _heartbeat(self, world: TrainingWorld, step: int) -> None:
        request = pb.HeartbeatRequest(job=world.job, node=self.name, token=world.token, step=step, step_seconds=0.1)
        with suppress(RequestError, RefusedError, UnknownOutcomeError):
            await self.call(SERVICE + "Heartbeat", request, pb.HeartbeatResponse)

    async def _arrive(self, world: TrainingWorld, name: str) -> None:
        """Waits at a barrier, which opens when all members have arrived."""
        process = self._concurrent_process()
        argument = {"node": self.name, "round": world.round, "name": name, "world_size": world.size}
        request = pb.BarrierRequest(job=world.job, node=self.name, token=world.token, name=name, timeout_ms=20_000)
        self.recorder.note("invoke", process, "barrier", argument, key=world.job)
        before = self.timeout_s
        self.timeout_s = 5.0
        try:
            response = await self.change("Barrier", request, pb.BarrierResponse)
        except (RoundOverError, asyncio.CancelledError) as error:
            self.recorder.note("info", process, "barrier", key=world.job)  # the barrier may have opened anyway
            if isinstance(error, asyncio.CancelledError):
                raise
            return
        finally:
            self.timeout_s = before
        self.recorder.note("ok", process, "barrier", response.outcome == pb.BarrierResponse.PASSED, key=world.job)

    async def _stop_at(self, world: TrainingWorld, worker: WorkerState, step: int) -> bool | None:
        """Returns whether to stop after this step, as raftkv.client.jobs.preemption decides. None: the world has ended."""
        while True:
            try:
                stop = worker.agreement.finished(step)
            except RoundOverError:
                return None
            if stop is not None:
                return stop
            await self._freeze_and_acknowledge(world, worker)
            await asyncio.sleep(0.05)

    async def _freeze_and_acknowledge(self, world: TrainingWorld, worker: WorkerState) -> None:
        """Begins no further step, and reports the current one as soon as it is known."""
        begun = worker.agreement.freeze()
        if begun is not None and not worker.acknowledged and not worker.agreement.settled:
            worker.acknowledged = True
            await self._acknowledge(world, worker, begun)

    async def _acknowledge(self, world: TrainingWorld, worker: WorkerState, begun: int, *, leaving: bool = False) -> None:
        step = max(0, begun)
        request = pb.AcknowledgePreemptionRequest(
            job=world.job,
            node=self.name,
            token=world.token,
            step=step,
            leaving=leaving,
            worker=worker.number,
            workers=self.training_traffic.workers,
        )
        try:
            await self.change("AcknowledgePreemption", request)
        except RoundOverError:
            worker.agreement.end()
        else:
            self._note(world, worker, "answer", min(step, self.collectives.program_steps[world.job] - 1))

    async def _leave_loop(self, world: TrainingWorld, worker: WorkerState) -> None:
        """The training loop has finished. When all workers of the node have, reports success."""
        begun = worker.agreement.freeze()
        self._note(world, worker, "finish", 0)
        if begun is not None:
            worker.acknowledged = True
            await self._acknowledge(world, worker, begun - 1, leaving=True)
        self.collectives.leave(world.token, (self.name, worker.number))
        world.stopped += 1
        if world.stopped == self.training_traffic.workers:
            await self._report(world, pb.ReportRequest.SUCCESS)

    async def _on_stop(self, world: TrainingWorld) -> None:
        """When all workers of the node have saved, it does at once what one of the launchers does."""
        world.stopped += 1
        if world.stopped < self.training_traffic.workers:
            return
        self.stopped_in_drill = self.stopped_in_drill or self.calm
        if world.requeued and not self.calm and self.rng.random() < 0.5:
            await self._requeue(world)
        elif self.rng.random() < 0.2:
            await self._rejoin(world)
        else:
            await self._report(world, pb.ReportRequest.SUCCESS)

    def _note(self, world: TrainingWorld, worker: WorkerState | None, what: str, step: int, **more: object) -> None:
        number = 0 if worker is None else worker.number
        value = {"node": self.name, "worker": number, "round": world.round, "what": what, "step": step, **more}
        self.recorder.note("receive", self.name, "training", value, key=world.job)
