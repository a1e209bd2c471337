"""The two timeouts of an open round: gather_timeout_ms from its opening, and last_call_ms from when min_nodes have joined.

The job records the number of each running timer, so the caller writes its head afterwards.
"""

from raftkv.pb.rendezvous import JobTimer
from raftkv.server.state.jobs.job import Job
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.writer import JobWriter


class RoundTimers:
    """Starts and stops the timeouts of open rounds."""

    def __init__(self, writer: JobWriter, timers: Timers) -> None:
        self._writer = writer
        self._timers = timers

    def arm_gather(self, job: Job) -> None:
        """No-op for a job without gather_timeout_ms."""
        if job.settings.gather_timeout_ms:
            job.gather = self._writer.revision
            self._timers.arm(_gather(job), job.settings.gather_timeout_ms)

    def arm_last_call(self, job: Job) -> None:
        job.last_call = self._writer.revision
        self._timers.arm(_last_call(job), job.settings.last_call_ms)

    def disarm_last_call(self, job: Job) -> None:
        if job.last_call:
            self._timers.disarm(_last_call(job))
            job.last_call = 0

    def disarm(self, job: Job) -> None:
        """Stops both timers."""
        self.disarm_last_call(job)
        if job.gather:
            self._timers.disarm(_gather(job))
            job.gather = 0

    def resume(self, job: Job) -> None:
        """Starts the timers of a job that was read from the storage."""
        if job.last_call:
            self._timers.arm(_last_call(job), job.settings.last_call_ms)
        if job.gather:
            self._timers.arm(_gather(job), job.settings.gather_timeout_ms)


def _last_call(job: Job) -> Timer:
    return Timer(job.name, JobTimer.LAST_CALL, "", job.last_call)


def _gather(job: Job) -> Timer:
    return Timer(job.name, JobTimer.GATHER, "", job.gather)
