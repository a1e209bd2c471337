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

from collections.abc import Container, Mapping, Sequence
from operator import attrgetter

from raftkv.errors import InvalidArgumentError, RoundOverError
from raftkv.pb.rendezvous import CLOSED, HandOverRequest, HandoverStatus, JobHang, JobTimer
from raftkv.server.state.jobs import history
from raftkv.server.state.jobs.checkpoints import Checkpoints
from raftkv.server.state.jobs.job import REPORTED, Job, World, encode
from raftkv.server.state.jobs.keys import handover_key, head_key, offers_key
from raftkv.server.state.jobs.offers import Handover, NodeOffers, Offer, Survivor
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.writer import JobWriter

FIRST_OFFER_MS = 10_000
"""The timeout of COLLECTING for the first offer, unless the time for saving is shorter."""
OTHER_OFFERS_MS = 1000
"""The timeout for further offers. Workers differ by a step at most, which is not worth a longer wait."""

IDLE, COLLECTING, WRITING = HandoverStatus.IDLE, HandoverStatus.COLLECTING, HandoverStatus.WRITING


class Handovers:
    """Changes the handovers of jobs. After `apply` and `expire`, the state machine considers the open round."""

    def __init__(
        self,
        writer: JobWriter,
        timers: Timers,
        checkpoints: Checkpoints,
        moved: dict[str, Job],
        affected: dict[tuple[str, str], None],
    ) -> None:
        """`moved`, `affected`: those of the state machine."""
        self._writer = writer
        self._timers = timers
        self._checkpoints = checkpoints
        self._moved = moved
        self._affected = affected

    # --- requests --------------------------------------------------------------------------------------------------

    def apply(self, job: Job, request: HandOverRequest) -> None:
        """Applies a worker's request, which may be a repetition.

        Raises:
            RoundOverError: it is too late, or the node is no survivor of that world.
            InvalidArgumentError: the workers of the node differ in their number.
        """
        if request.kind == HandOverRequest.SAVED and self._checkpoints.is_from_survivor(job, request):
            return
        if not _takes_part(job, request.node, request.token):
            raise RoundOverError
        if request.kind == HandOverRequest.OPT_IN:
            self._opt_in(job, request)
        elif job.handover is None:
            raise RoundOverError
        elif request.kind == HandOverRequest.SAVED:
            self._saved(job, job.handover, request)
        elif request.kind == HandOverRequest.COLLECTIVE_FAILED:
            self._collective_failed(job, job.handover, request.node)
        else:
            self._answer(job, job.handover, request)

    def _opt_in(self, job: Job, request: HandOverRequest) -> None:
        if not job.token:
            raise RoundOverError
        handover = job.handover or Handover(job.token)
        if request.stay > handover.stay or request.timeout_ms > handover.save_timeout_ms:
            handover.stay |= request.stay
            handover.save_timeout_ms = max(handover.save_timeout_ms, request.timeout_ms)
            job.handover = handover
            self._write(job, handover)

    def _collective_failed(self, job: Job, handover: Handover, node: str) -> None:
        if job.token and not handover.witness:
            handover.witness = node
            self._writer.put(handover_key(job.name), encode(handover.row()))

    def _answer(self, job: Job, handover: Handover, request: HandOverRequest) -> None:
        node, workers = request.node, max(1, request.workers)
        offers = handover.nodes.get(node) or NodeOffers()
        if offers.workers not in {0, workers}:
            raise InvalidArgumentError(f"raftkv: {node} has answered for {offers.workers} workers, not {workers}")
        offer, latest = Offer(request.origin or request.token, request.step), _latest_checkpoint(job)
        declines = request.kind == HandOverRequest.DECLINE or node == handover.failed_node
        answers: dict[int, Offer | None] = {}
        for worker in (request.worker, *request.others):
            before = offers.answers.get(worker, offer)
            if declines or before is None:
                answers[worker] = None
            elif job.token and not handover.stay:
                raise InvalidArgumentError("raftkv: a worker that does not stay offers its state after the end of its round")
            else:
                best = max(offer, before)  # a late copy of an earlier offer changes nothing
                answers[worker] = best if best >= latest else None
        offers.answers.update(answers)
        offers.workers = workers
        if offers.complete:
            handover.unanswered.discard(node)
        self._write_offers(job, handover, node, offers)
        if handover.phase == COLLECTING and any(answers.values()) and not handover.offered:
            handover.offered = True
            self._arm(job, handover, min(OTHER_OFFERS_MS, handover.timer_ms))
            self._writer.put(handover_key(job.name), encode(handover.row()))

    def _saved(self, job: Job, handover: Handover, request: HandOverRequest) -> None:
        if (writer := handover.writer) is None or not completes_write(job, request):
            raise RoundOverError
        self._checkpoints.add_from_survivor(job, request)
        self._count_progress(job, handover, writer.step)
        self._writer.put(head_key(job.name), encode(job.row()))
        self._finish(job, handover, f"{writer.node} saved step {writer.step}")

    # --- from the end of a world to the next one -------------------------------------------------------------------

    def blame(self, job: Job, suspects: Sequence[JobHang.Suspect]) -> None:
        """A hang is about to end the world."""
        handover, world = job.handover, job.world
        if handover is None or world is None:
            return
        handover.hung = True
        for suspect in suspects:
            rank, worker = suspect.rank, suspect.worker
            if rank < len(world.nodes) and (node := world.nodes[rank]) in job.members:
                offers = handover.nodes.get(node) or NodeOffers()
                offers.answers[worker] = None
                offers.blamed.append(worker)
                self._write_offers(job, handover, node, offers)

    def end_world(self, job: Job) -> None:
        """The next round has opened. A planned stop has its own checkpoint, unless a failure has ended it."""
        handover, cause = job.handover, job.cause
        if handover is None:
            return
        if cause is not None and cause.kind == REPORTED and cause.node:
            handover.failed_node = cause.node
            self.forget(job, cause.node)
        if handover.save_timeout_ms and not (job.planned_stop and cause is None):
            handover.phase = COLLECTING
            handover.await_answers(job.awaited)
            self._arm(job, handover, min(FIRST_OFFER_MS, handover.save_timeout_ms))
        self._write(job, handover)

    def holds_round(self, job: Job) -> bool:
        """Moves on if there is nothing left to wait for. Returns whether the open round must not form yet."""
        handover = job.handover
        if handover is None:
            return False
        if handover.phase == COLLECTING and not handover.unanswered:
            self._grant(job, handover)
        if (writer := handover.writer) is not None and (
            writer.node not in job.awaited or handover.nodes[writer.node].answers[writer.worker] is None
        ):
            self._finish(job, handover, f"{writer.node} did not save step {writer.step}")
        return handover.phase != IDLE

    def expire(self, job: Job) -> None:
        """The time for the offers or for the write has passed."""
        handover = job.handover
        assert handover is not None, "a timer ends with its handover"
        if (writer := handover.writer) is None:
            self._grant(job, handover)
        else:
            self._finish(job, handover, f"{writer.node} did not save step {writer.step} within {handover.timer_ms / 1000:g} s")

    def _grant(self, job: Job, handover: Handover) -> None:
        handover.unanswered.clear()
        furthest = _furthest(job, handover, job.awaited, job.last.ranks)
        if furthest is None or (job.checkpoints and furthest.step == _latest_checkpoint(job).step):
            self._finish(job, handover, "no survivor had a state to save")
            return
        self.disarm(job)
        handover.phase, handover.writer = WRITING, furthest
        self._arm(job, handover, handover.save_timeout_ms)
        self._write(job, handover)

    def _finish(self, job: Job, handover: Handover, outcome: str) -> None:
        self.disarm(job)
        handover.phase, handover.writer = IDLE, None
        history.record_handover(self._writer, job, outcome)
        self._write(job, handover)

    def begin_world(self, job: Job, world: World) -> None:
        """A world is about to replace the last one."""
        handover = job.handover
        if handover is None:
            return
        assert handover.phase == IDLE, "a world formed during a handover"
        furthest = _furthest(job, handover, world.ranks, world.ranks) if handover.stay else None
        self.clear(job)
        if furthest is not None:
            self._count_progress(job, handover, furthest.step)
            history.record_handover(self._writer, job, f"{furthest.node} stayed with step {furthest.step}")
            # This world may end before its workers opt in, while the survivors still have the state.
            job.handover = Handover(world.token, stay=True, furthest=furthest)
            self._write(job, job.handover)

    @staticmethod
    def _count_progress(job: Job, handover: Handover, step: int) -> None:
        """The step of a survivor counts for the limits as if it had been reported before the world ended."""
        if step > job.step:
            job.step, job.idle_rounds, job.hangs = step, 0, int(handover.hung)
            job.proven_token = max(job.proven_token, handover.token)

    @staticmethod
    def stop_awaiting(job: Job, node: str) -> None:
        """A node has stopped its workers, so no more answers come from it."""
        if job.handover is not None:
            job.handover.unanswered.discard(node)

    def forget(self, job: Job, node: str) -> None:
        """Drops the offers of a node."""
        self.stop_awaiting(job, node)
        if job.handover is not None and job.handover.nodes.pop(node, None) is not None:
            self._writer.delete(offers_key(job.name, node))

    def clear(self, job: Job) -> None:
        """Drops a job's handover."""
        if job.handover is not None:
            self.disarm(job)
            for node in sorted(job.handover.nodes):
                self.forget(job, node)
            self._writer.delete(handover_key(job.name))
            job.handover = None

    # --- timers and rows -------------------------------------------------------------------------------------------

    def disarm(self, job: Job) -> None:
        """Cancels the timer."""
        if job.handover is not None:
            self._timers.disarm(_timer(job, job.handover))
            job.handover.timer = 0

    def resume(self, job: Job) -> None:
        """Starts the timer of a job that was read from the storage."""
        if job.handover is not None and job.handover.timer:
            self._timers.arm(_timer(job, job.handover), job.handover.timer_ms)

    def _arm(self, job: Job, handover: Handover, duration_ms: int) -> None:
        self.disarm(job)
        handover.timer, handover.timer_ms = self._writer.revision, duration_ms
        self._timers.arm(_timer(job, handover), duration_ms)

    def _write(self, job: Job, handover: Handover) -> None:
        self._writer.put(handover_key(job.name), encode(handover.row()))
        self._moved[job.name] = job

    def _write_offers(self, job: Job, handover: Handover, node: str, offers: NodeOffers) -> None:
        handover.nodes[node] = offers
        self._writer.put(offers_key(job.name, node), encode(offers.row()))
        self._affected[job.name, node] = None


