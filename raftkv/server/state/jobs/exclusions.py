"""Nodes and machines that may not join a job. raftkv.server.state.jobs.state_machine removes those that have joined.

Each return of a node restarts the workers of all others. So a node that keeps failing stays away for 1, 4, 16 and then 64
cool-downs. Its timer runs for one cool-down at a time, so that a job which lacks nodes waits no longer than that.
"""

from raftkv.pb.rendezvous import JobTimer
from raftkv.server.state.jobs import failures
from raftkv.server.state.jobs.job import Exclusion, Job, encode
from raftkv.server.state.jobs.keys import excluded_key, head_key
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.writer import JobWriter

COOL_DOWNS = (1, 4, 16, 64)
EARLY_RETURN_MS = 5000
"""Long enough for the last agent to see its exclusion, because it may have to exit."""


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
            self.add(job, name, failures.exclusion_reason(job), job.settings.cool_down_ms, failing=name)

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
        job.backoff = {}
        for name in excluded:
            self.readmit(job, name)
        return ""

    def add(self, job: Job, node: str, reason: str, cool_down_ms: int, *, failing: str = "") -> None:
        """Excludes a node or a machine, in place of an earlier exclusion. `cool_down_ms` 0: until it is readmitted.

        `failing`: the lasting name of the node whose failures are the reason.
        """
        if node in job.excluded:
            self.readmit(job, node)
        number = self._writer.revision
        exclusion = Exclusion({"reason": reason, "cool_down_ms": cool_down_ms, "number": number})
        if failing and job.rules >= 6 and job.settings.cool_down_ms:
            exclusion.failing = failing
            exclusion.repeats = self._back_off(job, failing) - 1
        job.excluded[node] = exclusion
        self._start(job, node)
        self._affected[job.name, node] = None

    def _back_off(self, job: Job, name: str) -> int:
        """Counts an exclusion for failures, and returns its length in cool-downs."""
        if name in job.excluded:  # a node and its machine, for the same failure
            return job.excluded[name].repeats + 1
        earlier = min(job.backoff.pop(name, 0), len(COOL_DOWNS) - 1)
        job.backoff[name] = earlier + 1
        if len(job.backoff) > failures.MAX_FAILURES:
            del job.backoff[next(iter(job.backoff))]
        self._writer.put(head_key(job.name), encode(job.row()))
        return COOL_DOWNS[earlier]

    def _start(self, job: Job, node: str) -> None:
        """Writes an exclusion, and starts its timer anew."""
        exclusion = job.excluded[node]
        self._timers.disarm(_cool_down(job, node))
        exclusion.number = self._writer.revision
        self._writer.put(excluded_key(job.name, node), encode(exclusion.row()))
        if exclusion.cool_down_ms:
            self._timers.arm(_cool_down(job, node), _duration_ms(exclusion))

    def expire(self, job: Job, node: str) -> None:
        """A cool-down has passed."""
        exclusion = job.excluded[node]
        if exclusion.repeats and not job.lacks_nodes:
            exclusion.repeats -= 1
            self._start(job, node)
        else:
            self.readmit(job, node)

    def return_early(self, job: Job) -> None:
        """If failures have excluded so many nodes that the job stands still, their cause was probably common to all."""
        if job.returned_early or not job.lacks_nodes:
            return
        failing = {name: each for name, each in job.excluded.items() if each.failing}
        if len({each.failing for each in failing.values()}) < 2:
            return
        for name, exclusion in sorted(failing.items()):
            exclusion.early = True
            exclusion.repeats = 0
            job.backoff.pop(exclusion.failing, None)
            self._start(job, name)
        job.returned_early = True
        self._writer.put(head_key(job.name), encode(job.row()))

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
                self._timers.arm(_cool_down(job, node), _duration_ms(exclusion))


def _cool_down(job: Job, node: str) -> Timer:
    return Timer(job.name, JobTimer.COOL_DOWN, node, job.excluded[node].number)


def _duration_ms(exclusion: Exclusion) -> int:
    return min(EARLY_RETURN_MS, exclusion.cool_down_ms) if exclusion.early else exclusion.cool_down_ms
