"""The handovers of simulated training jobs: workers around the real `Handover`, and what they check.

    two writers     at most one worker of a world is granted the write
    late            a checkpoint that was accepted is known to every later world from its start
    not had         the saved step, and the one that a world continues from, is the state of that worker in that process
    outdated        a state never wins over a later checkpoint
    lost steps      no offer that came in time is better than the chosen one, and an agent does not stop a worker that is needed
    no witness      a node whose lease lives counts as dead only if a collective has failed on another node

Some survivors are some steps behind or in the middle of a step, some die or stay silent, and some write for too long.
Collectives fail when a peer is killed, and in some worlds without a reason.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from raftkv.client import Client
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.handover import Handover
from raftkv.client.jobs.participant import Participant, Round
from raftkv.client.jobs.worker import Place
from raftkv.pb import rendezvous as pb
from raftkv.training.round_end.compat import end_of
from raftkv_chaos.sim.checks.violation import ViolationError

LOCATION = "survivor"
SAVE_TIMEOUT_S = 2.0
ANSWER_TIMEOUT_S = 2.5
WRITE_TIMES_S = (0.0, 0.1, 0.5, 1.5, SAVE_TIMEOUT_S + 0.2)


class State(NamedTuple):
    """What a worker has in memory, or a checkpoint on disk. The later one is greater."""

    origin: int
    step: int


@dataclass(slots=True)
class Offer:
    """What a worker has offered, and when."""

    state: State
    round: int
    lease: int
    counts: bool = False
    """Whether the next round must know it, if the node keeps its lease."""


@dataclass(slots=True)
class JobRecord:
    """The options of a job, and what the checks need to know of all of its nodes."""

    saves: bool
    stays: bool
    writers: dict[int, Place] = field(default_factory=dict)
    """By token."""
    accepted: dict[int, int] = field(default_factory=dict)
    """The steps of the survivors' checkpoints, by token."""
    found: defaultdict[int, list[State]] = field(default_factory=lambda: defaultdict(list))
    """The latest checkpoints that the nodes of a world have read, by token."""
    discarded: set[int] = field(default_factory=set)
    broken: set[int] = field(default_factory=set)
    """The tokens of the worlds whose collectives fail."""
    witnesses: defaultdict[int, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The nodes that have reported that, by round."""

    @property
    def hands_over(self) -> bool:
        """Whether the workers opt in."""
        return self.saves or self.stays

    def check_accepted(self, job: str) -> None:
        """Raises ViolationError if a world has missed a checkpoint of an earlier one."""
        for token, step in self.accepted.items():
            missed = [later for later, found in self.found.items() if later > token and min(found) < State(token, step)]
            if missed and not self.discarded & {step, *(each for other, each in self.accepted.items() if other > token)}:
                raise _violation("late", f"{job}: step {step} of world {token} was accepted, but world {missed[0]} lacked it")


class Survivors:
    """The workers of one process of a node, across its rounds."""

    def __init__(self, client: Client, node: Participant, record: JobRecord, rng: Random) -> None:
        self.record = record
        self.states: dict[int, State] = {}
        """By worker."""
        self._client = client
        self._node = node
        self._rng = rng
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping = asyncio.Event()
        """Set by the launcher: workers that stay answer now, even if the round still runs."""
        self._offers: dict[int, Offer] = {}
        """By worker."""
        self._last_offers: dict[int, Offer] = {}
        """Those of the round before."""
        self._leases: dict[int, int] = {}
        """The node's lease at the start of each of its rounds."""

    # --- the launcher ----------------------------------------------------------------------------------------------

    def begin(self, places: Sequence[Place], training: Sequence[asyncio.Task[str]]) -> None:
        """Starts the part of each worker that waits for the end of the round."""
        self._stopping.clear()
        self._last_offers, self._offers = self._offers, {}
        if self.record.hands_over:
            loop = asyncio.get_running_loop()
            self._tasks = [loop.create_task(self._survive(place, training[place.worker])) for place in places]

    def kill(self, worker: int) -> None:
        """Ends the process of a worker."""
        self._tasks[worker].cancel()
        self.states.pop(worker, None)
        if worker in self._offers:
            self._offers[worker].counts = False

    async def hand_over(self, agent: NodeAgent) -> None:
        """Waits as a launcher does before it stops its workers."""
        if not self._tasks:
            return
        self._stopping.set()
        loop, tasks = asyncio.get_running_loop(), self._tasks
        deadline = loop.time() + ANSWER_TIMEOUT_S

        def running() -> list[int]:
            return [worker for worker, task in enumerate(tasks) if not task.done()]

        kept = await agent.hand_over(running, workers=len(tasks), timeout=ANSWER_TIMEOUT_S)
        status = self._node.status
        if status is not None and status.handover.writer.node == self._node.node and loop.time() < deadline - 0.5:
            writer = status.handover.writer.worker
            if writer in running() and self._node.round is not None and status.handover.token == self._node.round.token:
                raise _violation("lost steps", f"{self._node.node} stops worker {writer}, which is writing")
        for worker, task in enumerate(tasks):
            if task.done() and not task.cancelled():
                task.result()
            if worker not in kept:
                self.kill(worker)

    def end(self) -> None:
        """The launcher leaves the round."""
        for task in self._tasks:
            task.cancel()
        self._tasks = []

    # --- the workers -----------------------------------------------------------------------------------------------

    def _handover(self, place: Place) -> Handover:
        record = self.record
        return self._client.job(place).handover(save_timeout=SAVE_TIMEOUT_S if record.saves else None, stay=record.stays)

    async def _survive(self, place: Place, training: asyncio.Task[str]) -> None:
        """Returns if the worker dies."""
        async with self._handover(place) as handover:
            while not await handover.round_over(timeout=0.1) and not (self.record.stays and self._stopping.is_set()):
                if place.token in self.record.broken and self._node.round is not None:
                    self.record.witnesses[self._node.round.number].add(place.node)
                    await handover.collective_failed()
            await self._stopping.wait()  # so that the launcher finds the outcome of the training as it was
            training.cancel()
            fate = self._rng.choices(("whole", "behind", "torn", "slow", "silent", "dies"), (8, 12, 2, 1, 1, 1))[0]
            if fate == "dies":
                return
            await asyncio.sleep({"slow": self._rng.uniform(0.2, 1.5), "silent": 60.0}.get(fate, 0.0))
            if fate == "behind" and (state := self.states.get(place.worker)) and state.origin == place.token and state.step:
                self.states[place.worker] = state._replace(step=max(0, state.step - self._rng.randint(1, 2)))
            if fate == "torn" or place.worker not in self.states:
                self.states.pop(place.worker, None)
                await handover.decline()
            elif not await self._offer(handover, place, self.states[place.worker]):
                return
            await asyncio.Event().wait()

    async def _offer(self, handover: Handover, place: Place, state: State) -> bool:
        """Returns False if the worker dies while it writes."""
        assert self._node.round is not None, "a worker has a round"
        offer = self._offers[place.worker] = Offer(state, self._node.round.number, self._lease())
        over = handover.over
        if not await handover.offer(state.step, state.origin):
            return True
        offer.counts = over  # otherwise a hang may still be blamed on the worker
        in_time = _seen_by(handover).handover.phase == pb.HandoverStatus.COLLECTING
        if await handover.granted():
            return await self._write(handover, place, state)
        status = _seen_by(handover)
        writer = status.handover.writer
        competes = in_time and status.role == pb.SURVIVOR and status.handover.token == place.token
        if competes and writer.node and State(writer.origin, writer.step) < state:
            raise _violation("lost steps", f"{place} has offered {state} in time, but the writer is {writer}")
        return True

    async def _write(self, handover: Handover, place: Place, state: State) -> bool:
        if (first := self.record.writers.setdefault(place.token, place)) != place:
            raise _violation("two writers", f"{first} and {place}")
        await asyncio.sleep(self._rng.choice(WRITE_TIMES_S))
        if self._rng.random() < 0.1:
            return False
        if await handover.saved(LOCATION, str(state.step)):
            self.record.accepted[place.token] = state.step
            self.record.check_accepted(place.job)
        return True

    async def restore(self, world: Round, place: Place, latest: pb.Checkpoint) -> int | None:
        """Checks what a new world starts from. Returns the step of its furthest survivor, if it has one."""
        record, found = self.record, State(latest.token, latest.step)
        if is_from_survivor(latest) and (latest.token not in record.writers or int(latest.shards[0].data) != latest.step):
            raise _violation("not had", f"{place.job} has the checkpoint {latest}")
        record.found[world.token].append(found)
        record.check_accepted(place.job)
        if not record.stays:
            return None
        offered = {worker: offer.state for worker, offer in self._last_offers.items()}
        async with self._handover(place) as handover:
            furthest = await handover.furthest()
            reopened = "reopened" in _seen_by(handover).reason
        start = found if furthest is None else State(furthest.origin, furthest.step)
        is_here = furthest is not None and furthest.rank == world.rank
        if furthest is not None and is_here and (furthest.node != place.node or offered.get(furthest.worker) != start):
            raise _violation("not had", f"{place} has offered {offered}, but the furthest is {furthest}")
        if start < found and found.origin < world.token:  # a paused node may read that of a later world, which has fenced it
            raise _violation("outdated", f"{place} continues from {start}, but has the checkpoint {found}")
        for offer in self._last_offers.values():
            stayed = offer.counts and (offer.round + 1, offer.lease) == (world.number, self._lease()) and not reopened
            if stayed and offer.state > start and (furthest is not None or not record.discarded):
                raise _violation("lost steps", f"{place} has stayed with {offer.state}, but continues from {start}")
        return None if furthest is None else furthest.step

    def check_deaths(self, world: Round, rounds: Sequence[pb.RoundEnd]) -> None:
        """At the start of a world. `rounds`: the job's history."""
        node, lease = self._node.node, self._lease()
        self._leases[world.number] = lease
        for ended in rounds:
            outlived = ended.round < world.number and lease and self._leases.get(ended.round) == lease
            if (
                outlived
                and (end_of(ended).kind, end_of(ended).node) == (pb.End.DIED, node)
                and not self.record.witnesses[ended.round] - {node}
            ):
                raise _violation("no witness", f"round {ended.round} has ended with '{ended.reason}', but its lease lives")

    def _lease(self) -> int:
        lease = self._node._lease  # another lease shows that the node was cut off
        return 0 if lease is None else lease.id


def is_from_survivor(checkpoint: pb.Checkpoint) -> bool:
    """Whether a handover has written it."""
    return any(shard.location == LOCATION for shard in checkpoint.shards)


def _seen_by(handover: Handover) -> pb.JobStatus:
    status = handover._watch().standing
    assert status is not None, "the cluster has responded"
    return status


def _violation(name: str, text: str) -> ViolationError:
    return ViolationError(f"handover: {name}", text.replace("\n", " "))
