"""Metrics of training jobs: their number, progress and lost time.

All replicas have the same jobs, so take the maximum over members, not the sum. Up to a hundred jobs have their own samples,
running jobs first; the totals cover all jobs.

The label is `training_job`, because Prometheus uses `job` for scraped targets.

    time between failures   raftkv_jobs_working_seconds_total / raftkv_jobs_restarts
    time lost               raftkv_jobs_lost_seconds_total

Values from heartbeats (raftkv.server.stragglers) are known and reported by the leader only.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import nlargest
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from raftkv._runtime.clock import unix_time
from raftkv.pb.rendezvous import JobSteps, Phase
from raftkv.server.state.jobs.job import Job
from raftkv.server.state.jobs.rules import MAX_JOBS
from raftkv.server.state.jobs.status import MAX_JOBS_SHOWN, most_active, most_urgent, needs_attention, state_of, state_since_ms
from raftkv.training.job_account import STATE_NAMES

INTERVAL_S: Final = 1.0


class JobTimes:
    """Checks all jobs once a second and adds up their working and lost time. The log has no times, so each node counts by itself."""

    def __init__(self, jobs: Callable[[], Mapping[str, Job]], steps: Callable[[], Sequence[JobSteps]] = lambda: ()) -> None:
        self._jobs = jobs
        self._steps = steps
        self._loop = asyncio.get_running_loop()
        self._polled_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self.working_s = 0.0
        """Sum over all jobs: time in which the world works."""
        self.lost_s = 0.0
        """Sum over all jobs: time from a failure until the next world works."""
        self.steps: Sequence[JobSteps] = ()
        """The progress of the jobs, if this node is the leader. A copy, because metrics are read in another thread."""

    def start(self) -> None:
        """Starts the checks."""
        self._polled_at = self._loop.time()
        self._timer = self._loop.call_later(INTERVAL_S, self._poll)

    def stop(self) -> None:
        """Stops the checks."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _poll(self) -> None:
        now = self._loop.time()
        passed = now - self._polled_at
        for job in self._jobs().values():
            if job.rounds.phase == Phase.FORMED:
                self.working_s += passed
            elif job.rounds.between_worlds:
                self.lost_s += passed
        self._polled_at = now
        steps, before = self._steps(), {job.job: job for job in self.steps}
        for seen in steps:
            last = before.get(seen.job)
            if last is not None and last.observed_seconds <= seen.observed_seconds:
                # A hang turns working time into lost time afterwards, and Prometheus takes a lower counter for a reset.
                seen.working_seconds = max(seen.working_seconds, last.working_seconds)
        self.steps = steps
        self._timer = self._loop.call_later(INTERVAL_S, self._poll)


def job_samples(jobs: Mapping[str, Job], times: JobTimes, limit: int = MAX_JOBS) -> Iterator[Metric]:
    """Returns all samples."""
    known = list(jobs.values())
    phases: Counter[int] = Counter(job.rounds.phase for job in known)
    by_phase = GaugeMetricFamily("raftkv_jobs", "Number of jobs in each phase.", labels=["phase"])
    for phase in Phase.values():
        by_phase.add_metric([Phase.Name(phase)], phases[phase])
    yield by_phase
    yield GaugeMetricFamily("raftkv_jobs_restarts", "Failed rounds of all jobs.", sum(job.progress.restarts for job in known))
    yield CounterMetricFamily("raftkv_jobs_working_seconds_total", "Time in which a world works.", times.working_s)
    yield CounterMetricFamily("raftkv_jobs_lost_seconds_total", "Time between two worlds, after failures.", times.lost_s)
    yield GaugeMetricFamily("raftkv_jobs_paused", "Paused jobs.", sum(job.rounds.paused for job in known))
    kept = sum(bool(job.nodes.members or job.checkpoints.complete) for job in known)
    yield GaugeMetricFamily("raftkv_jobs_kept", "Jobs with nodes or checkpoints.", kept)
    yield GaugeMetricFamily("raftkv_jobs_limit", "Maximum number of jobs (--max-jobs).", limit)
    active, now_ms = most_active(known), round(1000 * unix_time())
    urgent = most_urgent([job for job in known if needs_attention(job, now_ms)], MAX_JOBS_SHOWN)
    yield from _job_metrics(active)
    yield from _state_metrics(list(dict.fromkeys([*urgent, *active]))[:MAX_JOBS_SHOWN])
    yield _paused_after_failure(known)
    yield from _progress_metrics(times.steps[:MAX_JOBS_SHOWN])


