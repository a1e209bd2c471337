"""Which start of a command this is within its job of Slurm. A requeue and a later `srun` keep SLURM_JOB_ID, and often the command."""

import asyncio
import math
import os
import time
from contextlib import suppress
from pathlib import Path

from raftkv.client.jobs.calls import HISTORY, LOOK, JobClient
from raftkv.pb import rendezvous as pb

FIRST_SPECIAL_STEP = 0xFFFFFFF0
"""From here on, the ids stand for the batch script, an interactive shell and the like."""
RECORD_POLLS = 25
RECORD_POLL_S = 0.2
_PARENT, _START_TIME = 1, 19
"""Fields of /proc/PID/stat, behind the name."""


def slurm_attempt() -> pb.Attempt:
    """The attempt that this process belongs to."""
    return pb.Attempt(
        requeues=_number("SLURM_RESTART_COUNT", 0),
        step=_number("SLURM_STEP_ID", -1) + 1,
        nodes=max(_number("SLURM_STEP_NUM_TASKS", 1), _number("SLURM_STEP_NUM_NODES", 1)),
    )


async def step_began_after_end(calls: JobClient, job: str) -> bool:
    """Whether a job was closed before this step began. It compares two ages, so this node's clock may be wrong."""
    for _ in range(RECORD_POLLS):  # the leader records the time shortly after the end
        history = await calls.call(HISTORY, pb.HistoryRequest(job=job, brief=True))
        if history.closed_seconds:
            return history.closed_seconds > _step_age_s()
        if (await calls.call(LOOK, pb.LookRequest(job=job))).standing.phase != pb.CLOSED:
            break
        await asyncio.sleep(RECORD_POLL_S)
    return False


def _number(variable: str, default: int) -> int:
    text = os.environ.get(variable, "")
    return int(text) if text.isdecimal() and int(text) < FIRST_SPECIAL_STEP else default


def _step_age_s() -> float:
    """The age of the step's first process on this node, which may be a script that has copied data for an hour."""
    in_step = os.fsencode(f"SLURM_STEP_ID={os.environ.get('SLURM_STEP_ID')}")
    process = Path("/proc/self")
    age_s = math.inf
    with suppress(OSError):
        while True:
            fields = (process / "stat").read_bytes().rpartition(b")")[2].split()
            age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - int(fields[_START_TIME]) / os.sysconf("SC_CLK_TCK")
            process = Path(f"/proc/{int(fields[_PARENT])}")
            if in_step not in (process / "environ").read_bytes().split(b"\0"):
                break
    return age_s
