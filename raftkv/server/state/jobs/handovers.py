"""Handovers: the workers that survive the end of a world pass their state on to the next one, so that no step is repeated.

            the world ends,                   all have answered, or time is up;
            and its workers save              the furthest is ahead of the latest checkpoint
    IDLE -----------------------> COLLECTING ------------------------------------------------> WRITING
      ^                               | none is ahead                                             |
      '-------------------------------'<----------------------------------------------------------'
                                          the writer has saved or declined, its node has joined or is gone, or time is up

The next world forms only in IDLE, so it starts from the writer's checkpoint, or that checkpoint is never accepted.
If the workers stay, their offers count until the next world forms, and that world gets the furthest one among its nodes.
The offers of a node end with its membership, so a node that was cut off has none.

A closed connection alone may be a short outage, so a node's lease has a grace period. If a collective has failed on another node as well,
the world cannot go on anyway, and the node is dropped at once. Its lease keeps its time.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple, Self, cast

from raftkv.errors import InvalidArgumentError, RoundOverError
from raftkv.pb.rendezvous import CLOSED, HandOverRequest, HandoverStatus, JobHang, JobTimer
from raftkv.server.state.jobs import history
from raftkv.server.state.jobs.checkpoints import Checkpoints
from raftkv.server.state.jobs.failures import REPORTED, Cause
from raftkv.server.state.jobs.keys import handover_key, offers_key
from raftkv.server.state.jobs.part import Json, Stored, encode
from raftkv.server.state.jobs.progress import Progress
from raftkv.server.state.jobs.rounds import RoundPart, Rounds, World

FIRST_OFFER_MS = 10_000
"""The timeout of COLLECTING for the first offer, unless the time for saving is shorter."""
OTHER_OFFERS_MS = 1000
"""The timeout for further offers. Workers differ by a step at most, which is not worth a longer wait."""

IDLE, COLLECTING, WRITING = HandoverStatus.IDLE, HandoverStatus.COLLECTING, HandoverStatus.WRITING
_STORED = (
    "token", "stay", "save_timeout_ms", "timer", "timer_ms", "offered", "hung", "failed_node", "witness", "writer", "furthest",
)  # fmt: skip


class Offer(NamedTuple):
    """A worker's state. Offers compare as checkpoints do, so a state that a later world has left behind never wins."""

    origin: int
    """The token of the world in which the worker last received or advanced it."""
    step: int


class Survivor(NamedTuple):
    """A worker whose offer was chosen."""

    node: str
    worker: int
    rank: int
    origin: int
    step: int


@dataclass(slots=True)
class NodeOffers:
    """The answers of a node's workers."""

    workers: int = 0
    """0: not known yet."""
    answers: dict[int, Offer | None] = field(default_factory=dict)
    """By worker; None: it has nothing to offer, which is final."""
    blamed: list[int] = field(default_factory=list)
    """Workers that count as failed. Their answer is None."""

    @property
    def complete(self) -> bool:
        return 0 < self.workers <= len(self.answers)

    def row(self) -> Json:
        answers = {str(worker): offer for worker, offer in sorted(self.answers.items())}
        return {"workers": self.workers, "answers": answers, "blamed": self.blamed}

    @classmethod
    def read(cls, row: Json) -> Self:
        answers = {int(worker): None if offer is None else Offer(*offer) for worker, offer in row["answers"].items()}
        return cls(row["workers"], answers, row["blamed"])


