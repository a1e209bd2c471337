"""The workers of a job's world that send heartbeats: their median, stragglers and hangs.

    section     a worker hangs after
    STARTUP     startup_timeout_ms, from the forming of the world, and again from the end of RESTORING
    RESTORING   restore_timeout_ms
    STEP        hang_timeout_ms without a new step, or hang_factor times its step time if that is shorter. The second limit is at
                least a few heartbeat intervals, and does not apply to paused workers
    SAVING      save_timeout_ms, or else hang_timeout_ms
    UNWATCHED   never

While a worker saves or restores under a limit, the time of the others does not count, because they may be waiting for it.
A pause does the same for the workers that are not paused. A pause or a save without a limit does so while its heartbeats arrive.
While a stalled agent holds a change of a worker, no time counts. That lasts at most until the node's lease expires.

The leader learns of a step up to one heartbeat interval late, so by its own clock a limit passes that much later. Heartbeats therefore
carry the age of the step, and the worker that reaches its limit first sends one at that moment. For the same reason a step or
section may have ended since the last heartbeat, so the time after that counts only once the next one is late.
"""

from collections.abc import Callable, Container, Iterable
from heapq import nsmallest
from math import ceil, inf
from statistics import median

from raftkv.pb.rendezvous import (
    RESTORING,
    SAVING,
    STARTUP,
    STEP,
    UNWATCHED,
    HeartbeatRequest,
    HeartbeatResponse,
    JobSettings,
    JobSteps,
)
from raftkv.server.stragglers.worker import STRAGGLER_SCORE, WorkerHeartbeats

HEARTBEAT_MS = 1000
HEARTBEATS_PER_MS = 2
"""Limits the heartbeats of one job: larger jobs get a longer interval."""
MAX_RELAYED_MS = 5000
"""Above this interval, the heartbeats that an agent sends together count as one."""
MIN_HANG_INTERVALS = 3
"""A hang lasts at least this many heartbeat intervals before it is reported."""
LATE_INTERVALS = 1.5
"""A heartbeat is late after so many intervals."""
MAX_STACKS = 64
"""Different stacks that are kept for a job."""

Key = tuple[str, int]
"""Node, and number of the worker on it."""


