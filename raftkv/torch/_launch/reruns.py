"""For rerun=true: whether an agent has started after the end of its job. One that has started earlier must not train again."""

import logging
from pathlib import Path

from raftkv.client import Client
from raftkv.client.jobs.attempts import history_with_end, process_age_s
from raftkv.pb import rendezvous as pb

LEFT_JOBS: set[str] = set()
"""A program that calls torchrun's `main` twice was started before the end of its first launch."""


async def is_rerun(client: Client, job: str) -> bool:
    """It compares two ages, so this node's clock may be wrong. Raises RaftKVError."""
    status = await client.rendezvous(job).status()
    if status.outcome not in {pb.SUCCEEDED, pb.FAILED}:
        return False
    history = await history_with_end(client, job)
    return job in LEFT_JOBS or history.closed_earlier or not 0 < history.closed_seconds < _python_age_s()


def _python_age_s() -> float:
    """The process may be older, as a shell that has run an earlier launch before its `exec`. So the time counts from the import of
    `logging`, which precedes that of torch's libraries. In a forked process that import is the older one.
    """
    return min(logging.makeLogRecord({}).relativeCreated / 1000, process_age_s(Path("/proc/self")))
