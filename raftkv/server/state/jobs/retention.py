"""Which jobs a cluster forgets.

closed, without checkpoints       the last MAX_CLOSED_JOBS are kept
a new job exceeds max_jobs        the oldest job without nodes and checkpoints goes; if there is none, the oldest closed one
open, with nodes or checkpoints   never: new jobs are rejected instead
"""

from collections.abc import Iterable

from raftkv.pb.rendezvous import CLOSED
from raftkv.server.state.jobs.job import Job

MAX_CLOSED_JOBS = 256


def surplus(closed: Iterable[Job]) -> list[Job]:
    """The closed jobs that are too many. `closed`: all of them, in the order in which they closed."""
    jobs = [job for job in closed if job.legacy or not job.checkpoints]
    if jobs and not jobs[0].legacy:
        jobs.sort(key=_age)  # jobs that one entry has closed are in another order after a restart
    return jobs[:-MAX_CLOSED_JOBS]


def least_needed(jobs: Iterable[Job]) -> Job | None:
    """The job that makes room for a new one; None: all are needed."""
    idle = (job for job in jobs if not job.members and (job.phase == CLOSED or not job.checkpoints))
    return min(idle, key=lambda job: (bool(job.checkpoints), _age(job)), default=None)


def _age(job: Job) -> tuple[int, str]:
    return job.closed_at or job.last_token, job.name