@dataclass(slots=True)
class Handover:
    """Of a world whose workers have opted in, until the next world forms."""

    token: int
    stay: bool = False
    save_timeout_ms: int = 0
    """0: no survivor saves."""
    phase: HandoverStatus.Phase = HandoverStatus.IDLE
    timer: int = 0
    """The number of its timer; 0: it is not running."""
    timer_ms: int = 0
    offered: bool = False
    """Whether an offer has arrived while COLLECTING."""
    hung: bool = False
    """Whether a hang has ended the world."""
    failed_node: str = ""
    """A node that has reported its own failure, without naming a worker."""
    witness: str = ""
    """The first node whose worker has reported a failed collective while the world ran."""
    writer: Survivor | None = None
    """Set while WRITING."""
    furthest: Survivor | None = None
    """Of the world before, with its rank in this one."""
    nodes: dict[str, NodeOffers] = field(default_factory=dict)
    """Only members of the job; each has a row of its own."""
    unanswered: set[str] = field(default_factory=set)
    """The nodes that COLLECTING waits for; empty in other phases. Not stored."""

    @property
    def timer_subject(self) -> str:
        """One entry may start the timers of two phases. They must differ, or the leader would end the second at the time of the first."""
        return "" if self.writer is None else self.writer.node

    def await_answers(self, awaited: Iterable[str]) -> None:
        """Derives `unanswered` from the survivors that have not joined again."""
        answered = {node for node, offers in self.nodes.items() if offers.complete}
        self.unanswered = set(awaited) - answered - {self.failed_node}

    def row(self) -> Json:
        return {name: getattr(self, name) for name in _STORED} | {"phase": HandoverStatus.Phase.Name(self.phase)}

    @classmethod
    def read(cls, row: Json) -> Self:
        handover = cls(**{name: row[name] for name in _STORED})
        handover.phase = cast("HandoverStatus.Phase", HandoverStatus.Phase.Value(row["phase"]))
        handover.writer = None if row["writer"] is None else Survivor(*row["writer"])
        handover.furthest = None if row["furthest"] is None else Survivor(*row["furthest"])
        return handover


