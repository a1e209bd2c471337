"""How long ago a job ended. Agents compare that with their own age, to distinguish a rerun from a late node.

The log has the end by the leader's wall clock, from which this member's may differ. So a member counts on its monotonic clock from
when it applied the end. That is too short if it applied the end late, as after a restart, a snapshot or a partition. It detects
this by the leader's time at that moment, and then relies on its wall clock.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple
from weakref import WeakKeyDictionary

from raftkv._runtime.clock import Clock
from raftkv.server.state.jobs import Job, JobObserver

MAX_LAG_S = 5.0
"""A member that applies the end within this time is caught up. Later, the leader may be another one, with another clock."""


class _AppliedEnd(NamedTuple):
    revision: int
    monotonic_s: float
    leader_time_s: float


class JobEnds:
    """A JobObserver that times the ends of jobs, and forwards all changes."""

    def __init__(
        self,
        jobs: Mapping[str, Job],
        observer: JobObserver,
        clock: Clock,
        unix_time: Callable[[], float],
        leader_ahead_s: Callable[[], float],
    ) -> None:
        self._jobs = jobs
        self._next = observer
        self._clock = clock
        self._unix_time = unix_time
        self._leader_ahead_s = leader_ahead_s
        self._ends: WeakKeyDictionary[Job, _AppliedEnd] = WeakKeyDictionary()

    def closed_seconds(self, job: Job) -> float:
        """0: the job is open, or the leader has not recorded its end."""
        closed_at_s = job.progress.closed_at_ms / 1000
        if not closed_at_s:
            return 0.0
        age_s = self._unix_time() - closed_at_s
        if (end := self._ends.get(job)) is not None:
            applied_ago_s, lag_s = self._clock.now() - end.monotonic_s, end.leader_time_s - closed_at_s
            age_s = max(applied_ago_s, applied_ago_s + lag_s if abs(lag_s) <= MAX_LAG_S else age_s)
        return max(0.001, age_s)

    def changed(self, jobs: Iterable[str], nodes: Iterable[tuple[str, str]]) -> None:
        """See JobObserver."""
        names = list(jobs)
        for job in filter(None, map(self._jobs.get, names)):
            revision, known = job.rounds.closed_at, self._ends.get(job)
            if revision and (known is None or known.revision != revision):
                self._ends[job] = _AppliedEnd(revision, self._clock.now(), self._unix_time() + self._leader_ahead_s())
        self._next.changed(names, nodes)

    def reloaded(self) -> None:
        """See JobObserver."""
        self._next.reloaded()
