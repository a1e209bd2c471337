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
        if name := self.count(job, node):
            self.add(job, name, failures.exclusion_reason(job), job.settings.cool_down_ms)

    def count(self, job: Job, node: str) -> str:
        """As `failures.count_node`. But when the last of several nodes fails too, the cause is not in the nodes: all counts and
        the exclusions for them end.

        One round cannot show that, because a single broken node also makes the collectives of all others fail.
        """
        if job.rules < 5 or not job.settings.max_node_failures or node not in job.members:
            return failures.count_node(job, node)
        excluded = sorted(name for name, each in job.excluded.items() if each.reason == failures.exclusion_reason(job))
        names = {member.lasting_name for member in job.members.values()}.union(excluded)
        if len(names) == 1 or names - {job.members[node].lasting_name, *job.failures, *excluded}:
            return failures.count_node(job, node)
        job.failures = {}
        for name in excluded:
            self.readmit(job, name)
        return ""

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