class JobHeartbeats:
    """Heartbeat state of one world."""

    def __init__(self, now: float, token: int = 0) -> None:
        self.token = token
        """The world that the workers are in; 0: none is running."""
        self.workers: dict[Key, WorkerHeartbeats] = {}
        self._senders: set[Key] = set()
        """The workers that send their own heartbeats, and one for each agent that sends those of its workers."""
        self.again_ms = HEARTBEAT_MS
        """The heartbeat interval."""
        self.median_s = 0.0
        """Median of the workers' work_s, as of the last `evaluate`."""
        self.hung: list[WorkerHeartbeats] = []
        """Hung workers as of the last `evaluate`, the lowest step first."""
        self.overdue = False
        """Whether a heartbeat has shown a new hang since the last `evaluate`."""
        self._next_limit_at = now
        """When the worker whose heartbeat is requested early reaches its limit."""
        self._summary = JobSteps()
        self.settings = JobSettings()
        """As of the last `evaluate`."""
        self.began_at = now
        """When the world formed, as far as this leader knows."""
        self.started = False
        """Whether a worker has got through its start-up."""
        self.left_at: float | None = None
        """Set while that is only known from workers that have left their loops without a step: when the first one did."""
        self.highest_step = 0
        self.stepped_at = now
        """When a worker first reported that step."""
        self._restoring: set[Key] = set()
        self._excused_at = now
        """The last time at which a worker was saving or restoring under a limit."""
        self._paused_at = now
        """The last time at which a worker was paused, or saving without a limit."""
        self._awaiting_agent: set[WorkerHeartbeats] = set()
        self._stalled_at = now
        """The last time at which a worker was waiting for its stalled agent."""
        self._stacks_until = now
        self._stacks: dict[str, str] = {}
        """One copy of each: most workers have the same."""

    @property
    def restoring(self) -> bool:
        """Whether a worker is restoring a checkpoint."""
        return bool(self._restoring)

    def record(
        self, request: HeartbeatRequest, now: float, response: HeartbeatResponse | None = None, *, relayed: bool = False
    ) -> HeartbeatResponse:
        """Records a heartbeat of a worker in this world. Fills and returns the response. `relayed`: its agent has sent it."""
        key = request.node, request.worker
        worker = self.workers.get(key)
        if worker is None:
            worker = self.workers[key] = WorkerHeartbeats(request, now)
            if request.section == STARTUP:
                worker.step_changed_at = self.began_at
            self._senders.add((worker.node, 0) if relayed else key)
            by_workers_ms = min(MAX_RELAYED_MS, len(self.workers) // HEARTBEATS_PER_MS)
            self.again_ms = max(HEARTBEAT_MS, by_workers_ms, len(self._senders) // HEARTBEATS_PER_MS)
        if not 0 < request.sent_at_us < worker.sent_at_us:  # a stalled agent delivers it after the worker has bypassed it
            self._update(key, worker, request, now)
        if response is None:
            response = HeartbeatResponse()
        response.send_stack = now < self._stacks_until
        response.again_ms = self.again_ms if worker.step_changed_at == now else self._watch_limit(worker, now)
        response.relative_score = worker.relative_score(self.median_s or worker.work_s)
        response.individual_score = worker.individual_score
        worker.fill_memory(response.memory)
        return response

    def _update(self, key: Key, worker: WorkerHeartbeats, request: HeartbeatRequest, now: float) -> None:
        worker.record(request, now)
        if _awaits_agent(request):
            self._awaiting_agent.add(worker)
            return
        self._awaiting_agent.discard(worker)
        if worker.section == RESTORING:
            self._restoring.add(key)
        else:
            self._restoring.discard(key)
        if worker.step or worker.section in {STEP, UNWATCHED}:
            if worker.step or worker.section == STEP:
                self.left_at = None
            elif not self.started:
                self.left_at = now
            self.started = True
            if worker.step > self.highest_step:
                self.highest_step, self.stepped_at = worker.step, now
        self._take_stack(worker, request, now)

    def _watch_limit(self, worker: WorkerHeartbeats, now: float) -> int:
        """For a worker that stands still. Returns the milliseconds until its next heartbeat."""
        left_s = self._left_s(worker, self.settings)
        if left_s < 0:
            self.overdue = not self.hung
        elif 1000 * left_s < self.again_ms and not now < self._next_limit_at <= now + left_s:
            self._next_limit_at = now + left_s
            return ceil(1000 * left_s) + 1
        return self.again_ms

    def _left_s(self, worker: WorkerHeartbeats, settings: JobSettings) -> float:
        """Of the limit for its step, as of its last heartbeat. A short limit leaves the time in which stacks are collected."""
        if worker.section != STEP:
            return inf
        limit_s = max(self._timeout_s(worker, settings), MIN_HANG_INTERVALS * self.again_ms / 1000)
        return limit_s - min(worker.still_s, worker.last_heartbeat_at - self._excused_until(worker))

    def _take_stack(self, worker: WorkerHeartbeats, request: HeartbeatRequest, now: float) -> None:
        """Stacks are collected before a limit passes, so that they delay no restart."""
        ahead_s, still_s = MIN_HANG_INTERVALS * self.again_ms / 1000, now - worker.step_changed_at
        if still_s and still_s + ahead_s > self._timeout_s(worker, self.settings):
            self._stacks_until = now + ahead_s
        if request.stack and len(self._stacks) < MAX_STACKS:
            self._stacks.setdefault(request.stack, request.stack)
        worker.stack, worker.in_collective = self._stacks.get(request.stack, ""), request.in_collective
        worker.may_wait_for_device = request.may_wait_for_device

    def evaluate(self, settings: JobSettings, now: float, done: Container[str] = ()) -> None:
        """Drops the workers of nodes in `done`, and recomputes median, stragglers and hangs of the others."""
        if done:
            self.workers = {key: worker for key, worker in self.workers.items() if key[0] not in done}
        workers = list(self.workers.values())
        self.settings = settings
        if self._stacks:
            self._stacks = {worker.stack: worker.stack for worker in workers if worker.stack}
        times = [worker.work_s for worker in workers if worker.work_s and not worker.paused]
        self.median_s = median(times) if times else 0.0
        self.hung, self.overdue = self._hung(settings, now, workers), False
        steps = [worker.step for worker in workers]
        step_times = [worker.step_s for worker in workers if worker.step_s]
        self._summary = JobSteps(
            workers=len(workers),
            lowest_step=min(steps, default=0),
            highest_step=max(steps, default=0),
            step_seconds=median(step_times) if step_times else 0.0,
            stragglers=sum(worker.straggles(self.median_s) for worker in workers if self._may_straggle(worker)),
            hung=len(self.hung),
        )

    def _may_straggle(self, worker: WorkerHeartbeats) -> bool:
        """Excludes nearly all workers with a cheap check, so that `straggles` runs for few."""
        slow_s = STRAGGLER_SCORE * worker.work_s
        return slow_s > self.median_s or slow_s > worker.usual_s

    def _hung(self, settings: JobSettings, now: float, workers: list[WorkerHeartbeats]) -> list[WorkerHeartbeats]:
        shortest_s = min(MIN_HANG_INTERVALS * self.again_ms, settings.hang_timeout_ms or inf) / 1000
        limited = {section for section in (STARTUP, RESTORING, SAVING) if _section_timeout_ms(section, settings)}
        steps_are_limited = settings.hang_timeout_ms or settings.hang_factor
        still = [
            each
            for each in (workers if limited or steps_are_limited else ())
            if each.section in limited or (each.section == STEP and max(now - each.step_changed_at, each.still_s) > shortest_s)
        ]
        limits = [(worker, limit_s) for worker in still if (limit_s := self._timeout_s(worker, settings)) < inf]
        if any(worker.section in {SAVING, RESTORING} for worker, _ in limits):
            self._excused_at = now
        paused = (each for each in workers if each.paused and each.section == STEP)
        if any(settings.hang_timeout_ms or not self.is_late(worker, now) for worker in paused):
            self._paused_at = now
        if SAVING not in limited and any(each.section == SAVING and not self.is_late(each, now) for each in workers):
            self._paused_at = now
        if not all(self.is_late(worker, now) for worker in self._awaiting_agent):
            self._excused_at = self._stalled_at = now
        hung = [
            worker
            for worker, limit_s in limits
            if (now if self.is_late(worker, now) else worker.last_heartbeat_at) - self._counted_from(worker) > limit_s
            or self._left_s(worker, settings) < 0
        ]
        return sorted(hung, key=lambda worker: (worker.step, worker.step_changed_at, worker.node, worker.worker))

    def is_late(self, worker: WorkerHeartbeats, now: float) -> bool:
        """Whether its next heartbeat should have arrived."""
        return now - worker.last_heartbeat_at > LATE_INTERVALS * self.again_ms / 1000

    def unexcused_for(self, worker: WorkerHeartbeats, now: float) -> float:
        """As `still_for`, without the time in which it may have waited for a worker that saved, restored or paused."""
        return min(worker.still_for(now), now - self._excused_until(worker))

    def _counted_from(self, worker: WorkerHeartbeats) -> float:
        return max(worker.step_changed_at, self._excused_until(worker))

    def _excused_until(self, worker: WorkerHeartbeats) -> float:
        if worker.section in {SAVING, RESTORING}:
            return self._stalled_at
        return self._excused_at if worker.paused else max(self._excused_at, self._paused_at)

    def _timeout_s(self, worker: WorkerHeartbeats, settings: JobSettings) -> float:
        if worker.section != STEP:
            return _section_timeout_ms(worker.section, settings) / 1000 or inf
        limit_s = settings.hang_timeout_ms / 1000 or inf
        if settings.hang_factor and worker.step_s and not worker.paused:
            factor = settings.hang_factor_thousandths / 1000 or settings.hang_factor
            return min(limit_s, max(factor * worker.step_s, MIN_HANG_INTERVALS * self.again_ms / 1000))
        return limit_s

    def summary(self, name: str) -> JobSteps:
        """Returns the totals without the workers, as of the last `evaluate`."""
        steps = JobSteps()
        steps.CopyFrom(self._summary)
        steps.job, steps.token = name, self.token
        return steps

    def report(self, name: str, now: float, *, ranks: Callable[[str], int], limit: int) -> JobSteps:
        """Returns the totals and at most `limit` workers: those that hang, then those with the lowest scores."""
        steps = self.summary(name)
        hung = {(worker.node, worker.worker) for worker in self.hung}
        for worker in self._worst(hung, limit):
            rank = ranks(worker.node) * worker.workers + worker.worker
            self._add_worker(steps, worker, rank, now, hung=(worker.node, worker.worker) in hung)
        steps.each.sort(key=lambda each: each.rank)
        return steps

    def _worst(self, hung: set[Key], limit: int) -> Iterable[WorkerHeartbeats]:
        workers = self.workers.values()
        if len(workers) <= limit:
            return workers
        median_s = self.median_s
        return nsmallest(limit, workers, key=lambda worker: ((worker.node, worker.worker) not in hung, worker.score(median_s)))

    def _add_worker(self, steps: JobSteps, worker: WorkerHeartbeats, rank: int, now: float, *, hung: bool) -> None:
        steps.each.add(
            node=worker.node,
            worker=worker.worker,
            rank=rank,
            step=worker.step,
            step_seconds=worker.step_s,
            work_seconds=worker.work_s,
            score=worker.score(self.median_s),
            relative_score=worker.relative_score(self.median_s),
            individual_score=worker.individual_score,
            straggler=worker.straggles(self.median_s),
            hung=hung,
            still_seconds=worker.still_for(now),
            silent_seconds=now - worker.last_heartbeat_at,
        )


def _awaits_agent(request: HeartbeatRequest) -> bool:
    """Only the worker of a relay has `sent_at_us`, and one whose loop has ended is paused (client/jobs/relay_link.py)."""
    return request.section == UNWATCHED and not request.paused and request.sent_at_us > 0


def _section_timeout_ms(section: int, settings: JobSettings) -> int:
    """For sections other than STEP; 0: no limit."""
    if section == SAVING:
        return settings.save_timeout_ms or settings.hang_timeout_ms
    if section == RESTORING:
        return settings.restore_timeout_ms
    return settings.startup_timeout_ms if section == STARTUP else 0