class Handovers(RoundPart):
    """The handover of a job. After `apply` and `expire`, the state machine considers the open round."""

    def __init__(self, rounds: Rounds, progress: Progress, checkpoints: Checkpoints, stored: Stored) -> None:
        super().__init__(rounds)
        self._progress, self._checkpoints = progress, checkpoints
        self.current = next((Handover.read(row) for _, row in stored.rows("handover")), None)
        if self.current is not None:
            self.current.nodes = {node: NodeOffers.read(row) for node, row in stored.rows("offers")}
            if self.current.phase == COLLECTING:
                self.current.await_answers(self._nodes.awaited)

    # --- requests --------------------------------------------------------------------------------------------------

    def apply(self, request: HandOverRequest) -> None:
        """Applies a worker's request, which may be a repetition.

        Raises:
            RoundOverError: it is too late, or the node is no survivor of that world.
            InvalidArgumentError: the workers of the node differ in their number.
        """
        if request.kind == HandOverRequest.SAVED and self._checkpoints.is_from_survivor(request):
            return
        if not self._takes_part(request.node, request.token):
            raise RoundOverError
        if request.kind == HandOverRequest.OPT_IN:
            self._opt_in(request)
        elif self.current is None:
            raise RoundOverError
        elif request.kind == HandOverRequest.SAVED:
            self._saved(self.current, request)
        elif request.kind == HandOverRequest.COLLECTIVE_FAILED:
            self._collective_failed(self.current, request.node)
        else:
            self._answer(self.current, request)

    def _opt_in(self, request: HandOverRequest) -> None:
        if not self._rounds.token:
            raise RoundOverError
        handover = self.current or Handover(self._rounds.token)
        if request.stay > handover.stay or request.timeout_ms > handover.save_timeout_ms:
            handover.stay |= request.stay
            handover.save_timeout_ms = max(handover.save_timeout_ms, request.timeout_ms)
            self.current = handover
            self._write(handover)

    def _collective_failed(self, handover: Handover, node: str) -> None:
        if self._rounds.token and not handover.witness:
            handover.witness = node
            self._writer.put(handover_key(self.name), encode(handover.row()))

    def _answer(self, handover: Handover, request: HandOverRequest) -> None:
        node, workers = request.node, max(1, request.workers)
        offers = handover.nodes.get(node) or NodeOffers()
        if offers.workers not in {0, workers}:
            raise InvalidArgumentError(f"raftkv: {node} has answered for {offers.workers} workers, not {workers}")
        offer, latest = Offer(request.origin or request.token, request.step), self._latest_checkpoint()
        declines = request.kind == HandOverRequest.DECLINE or node == handover.failed_node
        answers: dict[int, Offer | None] = {}
        for worker in (request.worker, *request.others):
            before = offers.answers.get(worker, offer)
            if declines or before is None:
                answers[worker] = None
            elif self._rounds.token and not handover.stay:
                raise InvalidArgumentError("raftkv: a worker that does not stay offers its state after the end of its round")
            else:
                best = max(offer, before)  # a late copy of an earlier offer changes nothing
                answers[worker] = best if best >= latest else None
        offers.answers.update(answers)
        offers.workers = workers
        if offers.complete:
            handover.unanswered.discard(node)
        self._write_offers(handover, node, offers)
        if handover.phase == COLLECTING and any(answers.values()) and not handover.offered:
            handover.offered = True
            self._start(handover, min(OTHER_OFFERS_MS, handover.timer_ms))
            self._writer.put(handover_key(self.name), encode(handover.row()))

    def _saved(self, handover: Handover, request: HandOverRequest) -> None:
        if (writer := handover.writer) is None or not self.completes_write(request):
            raise RoundOverError
        self._checkpoints.add_from_survivor(request)
        self._progress.record_survivor(writer.step, handover.token, hung=handover.hung)
        self._put_head()
        self._finish(handover, f"{writer.node} saved step {writer.step}")

    # --- from the end of a world to the next one -------------------------------------------------------------------

    def blame(self, suspects: Sequence[JobHang.Suspect]) -> None:
        """A hang is about to end the world."""
        handover, world = self.current, self._rounds.world
        if handover is None or world is None:
            return
        handover.hung = True
        for suspect in suspects:
            rank, worker = suspect.rank, suspect.worker
            if rank < len(world.nodes) and (node := world.nodes[rank]) in self._nodes.members:
                offers = handover.nodes.get(node) or NodeOffers()
                offers.answers[worker] = None
                offers.blamed.append(worker)
                self._write_offers(handover, node, offers)

    def end_world(self, cause: Cause | None, *, was_planned: bool) -> None:
        """The next round has opened. A planned stop has its own checkpoint, unless a failure has ended it."""
        handover = self.current
        if handover is None:
            return
        if cause is not None and cause.kind == REPORTED and cause.node:
            handover.failed_node = cause.node
            self.forget(cause.node)
        if handover.save_timeout_ms and not (was_planned and cause is None):
            handover.phase = COLLECTING
            handover.await_answers(self._nodes.awaited)
            self._start(handover, min(FIRST_OFFER_MS, handover.save_timeout_ms))
        self._write(handover)

    def holds_round(self) -> bool:
        """Moves on if there is nothing left to wait for. Returns whether the open round must not form yet."""
        handover = self.current
        if handover is None:
            return False
        if handover.phase == COLLECTING and not handover.unanswered:
            self._grant(handover)
        if (writer := handover.writer) is not None and (
            writer.node not in self._nodes.awaited or handover.nodes[writer.node].answers[writer.worker] is None
        ):
            self._finish(handover, f"{writer.node} did not save step {writer.step}")
        return handover.phase != IDLE

    def expire(self) -> None:
        """The time for the offers or for the write has passed."""
        handover = self.current
        assert handover is not None, "a timer ends with its handover"
        if (writer := handover.writer) is None:
            self._grant(handover)
        else:
            self._finish(handover, f"{writer.node} did not save step {writer.step} within {handover.timer_ms / 1000:g} s")

    def _grant(self, handover: Handover) -> None:
        handover.unanswered.clear()
        furthest = self._furthest(handover, self._nodes.awaited, self._rounds.last.ranks)
        if furthest is None or (self._checkpoints.complete and furthest.step == self._latest_checkpoint().step):
            self._finish(handover, "no survivor had a state to save")
            return
        self.disarm()
        handover.phase, handover.writer = WRITING, furthest
        self._start(handover, handover.save_timeout_ms)
        self._write(handover)

    def _finish(self, handover: Handover, outcome: str) -> None:
        self.disarm()
        handover.phase, handover.writer = IDLE, None
        history.record_handover(self._rounds, outcome)
        self._write(handover)

    def begin_world(self, world: World) -> None:
        """A world is about to replace the last one."""
        handover = self.current
        if handover is None:
            return
        assert handover.phase == IDLE, "a world formed during a handover"
        furthest = self._furthest(handover, world.ranks, world.ranks) if handover.stay else None
        self.clear()
        if furthest is not None:
            self._progress.record_survivor(furthest.step, handover.token, hung=handover.hung)
            history.record_handover(self._rounds, f"{furthest.node} stayed with step {furthest.step}")
            # This world may end before its workers opt in, while the survivors still have the state.
            self.current = Handover(world.token, stay=True, furthest=furthest)
            self._write(self.current)

    def stop_awaiting(self, node: str) -> None:
        """A node has stopped its workers, so no more answers come from it."""
        if self.current is not None:
            self.current.unanswered.discard(node)

    def forget(self, node: str) -> None:
        """Drops the offers of a node."""
        self.stop_awaiting(node)
        if self.current is not None and self.current.nodes.pop(node, None) is not None:
            self._writer.delete(offers_key(self.name, node))

    def clear(self) -> None:
        """Drops a job's handover."""
        if self.current is not None:
            self.disarm()
            for node in sorted(self.current.nodes):
                self.forget(node)
            self._writer.delete(handover_key(self.name))
            self.current = None

    # --- timers and rows -------------------------------------------------------------------------------------------

    def disarm(self) -> None:
        """Cancels the timer."""
        if self.current is not None:
            self._disarm(JobTimer.HANDOVER, self.current.timer, self.current.timer_subject)
            self.current.timer = 0

    def resume(self) -> None:
        """Starts the timer of a job that was read from the storage."""
        if self.current is not None and self.current.timer:
            self._arm(JobTimer.HANDOVER, self.current.timer, self.current.timer_ms, self.current.timer_subject)

    def _start(self, handover: Handover, duration_ms: int) -> None:
        self.disarm()
        handover.timer, handover.timer_ms = self._writer.revision, duration_ms
        self._arm(JobTimer.HANDOVER, handover.timer, duration_ms, handover.timer_subject)

    def _write(self, handover: Handover) -> None:
        self._writer.put(handover_key(self.name), encode(handover.row()))
        self.notify_all()

    def _write_offers(self, handover: Handover, node: str, offers: NodeOffers) -> None:
        handover.nodes[node] = offers
        self._writer.put(offers_key(self.name, node), encode(offers.row()))
        self.notify(node)

    # --- queries ---------------------------------------------------------------------------------------------------

    def changes_nothing(self, request: HandOverRequest) -> bool:
        """Whether a request needs no log entry. It has no effect in any later state either, so a member that lags may decide that."""
        handover = self.current
        if handover is None or not self._takes_part(request.node, request.token):
            return False
        if request.kind == HandOverRequest.OPT_IN:
            return bool(self._rounds.token) and request.stay <= handover.stay and request.timeout_ms <= handover.save_timeout_ms
        return request.kind == HandOverRequest.COLLECTIVE_FAILED and bool(handover.witness or not self._rounds.token)

    def completes_write(self, request: HandOverRequest) -> bool:
        """Whether a request announces the checkpoint that the handover waits for."""
        writer = None if self.current is None else self.current.writer
        if writer is None or request.kind != HandOverRequest.SAVED or not self._takes_part(request.node, request.token):
            return False
        return (writer.node, writer.worker, writer.step) == (request.node, request.worker, request.step)

    def _takes_part(self, node: str, token: int) -> bool:
        """Whether this is the job's last world, and the node has been a member ever since it formed."""
        member = self._nodes.members.get(node)
        if (
            member is None
            or self._rounds.phase == CLOSED
            or self._rounds.last_token != token
            or node not in self._rounds.last.ranks
        ):
            return False
        return node not in self._nodes.ready or member.survivor

    def _latest_checkpoint(self) -> Offer:
        return Offer(*max(map(attrgetter("token", "step"), self._checkpoints.complete.values()), default=(0, 0)))

    def _furthest(self, handover: Handover, among: Container[str], ranks: Mapping[str, int]) -> Survivor | None:
        """The worker with the best offer that is not behind the latest checkpoint; of several, the first by rank."""
        latest = self._latest_checkpoint()
        survivors = [
            Survivor(node, worker, ranks[node], offer.origin, offer.step)
            for node, offers in handover.nodes.items()
            for worker, offer in offers.answers.items()
            if node in among and offer is not None and offer >= latest
        ]
        return max(survivors, key=lambda each: (each.origin, each.step, -each.rank, -each.worker), default=None)