def _state_metrics(jobs: list[Job]) -> Iterator[Metric]:
    labels = ["training_job", "state"]
    state = GaugeMetricFamily("raftkv_job_state", "1 for the current state.", labels=labels)
    since = GaugeMetricFamily("raftkv_job_state_since_timestamp_seconds", "When that state began.", labels=labels)
    for job in jobs:
        values = [job.name, STATE_NAMES[state_of(job)]]
        state.add_metric(values, 1)
        if since_ms := state_since_ms(job):
            since.add_metric(values, since_ms / 1000)
    yield from (state, since)


def _paused_after_failure(jobs: list[Job]) -> Metric:
    """A scheduler that stops the survivors of a failure pauses their job, as a preemption does. Only the stored cause differs."""
    family = GaugeMetricFamily(
        "raftkv_job_paused_after_failure_timestamp_seconds",
        "When the job was paused, if its last world has failed.",
        labels=["training_job"],
    )
    paused = [job for job in jobs if job.rounds.paused and job.ending.cause is not None]
    for job in nlargest(MAX_JOBS_SHOWN, paused, key=state_since_ms):
        if since_ms := state_since_ms(job):
            family.add_metric([job.name], since_ms / 1000)
    return family


def _job_metrics(jobs: list[Job]) -> Iterator[Metric]:
    numbers: tuple[tuple[str, str, Callable[[Job], int]], ...] = (
        ("raftkv_job_round", "Current round.", lambda job: job.rounds.number),
        ("raftkv_job_world_size", "Nodes of the current world.", lambda job: job.rounds.world_size),
        ("raftkv_job_step", "Highest reported step.", lambda job: job.progress.step),
        ("raftkv_job_restarts", "Failed rounds.", lambda job: job.progress.restarts),
        ("raftkv_job_ready_nodes", "Nodes that wait to join.", lambda job: len(job.nodes.ready)),
        (
            "raftkv_job_straggling_nodes",
            "Nodes of the last world that have not joined again.",
            lambda job: len(job.nodes.awaited),
        ),
        ("raftkv_job_excluded_nodes", "Excluded nodes.", lambda job: len(job.exclusions.excluded)),
        ("raftkv_job_barriers", "Barriers of the current world.", lambda job: len(job.barriers.by_name)),
    )
    for name, documentation, number in numbers:
        family = GaugeMetricFamily(name, documentation, labels=["training_job"])
        for job in jobs:
            family.add_metric([job.name], number(job))
        yield family


def _progress_metrics(jobs: Sequence[JobSteps]) -> Iterator[Metric]:
    gauges: tuple[tuple[str, str, Callable[[JobSteps], float]], ...] = (
        ("raftkv_job_slowest_step", "Lowest step of all workers.", lambda job: job.lowest_step),
        ("raftkv_job_step_seconds", "Duration of a step.", lambda job: job.step_seconds),
        ("raftkv_job_stragglers", "Workers much slower than the others or than before.", lambda job: job.stragglers),
        ("raftkv_job_hung_workers", "Workers without progress.", lambda job: job.hung),
        ("raftkv_job_seconds_between_failures", "Mean working time between failures.", _between_failures),
        ("raftkv_job_goodput_ratio", "Share of the time spent on new steps, without pauses.", _goodput),
    )
    counters: tuple[tuple[str, str, Callable[[JobSteps], float]], ...] = (
        ("raftkv_job_working_seconds_total", "Time in which a world works.", lambda job: job.working_seconds),
        ("raftkv_job_lost_seconds_total", "Time without new steps.", lambda job: job.lost_seconds),
    )
    for kind, numbers in ((GaugeMetricFamily, gauges), (CounterMetricFamily, counters)):
        for name, documentation, number in numbers:
            family = kind(name, documentation, labels=["training_job"])
            for job in jobs:
                family.add_metric([job.job], number(job))
            yield family
    by_cause = GaugeMetricFamily(
        "raftkv_job_lost_seconds_by_cause", "Time without new steps.", labels=["training_job", "cause"]
    )
    for job in jobs:
        for cause in job.lost_by_cause.DESCRIPTOR.fields_by_name:
            by_cause.add_metric([job.job, cause], getattr(job.lost_by_cause, cause))
    yield by_cause


def _goodput(job: JobSteps) -> float:
    running_s = job.observed_seconds - job.lost_by_cause.paused
    return (job.observed_seconds - job.lost_seconds) / running_s if running_s > 0 else 0.0


def _between_failures(job: JobSteps) -> float:
    """Returns the whole time if nothing has failed."""
    return job.working_seconds / max(1, job.failures)
