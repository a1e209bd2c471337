"""A world of a size at which the training has finished no step is a trial, if the job has a smaller size to fall back to.

    untried --fails--> tried again at once --fails--> avoided --its timer--> tried again --fails--> avoided for longer ...

Such failures count for no limit of the job. After MAX_FAILURES the size stays avoided, so retries never fail a healthy job.
Only workers report which sizes have trained, so a job whose workers do not has no trials.
A failed round is judged when the next one forms, because all nodes have then reported, and lost ones are known.
"""

from raftkv.job_account import Evidence, printable
from raftkv.pb.rendezvous import JobTimer
from raftkv.server.state.jobs.admission import sizes_of
from raftkv.server.state.jobs.job import REPORTED, WORKER_FAILED, Cause, FailedSize, Job
from raftkv.server.state.jobs.timers import Timer, Timers
from raftkv.server.state.jobs.writer import JobWriter

FIRST_TRIES = 2
RETRY_MINUTES = (5, 20, 80, 320, 1280, 5120)
MAX_FAILURES = FIRST_TRIES + len(RETRY_MINUTES)
MAX_FAILED_SIZES = 64
"""Further sizes get no trial. The job's head has them all."""
MAX_REASON = 1000


def fallback_size(job: Job) -> int:
    """The size to which the job goes if its last world fails as a trial; 0: that world is no trial."""
    size = len(job.last.ranks)
    expected_to_work = job.trained_sizes or job.whole_batch_sizes
    if not expected_to_work or size in expected_to_work or not _has_tries_left(job, size):
        return 0
    admitted = set(job.sizes) or sizes_of(job.settings)
    smaller = [each for each in job.trained_sizes if each < size and each in admitted]
    if not smaller or job.trained_sizes[-1] > size:
        smaller += [each for each in job.whole_batch_sizes if each < size and each in admitted]
    return max(smaller, default=0)


def _has_tries_left(job: Job, size: int) -> bool:
    if size in job.failed_sizes:
        return job.failed_sizes[size].failures < MAX_FAILURES
    return len(job.failed_sizes) < MAX_FAILED_SIZES


def may_explain(job: Job, cause: Cause) -> bool:
    """Whether a trial has ended by failed workers or a hang. A node that ends the round on purpose, as when the training goes
    back to an earlier checkpoint, has another reason.
    """
    return (cause.kind == WORKER_FAILED or cause == Cause(REPORTED)) and bool(fallback_size(job))


def has_failed(job: Job, cause: Cause) -> bool:
    """As `may_explain`, if the world has lost no node. One that is not back after a lost connection may be dead."""
    if not may_explain(job, cause) or (job.awaited and cause.evidence == Evidence.LOST_PEER):
        return False
    return all(node in job.members and job.members[node].since <= job.last_token for node in job.last.ranks)


def suspect_of(job: Job, cause: Cause, *, is_newcomer: bool) -> str:
    """The node that the failure may follow, if there is one. Lost connections also hit healthy nodes.

    After growth an earlier node is no suspect: if it is broken, it fails at the size that worked, too. The first of several
    newcomers with one error, such as a missing mount, is one if the batches cannot be the cause. If they can, a newcomer is one
    only while all failures of this size were its own.
    """
    if cause.evidence == Evidence.LOST_PEER:
        return ""
    size = len(job.last.ranks)
    if _has_raised(job, cause.node) and job.same_error.get("nodes", 0) > 1:
        is_suspect = is_newcomer and not _may_be_of_batches(job, cause) and not _has_hit_earlier_nodes(job)
    elif is_newcomer:
        is_suspect = not _may_be_of_batches(job, cause) or size not in job.failed_sizes or follows_node(job, cause.node)
    else:
        has_grown = bool(job.trained_sizes) and job.trained_sizes[-1] < size
        is_suspect = not has_grown and cause.evidence != Evidence.ABORT
    return cause.node if is_suspect else ""


