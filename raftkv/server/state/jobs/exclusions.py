"""Nodes and machines that may not join a job. raftkv.server.state.jobs.state_machine removes those that have joined."""

from raftkv.pb.rendezvous import JobTimer
from raftkv.server.state.jobs import failures
from raftkv.server.state.jobs.job import Exclusion, Job, encode
from raftkv.server.state.jobs.keys import excluded_key
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.writer import JobWriter


class Exclusions:
    """Changes the exclusions of jobs."""

    def __init__(self, writer: JobWriter, timers: Timers, affected: dict[tuple[str, str], None]) -> None:
        """`affected` collects the nodes whose status has changed."""
        self._writer = writer
        self._timers = timers
        self._affected = affected

    def count_failure(self, job: Job, node: str) -> None:
        """Counts a failure of a node, and excludes it or its machine at max_node_failures."""
        if name := failures.count_node(job, node):
            self.add(job, name, f"failed {job.settings.max_node_failures} times", job.settings.cool_down_ms)

    def add(self, job: Job, node: str, reason: str, cool_down_ms: int) -> None:
        """Excludes a node or a machine, in place of an earlier exclusion. `cool_down_ms` 0: until it is readmitted."""
        if node in job.excluded:
            self.readmit(job, node)
        number = self._writer.revision
        exclusion = Exclusion({"reason": reason, "cool_down_ms": cool_down_ms, "number": number})
        job.excluded[node] = exclusion
        self._writer.put(excluded_key(job.name, node), encode(exclusion.row()))
        if cool_down_ms:
            self._timers.arm(_cool_down(job, node), cool_down_ms)
        self._affected[job.name, node] = None

    def readmit(self, job: Job, node: str) -> None:
        """Ends the exclusion of a node."""
        self._timers.disarm(_cool_down(job, node))
        del job.excluded[node]
        self._writer.delete(excluded_key(job.name, node))
        self._affected[job.name, node] = None

    def disarm(self, job: Job) -> None:
        """Stops the cool-downs of a job that is being removed."""
        for node in job.excluded:
            self._timers.disarm(_cool_down(job, node))

    def resume(self, job: Job) -> None:
        """Starts the cool-downs of a job that was read from the storage."""
        for node, exclusion in job.excluded.items():
            if exclusion.cool_down_ms:
                self._timers.arm(_cool_down(job, node), exclusion.cool_down_ms)


def _cool_down(job: Job, node: str) -> Timer:
    return Timer(job.name, JobTimer.COOL_DOWN, node, job.excluded[node].number)
