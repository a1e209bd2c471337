"""Nodes of training jobs: launchers around the real `NodeAgent`, and training loops around the real `Worker`.

    join ---> member: workers restore, train ---> the world ends: join again
     ^             |-- all stop after the same step and save, or finish
     '-- a new process <-- is killed, leaves, or is requeued on another machine after a notice

Some nodes start late, and some have a new name in each process. Some worlds hang before their first step, or go back to an older
checkpoint. A job that has failed is reopened. In most jobs the survivors save, stay, or both (survivors.py).
Most workers call through the relay of their agent, which sometimes stalls or ends. Collectives takes the place of NCCL.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from raftkv._runtime.clock import unix_time
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.participant import DISCONNECT_GRACE_S, Participant, Round
from raftkv.client.jobs.preemption import Preemption
from raftkv.client.jobs.relay import Relay
from raftkv.client.jobs.worker import Place, Worker
from raftkv.errors import (
    BarrierFailedError,
    JobClosedError,
    NodeExcludedError,
    NodeReplacedError,
    PreemptedError,
    QuotaExceededError,
    RoundOverError,
)
from raftkv.pb import rendezvous as pb
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.clients.survivors import JobRecord, State, Survivors, is_from_survivor
from raftkv_chaos.sim.knobs import TrainingTraffic

TTL_S = 4
HANG_TIMEOUT_MS = 3000
POLL_INTERVAL_S = 0.2
SAVE_TIMES_S = (0.0, 0.1, 1.0)
LATE_S = 0.2
"""One node enters a barrier or ends a step this much later. In exact lockstep, none could pass or stop too early."""
SUCCESS_DELAY_S = 0.5
ENDLESS = 1 << 30
_FAULT = re.compile("died|failed|anew|excluded|did not (start|move|finish)|not all nodes")
"""In the reason of a round that may lose steps."""


@dataclass(slots=True)
class Collectives:
    """What the workers of all nodes share without the cluster."""

    steps: dict[int, range] = field(default_factory=dict)
    """By token: the first node to restore decides for all, as with a broadcast."""
    program_steps: dict[str, int] = field(default_factory=dict)
    """By job."""
    records: dict[str, JobRecord] = field(default_factory=dict)
    """By job."""
    trapped: set[int] = field(default_factory=set)
    """The tokens of worlds whose workers stop for a signal by their own means, and exit with 0."""
    _arrived: defaultdict[tuple[int, int], list[tuple[asyncio.Future[bool], bool]]] = field(
        default_factory=lambda: defaultdict(list)
    )

    async def any(self, token: int, step: int, workers: int, *, flag: bool) -> bool:
        """Waits until all workers have begun the step. Returns whether any has passed a flag."""
        arrived, result = self._arrived[token, step], asyncio.get_running_loop().create_future()
        arrived.append((result, flag))
        for waiter, _ in arrived if len(arrived) == workers else ():
            if not waiter.done():
                waiter.set_result(any(each for _, each in arrived))
        return bool(await result)


class Trainer(Program):
    """A node across its processes."""

    kind = "trainer"
    waits_without_limit = True
    training_traffic: TrainingTraffic
    collectives: Collectives
    node: Participant
    survivors: Survivors
    relay: Relay
    calm = False
    """Whether the node no longer fails or leaves. Worlds that begin then train until a notice."""
    endless_world: Round | None = None
    """Such a world, while the node trains in it."""
    stopped_in: int = 0
    """The token of the last world in which its workers have stopped for a notice."""
    generation = 1
    """The number of the job: a new one starts when the old one has succeeded."""
    _requeues = 0
    _previous: Place | None = None
    _previous_round = 0
    _notice: Preemption | None = None

    async def run(self) -> None:
        await asyncio.sleep(self.rng.choice((0.0, 0.0, 0.0, 3.0, 6.0)))
        await super().run()

    def stop(self) -> None:
        """A node may wait for a world without a limit, so it is killed."""
        self.busy, self.finished = False, True
        if self.number in self.cluster.processes:
            self.loop.kill()

    # --- the launcher ----------------------------------------------------------------------------------------------

    async def main(self) -> None:
        temporary, traffic = self.number % 2 == 0, self.training_traffic
        settings = pb.JobSettings(
            min_nodes=traffic.min_nodes,
            max_nodes=traffic.max_nodes,
            last_call_ms=1000,
            rank_order=traffic.rank_order,  # type: ignore[arg-type] # one of its numbers
            max_restarts=12,
            max_node_failures=3,
            cool_down_ms=3000,
            keep_checkpoints=2,
            hang_timeout_ms=HANG_TIMEOUT_MS,
            restart_hung=traffic.rank_order != pb.STABLE,
            startup_timeout_ms=HANG_TIMEOUT_MS,
            stop_timeout_ms=8000,
            grow_interval_ms=1000,
            node_multiple=traffic.node_multiple,
            common_shards=self.generation % 2 == 1,
        )
        self.node = self.client.rendezvous(f"job{self.generation}").participant(
            f"t{self.number}-{self._process_number}" if temporary else f"t{self.number}",
            settings,
            segments=[f"rack-{self.number % 2}"],
            ttl=TTL_S,
            disconnect_grace=DISCONNECT_GRACE_S if self.traffic.bound_leaseholders else TTL_S,
            machine=f"host-{self.number // 4}-{self._requeues}",
            temporary_name=temporary,
            reopen=True,
            workers=traffic.workers,
            command="allocation train.py" if self.number % 3 else "",  # custom launchers have none
        )
        record = JobRecord(saves=self.rng.random() < 0.5, stays=self.rng.random() < 0.6)  # the first node decides
        self.survivors = Survivors(self.client, self.node, self.collectives.records.setdefault(self.node.job, record), self.rng)
        async with self.node, Relay(self.node) as self.relay:
            try:
                await self._launch(NodeAgent(self.node, wait_for_cool_down=self.number % 3 > 0))
            except PreemptedError:
                self._requeues += 1
            except JobClosedError, NodeExcludedError, NodeReplacedError:
                await asyncio.sleep(1.0)
            if (status := self.node.status) is not None and status.outcome == pb.SUCCEEDED:
                if status.other_run:
                    raise ViolationError("training: another run", f"{self.node.node} has the command of its job: {status}")
                self._note("succeeded", 0, round=status.round)
                self.generation += 1

    async def _launch(self, agent: NodeAgent) -> None:
        """The loop of raftkv.client.jobs.agent. Returns when the launcher exits."""
        failure = ""
        while True:
            self.recorder.note("invoke", self.process, "join", {"node": self.node.node}, key=self.node.job)
            world = await agent.next_round(failure=failure, failed_at=unix_time() if failure else 0.0)
            result = {"round": world.number, "rank": world.rank, "world_size": world.world_size}
            self.recorder.note("ok", self.process, "join", result, key=self.node.job)
            outcome = await self._supervise(agent, world)
            if outcome == "leave":
                return
            if outcome == "stopped" and self.rng.choice((False, True)):
                outcome = "restart"  # a launcher that knows why its workers have ended joins again at once
            if outcome == "signalled":
                await self._exit_after_signal(agent)
                return
            if outcome in {"finished", "stopped", "trapped"} and await agent.finish(delay=SUCCESS_DELAY_S):
                await self._check_status_0(world)
                return
            failure = "a worker failed" if outcome == "failed" else ""

    async def _exit_after_signal(self, agent: NodeAgent) -> None:
        """The launcher gets the signal only after its workers have exited."""
        with suppress(TimeoutError):
            await asyncio.wait_for(agent.finish(delay=SUCCESS_DELAY_S), self.rng.uniform(0.0, 0.9 * SUCCESS_DELAY_S))
        self.node.preempted = True

    async def _check_status_0(self, world: Round) -> None:
        """Status 0 means that the job has succeeded. The checker of histories compares that with the steps of the workers."""
        status = await self.client.rendezvous(self.node.job).status()
        if status.outcome != pb.SUCCEEDED:
            text = f"{self.node.node} exits with 0 after round {world.number}, but its job has not succeeded"
            raise ViolationError("training: finished early", f"{text}: {status}")

    async def _supervise(self, agent: NodeAgent, world: Round) -> str:
        """Runs the workers of a round. Returns finished, stopped, trapped, signalled, failed, restart or leave."""
        loop, count = self.loop, self.training_traffic.workers
        place = Place(
            self.node.job, self.node.node, world.token, workers=count, relay=self.relay.address if self.number % 4 else ""
        )
        restored = loop.create_task(self._restore(world, place))
        places = [replace(place, worker=each) for each in range(count)]
        workers = [loop.create_task(self._train(world, each, restored)) for each in places]
        self.survivors.begin(places, workers)
        try:
            outcome = await self._poll(agent, workers)
            self.endless_world = None
            if outcome not in {"leave", "finished", "trapped", "signalled"}:
                await self.survivors.hand_over(agent)
            return outcome
        finally:
            self.survivors.end()
            self._previous, self._notice, self.endless_world = place, None, None
            for each in (*workers, restored):
                each.cancel()

    async def _poll(self, agent: NodeAgent, workers: list[asyncio.Task[str]]) -> str:
        mean_s = self.rng.choice((2.0, 5.0 if self.survivors.record.hands_over else 8.0))
        event_at = self.loop.time() + self.rng.expovariate(1 / mean_s)
        while True:
            done, running = await asyncio.wait(workers, timeout=POLL_INTERVAL_S)
            outcomes = {each.result() for each in done}
            if not running or "failed" in outcomes:
                return next(each for each in ("failed", "stopped", "finished") if each in outcomes)
            if self.node.round is not None and self.node.round.token in self.collectives.trapped:
                return "trapped"
            if agent.must_restart():
                self._note_plain_growth()
                return "restart"
            if not self.calm:
                self._disturb_relay()
            if not self.calm and self.loop.time() > event_at:
                event_at = self.loop.time() + self.rng.expovariate(1 / 3.0)
                if outcome := await self._disturb(workers):
                    return outcome

    def _note_plain_growth(self) -> None:
        """A world restarts for newcomers without a save until the cluster knows that its workers answer notices. Workers that vote
        may be stopping by then, for a notice that has not reached the cluster either.
        """
        status, world = self.node.status, self.node.round
        if status is None or world is None or status.token != world.token:
            return
        if status.waiting and not status.stoppable and not status.HasField("preemption"):
            self._note("disturbed", 0)

    def _disturb_relay(self) -> None:
        if (drawn := self.rng.random()) < 0.003:
            self.relay.close()
        elif drawn < 0.03:
            self.loop.local_stall_until = self.loop.time() + self.rng.choice((0.1, 0.6, 2.0))

    def _draw_event(self) -> str:
        event = self.rng.choice(("notice", "notice", "pause", "killed", "failed", "fatal", "restart", "leave", "signalled"))
        if self.survivors.record.hands_over and self.rng.random() < 0.3:
            event = "failed"
        if self.survivors.record.hands_over and self.traffic.bound_leaseholders and self.rng.random() < 0.3:
            event = self.rng.choice(("killed", "disconnected"))
        return event

    async def _disturb(self, workers: list[asyncio.Task[str]]) -> str:
        """Lets something happen to the node. Returns the outcome of its round, if that ends."""
        event = self._draw_event()
        if event in {"failed", "fatal", "restart", "leave", "signalled"}:
            self._note("disturbed", 0)
        if self.node.round is not None and event == "signalled":
            self.collectives.trapped.add(self.node.round.token)
        if self.node.round is not None and (event == "killed" or self.node.round.token % 2):
            self.survivors.record.broken.add(self.node.round.token)
        with suppress(RoundOverError):
            match event:
                case "notice":
                    self.give_notice()
                case "pause":
                    await self.client.rendezvous(self.node.job).preempt()
                case "killed":
                    self.loop.kill(power=self.rng.random() < 0.5)
                case "disconnected":  # as when a proxy restarts
                    self.cluster.sockets.disconnect(self.loop.host, power=False)
                case "fatal":
                    await self.node.fail("no restarts", fatal=True)
                case "failed" if self.survivors.record.hands_over:
                    workers[0].cancel()
                    self.survivors.kill(0)
                    await self._fail_worker()
                    return event
                case _:
                    return event
        return ""

    async def _fail_worker(self) -> None:
        with suppress(RoundOverError):
            await self.node.fail("a worker failed", failed_at=unix_time())

    async def break_world(self) -> None:
        """Makes the collectives of its endless world fail, and ends that. The node is killed, or loses its connections for a moment."""
        world, loop = self.endless_world, self.loop
        if world is None:
            return
        self.survivors.record.broken.add(world.token)
        if self.rng.random() < 0.5:
            loop.pause(DISCONNECT_GRACE_S / 2, suspend=False)
            self.cluster.sockets.disconnect(loop.host, power=False)
            await asyncio.sleep(2 * DISCONNECT_GRACE_S)
        if self.endless_world is world:
            loop.kill()
        await asyncio.sleep(TTL_S)

    def give_notice(self) -> None:
        """As a signal to a worker does."""
        if self._notice is not None:
            self._notice.give("notice")

    # --- the workers -----------------------------------------------------------------------------------------------

    async def _restore(self, world: Round, place: Place) -> range:
        """Returns the steps that are left."""
        job, shared = self.client.rendezvous(place.job), self.collectives
        if self._previous is not None and self._previous.job == place.job and self.rng.random() < 0.3:
            await self._report(self._previous_round, self.client.job(self._previous).progress(1))  # a worker that lives on
        self._previous_round = world.number
        hangs = self.rng.random() < 0.04
        while hangs and not self.calm:  # noqa: ASYNC110 (virtual time passes)
            await asyncio.sleep(POLL_INTERVAL_S)
        rounds = (await job.history()).rounds
        self.survivors.check_deaths(world, rounds)
        faultless = [ended.round for ended in rounds if not _FAULT.search(ended.reason)]
        latest = self._note_checkpoint("restore", await job.latest(), faultless=faultless)
        stayed = await self.survivors.restore(world, place, latest)
        first = 1 + (latest.step if stayed is None else stayed)
        if stayed is None and latest.token and self.rng.random() < 0.2:
            first = self.rng.randrange(first)
            if self.rng.random() < 0.5:
                self._note("discard", latest.step)
                self.survivors.record.discarded.add(latest.step)
                with suppress(QuotaExceededError):  # the only call of a job that a full quota rejects
                    await job.discard(latest.step)
        last = ENDLESS if self.calm else shared.program_steps.setdefault(place.job, self.rng.randint(10, 80))
        steps = shared.steps.setdefault(world.token, range(first, last))
        self.endless_world = world if steps.stop == ENDLESS else None
        return steps

    async def _train(self, world: Round, place: Place, restored: Awaitable[range]) -> str:
        """The program of a worker. Returns finished, stopped or failed. The workers of every third world vote."""
        worker, voted, last = self.client.job(place), False, -1
        preemption = worker.preemption((), vote=None if world.token % 3 else lambda _: voted)
        with suppress(RoundOverError, BarrierFailedError):
            async with worker.steps() as timer, preemption as notice:
                self._notice = notice
                with timer.restoring():
                    steps = await restored
                for step in steps:
                    self._note("answer", step, place)  # what it would answer to a notice now
                    await asyncio.sleep(self.rng.uniform(0.05, 0.15) if steps.stop != ENDLESS else 0.3)
                    voted = await self.collectives.any(world.token, step, world.world_size * place.workers, flag=notice.pending)
                    if steps.stop == ENDLESS and world.rank == 0:
                        await asyncio.sleep(LATE_S)
                    timer.done(step)
                    self.survivors.states[place.worker] = State(world.token, step)
                    self._note("step", step, place)
                    if steps.stop != ENDLESS and place.worker == 0:
                        await self._between_steps(world, worker, step)
                    if saved := step % 10 == 5 or step == steps[-1]:
                        await self._save(world, worker, step)
                    if await notice.stop_at(step):
                        self._note_stop(step, place, voted=not world.token % 3)
                        if saved:  # the checkpoint is whole, so the world may end during the second save
                            self.stopped_in = world.token
                        with timer.saving():
                            await asyncio.sleep(self.rng.choice(SAVE_TIMES_S))
                            await self._save(world, worker, step)
                        self.stopped_in, last = world.token, step
                        break
                stopped = 0 <= last < steps.stop - 1
                if not stopped:
                    self._note("finish", 0, place)
            return "stopped" if stopped else "finished"
        return "failed"

    async def _between_steps(self, world: Round, worker: Worker, step: int) -> None:
        if step % 7 == 3:
            await asyncio.sleep(LATE_S if world.rank == step % world.world_size else 0.0)
            process, name = self.unique(), f"b{step}"
            argument = {"node": self.node.node, "round": world.number, "name": name, "world_size": world.world_size}
            self.recorder.note("invoke", process, "barrier", argument, key=self.node.job)
            await worker.barrier(name, timeout=20.0)
            self.recorder.note("ok", process, "barrier", value=True, key=self.node.job)
        if step % 10 == 8:
            await self._report(world.number, self.node.progress(step))
        if step % 10 == 6 and self.rng.random() < 0.5:
            self._note_checkpoint("latest", await worker.latest())

    async def _save(self, world: Round, worker: Worker, step: int) -> None:
        self._note("saved", step, worker.place)
        await worker.announce(step, "folder", str(world.number), by_worker=True)

    # --- the history -----------------------------------------------------------------------------------------------

    async def _report(self, number: int, report: Awaitable[None]) -> None:
        """Records a report as an action in a round."""
        process, accepted = self.unique(), False
        self.recorder.note("invoke", process, "act", {"node": self.node.node, "round": number}, key=self.node.job)
        with suppress(RoundOverError):
            await report
            accepted = True
        self.recorder.note("ok", process, "act", accepted, key=self.node.job)

    def _note_stop(self, step: int, place: Place, *, voted: bool) -> None:
        """Also records the step that the cluster has chosen, unless the workers have voted instead."""
        self._note("stop", step, place)
        if not voted and (status := self.node.status) is not None and status.token == place.token and status.preemption.agreed:
            self._note("agreed", status.preemption.stop_step, place)

    def _note_checkpoint(self, what: str, found: pb.Checkpoint | None, **more: object) -> pb.Checkpoint:
        latest = found or pb.Checkpoint()
        if is_from_survivor(latest):
            more["by_survivor"] = True
        shards = [[shard.node, shard.worker, int(shard.data)] for shard in latest.shards]
        workers = latest.world_size * self.training_traffic.workers
        self._note(what, latest.step, None, of_round=latest.round, workers=workers, shards=shards, **more)
        return latest

    def _note(self, what: str, step: int, place: Place | None = None, **more: object) -> None:
        node = self.node
        value = {"node": node.node, "worker": place.worker if place else 0, "round": node.round.number if node.round else 0}
        self.recorder.note("receive", node.node, "training", {**value, "what": what, "step": step, **more}, key=node.job)