def changes_nothing(job: Job, request: HandOverRequest) -> bool:
    """Whether a request needs no log entry. It has no effect in any later state either, so a member that lags may decide that."""
    handover = job.handover
    if handover is None or not _takes_part(job, request.node, request.token):
        return False
    if request.kind == HandOverRequest.OPT_IN:
        return bool(job.token) and request.stay <= handover.stay and request.timeout_ms <= handover.save_timeout_ms
    return request.kind == HandOverRequest.COLLECTIVE_FAILED and bool(handover.witness or not job.token)


def completes_write(job: Job, request: HandOverRequest) -> bool:
    """Whether a request announces the checkpoint that the handover waits for."""
    writer = None if job.handover is None else job.handover.writer
    if writer is None or request.kind != HandOverRequest.SAVED or not _takes_part(job, request.node, request.token):
        return False
    return (writer.node, writer.worker, writer.step) == (request.node, request.worker, request.step)


def is_suspect(job: Job, node: str) -> bool:
    """Whether a node of the running world counts as dead as soon as its connection has closed."""
    witness = "" if job.handover is None else job.handover.witness
    return witness not in {"", node} and job.works(node) and node in job.members and node not in job.ready


def _timer(job: Job, handover: Handover) -> Timer:
    """One entry may start the timers of two phases. They must differ, or the leader would end the second at the time of the first."""
    return Timer(job.name, JobTimer.HANDOVER, "" if handover.writer is None else handover.writer.node, handover.timer)


def _takes_part(job: Job, node: str, token: int) -> bool:
    """Whether this is the job's last world, and the node has been a member ever since it formed."""
    member = job.members.get(node)
    if member is None or job.phase == CLOSED or job.last_token != token or node not in job.last.ranks:
        return False
    return node not in job.ready or member.survivor


def _latest_checkpoint(job: Job) -> Offer:
    return Offer(*max(map(attrgetter("token", "step"), job.checkpoints.values()), default=(0, 0)))


def _furthest(job: Job, handover: Handover, among: Container[str], ranks: Mapping[str, int]) -> Survivor | None:
    """The worker with the best offer that is not behind the latest checkpoint; of several, the first by rank."""
    latest = _latest_checkpoint(job)
    survivors = [
        Survivor(node, worker, ranks[node], offer.origin, offer.step)
        for node, offers in handover.nodes.items()
        for worker, offer in offers.answers.items()
        if node in among and offer is not None and offer >= latest
    ]
    return max(survivors, key=lambda each: (each.origin, each.step, -each.rank, -each.worker), default=None)
