"""Keeps the agents of another run out of a job, and finds out whether a job's success is that of an agent without a rank.

Before an agent joins, it puts a key on its node's lease, in a transaction that fails if another run has one:

    /raftkv/store/JOB/agents/RUN/LEASE     the node's name, and the parts of its run

So two runs that start at once cannot both enter, and a run's keys end with its last node.
"""

import asyncio
import json
from collections.abc import Mapping
from hashlib import blake2b

from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Get, Put, Version
from raftkv.client.jobs.calls import HISTORY, JobClient
from raftkv.pb import rendezvous as pb
from raftkv.recipes.requests import prefix_end
from raftkv.training.job_account import printable

POLL_S = 0.25
SCHEDULER_JOB = "scheduler_job"
"""The only part of a run that has this option."""


class Admission:
    """For one agent. Agents are one run if `run`, which maps the names of its parts to texts, is equal."""

    def __init__(self, client: Client, prefix: bytes, job: str, node: str, run: Mapping[str, str]) -> None:
        """`prefix`: of the keys, up to RUN."""
        self._client = client
        self._job = job
        self._node = node
        self._run = {part: _digest(text) for part, text in run.items()}  # arguments can be long or secret
        self._all = prefix
        self._own = self._all + f"{_digest(json.dumps(self._run, sort_keys=True))}/".encode()
        self._lease = 0
        self.obstacle = ""
        """The difference to the run that has kept this agent out, and the remedy; empty: none has, or it has entered since."""

    async def enter(self, lease: int) -> None:
        """Returns when no other run has nodes. No-op if it has entered with this lease. Raises LeaseNotFoundError."""
        alone = [Version(self._all, self._own) == 0, Version(prefix_end(self._own), prefix_end(self._all)) == 0]
        put = Put(self._own + b"%x" % lease, json.dumps([self._node, self._run]), lease=lease)
        while self._lease != lease:
            result = await self._client.txn(alone, [put], [Get(self._all, prefix=True, limit=1)])
            if result.succeeded:
                self._lease, self.obstacle = lease, ""
                return
            (other,) = result.responses[0].response_range.kvs
            is_new, self.obstacle = not self.obstacle, self._difference(*json.loads(other.value))
            if is_new:
                log_line(f"job {self._job}: {self.obstacle}")
            while await self._client.get(other.key) is not None:  # noqa: ASYNC110 (a request)
                await asyncio.sleep(POLL_S)

    def _difference(self, node: str, run: Mapping[str, str]) -> str:
        parts = [part for part, digest in self._run.items() if run.get(part) != digest]
        if SCHEDULER_JOB in self._run or SCHEDULER_JOB in run:
            parts = [SCHEDULER_JOB]
        return (
            f"waiting for another run to leave: its node {printable(node)} differs from this one in {' and '.join(parts)}. "
            "To run both at once, give each its own --rdzv-id. If they are one run, start all nodes with the same "
            "--rdzv-conf scheduler_job=NAME."
        )


async def has_run_command(calls: JobClient, join: pb.JoinRequest) -> bool:
    """Whether the job has succeeded, and has run this scheduler's job, command and script."""
    return (await calls.call(HISTORY, pb.HistoryRequest(job=join.job, brief=True, launcher=join))).has_run_launcher


def _digest(text: str) -> str:
    return blake2b(ascii(text).encode(), digest_size=8).hexdigest()