def stays_a_spare(job: Job, cause: Cause) -> bool:
    """Whether a suspected newcomer may be healthy, and the job could not grow without it anyway."""
    return _may_be_of_batches(job, cause) and job.size_with(len(job.members) - 1) <= fallback_size(job)


def _may_be_of_batches(job: Job, cause: Cause) -> bool:
    """One rank may raise an exception at the odd batch, and a collective of unequal tensors aborts any rank."""
    has_other_batches = job.training_token == job.last_token and len(job.last.ranks) not in job.whole_batch_sizes
    return (has_other_batches and _has_raised(job, cause.node)) or cause.evidence == Evidence.ABORT


def _has_raised(job: Job, node: str) -> bool:
    return node in job.members and job.members[node].error_token == job.last_token


def _has_hit_earlier_nodes(job: Job) -> bool:
    proven = max(job.proven_token, job.goodput.started_token)
    return any(each.error_token == job.last_token and each.since <= proven for each in job.members.values())


def follows_node(job: Job, suspect: str) -> bool:
    """Whether the trial before, of the same size, had this suspect too, or one that now shares its error."""
    earlier = job.failed_sizes.get(len(job.last.ranks))
    if earlier is None or earlier.suspect not in job.members:
        return False
    return earlier.suspect == suspect or _has_raised(job, earlier.suspect)


class Trials:
    """Changes the failed sizes of jobs. The caller writes the job's head afterwards."""

    def __init__(self, writer: JobWriter, timers: Timers) -> None:
        self._writer = writer
        self._timers = timers

    def count_failure(self, job: Job, suspect: str) -> None:
        """Counts a failed trial for the size of the last world."""
        size = len(job.last.ranks)
        fallback = fallback_size(job)
        assert fallback, "the last world was a trial"
        failed = job.failed_sizes.setdefault(size, FailedSize(size))
        failed.failures += 1
        failed.suspect = suspect
        if failed.failures < FIRST_TRIES:
            return
        self.retry(job, size)  # it may have been avoided for a fallback that the workers have ruled out since
        failed.fallback = fallback
        outlook = f"does not try {size} again"
        if failed.failures < MAX_FAILURES:
            failed.timer = self._writer.revision
            self._arm(job, failed)
            outlook = f"tries {size} again after {_retry_minutes(failed)} minutes"
        job.trial_warning = (
            f"no step has succeeded on {size} nodes in {failed.failures} rounds, so job {job.name} goes on with {fallback}"
            f" and {outlook}. The last failure: {printable(job.reason)[:MAX_REASON]}"
        )

    def retry(self, job: Job, size: int) -> None:
        """Allows worlds of a failed size again."""
        failed = job.failed_sizes[size]
        self._timers.disarm(_timer(job, failed))
        failed.timer = failed.fallback = 0
        job.trial_warning = ""

    def retry_without(self, job: Job, node: str) -> None:
        """Allows the sizes again whose suspect has been excluded, if they have tries left."""
        for failed in job.failed_sizes.values():
            if failed.suspect == node and failed.timer:
                self.retry(job, failed.size)

    def clear(self, job: Job) -> None:
        """Forgets all sizes, because the job ends or gets another program."""
        for size in job.failed_sizes:
            self.retry(job, size)
        job.failed_sizes = {}
        job.trained_sizes = []
        job.whole_batch_sizes = []

    def resume(self, job: Job) -> None:
        """Starts the timers of a job that was read from the storage."""
        for failed in job.failed_sizes.values():
            if failed.timer:
                self._arm(job, failed)

    def _arm(self, job: Job, failed: FailedSize) -> None:
        self._timers.arm(_timer(job, failed), 60_000 * _retry_minutes(failed))


def _retry_minutes(failed: FailedSize) -> int:
    return RETRY_MINUTES[failed.failures - FIRST_TRIES]


def _timer(job: Job, failed: FailedSize) -> Timer:
    return Timer(job.name, JobTimer.RETRY_SIZE, str(failed.size), failed.timer)
