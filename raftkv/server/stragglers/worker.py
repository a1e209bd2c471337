"""Step times and scores of one worker, computed from its heartbeats. Time is an argument.

    step_s    smoothed time from the start of a step to the start of the next; the timeout for hangs is a multiple of it
    work_s    smoothed time of the worker's own work in a step. Ranks wait for each other in every step, so all of them have the
              step time of the slowest one; only their own work shows which one that is
    usual_s   work_s under normal conditions: follows decreases of work_s quickly, and increases very slowly

    relative score     median work_s of all workers / work_s     1: as fast as the others, or faster
    individual score   usual_s / work_s                          1: as fast as before

Each response carries this state (StepMemory), and the next heartbeat returns it, so a new leader continues with the values of the
last one.
"""

from raftkv.errors import InvalidArgumentError
from raftkv.pb.rendezvous import HeartbeatRequest, StepMemory

SMOOTHING = 0.3
"""Weight of the latest heartbeat."""
FASTER = 0.3
SLOWER = 0.01
"""Weights with which usual_s follows decreases and increases of work_s."""
STRAGGLER_SCORE = 0.7
"""A worker with a lower score is a straggler."""
SETTLED_AFTER = 3
"""Heartbeats before a worker can be a straggler."""
MAX_SECONDS = 1e9


def check_heartbeat(request: HeartbeatRequest) -> None:
    """Checks the times in a heartbeat.

    Raises:
        InvalidArgumentError: one is negative, too large or not a number.
    """
    memory = request.memory
    times = (request.step_seconds, request.work_seconds, memory.step_seconds, memory.work_seconds, memory.usual_seconds)
    for seconds in (*times, request.still_seconds):
        if not 0 <= seconds <= MAX_SECONDS:
            raise InvalidArgumentError("raftkv: the times of a heartbeat are seconds, not below 0")


class WorkerHeartbeats:
    """One worker of a world."""

    __slots__ = (
        "_changed_after",
        "_heartbeats",
        "in_collective",
        "last_heartbeat_at",
        "may_wait_for_device",
        "node",
        "paused",
        "section",
        "sent_at_us",
        "stack",
        "step",
        "step_changed_at",
        "step_s",
        "still_s",
        "usual_s",
        "work_s",
        "worker",
        "workers",
    )

    def __init__(self, first: HeartbeatRequest, now: float) -> None:
        self.node = first.node
        self.worker = first.worker
        self.workers = first.workers or 1
        self.section = first.section
        self.stack = ""
        """Of its training thread, while a worker of the world is close to a time limit."""
        self.in_collective = False
        self.may_wait_for_device = False
        self.step = first.step
        self.step_changed_at = now
        """The time at which its step or section last changed, as far as this leader knows."""
        self.still_s = 0.0
        """The age of its step or section at its last heartbeat, by its own clock. Only time that this leader has watched counts."""
        self._changed_after = now
        self.last_heartbeat_at = now
        self.sent_at_us = 0
        self.paused = first.paused
        memory = first.memory
        self.step_s, self.work_s, self.usual_s = memory.step_seconds, memory.work_seconds, memory.usual_seconds
        self._heartbeats = SETTLED_AFTER if memory.usual_seconds else 0

    def record(self, request: HeartbeatRequest, now: float) -> None:
        """Updates step and step times. Called for every heartbeat, including the one that created this object."""
        if request.step != self.step or request.paused != self.paused:
            self.step_changed_at = now
        if request.section != self.section:
            self.section, self.step_changed_at = request.section, now
        if self.step_changed_at == now:
            self._changed_after = self.last_heartbeat_at
        self.still_s = min(request.still_seconds, now - self._changed_after)
        self.step, self.paused, self.last_heartbeat_at = request.step, request.paused, now
        self.sent_at_us = request.sent_at_us
        if request.step_seconds:
            self._heartbeats += 1
            self.step_s = _smoothed(self.step_s, request.step_seconds, SMOOTHING)
            self.work_s = _smoothed(self.work_s, request.work_seconds or request.step_seconds, SMOOTHING)
            self.usual_s = _smoothed(self.usual_s, self.work_s, FASTER if self.work_s < self.usual_s else SLOWER)

    def still_for(self, now: float) -> float:
        """Seconds since its step or section last changed."""
        return max(now - self.step_changed_at, self.still_s + now - self.last_heartbeat_at)

    def fill_memory(self, memory: StepMemory) -> None:
        """Sets the state that the worker returns with its next heartbeat."""
        memory.step_seconds, memory.work_seconds, memory.usual_seconds = self.step_s, self.work_s, self.usual_s

    @property
    def settled(self) -> bool:
        """Whether there were enough heartbeats for a meaningful score."""
        return self._heartbeats >= SETTLED_AFTER

    @property
    def individual_score(self) -> float:
        return min(1.0, self.usual_s / self.work_s) if self.work_s else 1.0

    def relative_score(self, median_s: float) -> float:
        """Speed relative to the median of all workers, at most 1."""
        return min(1.0, median_s / self.work_s) if self.work_s else 1.0

    def score(self, median_s: float) -> float:
        """Returns the lower of the two scores."""
        return min(self.relative_score(median_s), self.individual_score)

    def straggles(self, median_s: float) -> bool:
        """Returns whether it is much slower than the others, or than before."""
        return self.settled and not self.paused and self.score(median_s) < STRAGGLER_SCORE


def _smoothed(before: float, now: float, share: float) -> float:
    return before + share * (now - before) if before else now
