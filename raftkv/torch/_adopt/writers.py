"""While the workers of an ended round still write a file, the other nodes neither give up nor start workers."""

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from raftkv.client import Round
from raftkv.client.jobs.participant import channel_of
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RaftKVError
from raftkv.log_line import log_line
from raftkv.pb import rendezvous as pb
from raftkv.round_end.compat import end_of
from raftkv.round_end.record import FAILURES
from raftkv.torch._adopt.master import REACH_S
from raftkv.torch._launch.membership import Agent

WRITERS = "/raftkv/adopt/writers/"
"""A key for each such node, on its lease."""
POLL_S = 1.0
GRACE_S = 30.0
"""For workers that torch would stop at once."""
NCCL_TIMEOUT_S = 600.0


class Writers:
    """For one agent's main thread."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._key = WRITERS + agent.participant.node
        self._has_key = False
        self._may_have_key = False
        self._others_write = False

    def announce(self) -> None:
        """Call it repeatedly while this node's workers write."""
        if not self._has_key:
            self._may_have_key = True
            lease = channel_of(self._agent.participant).lease_id
            with suppress(RaftKVError):
                run_on_loop(self._agent.client.put(self._key, "", lease=lease, timeout=REACH_S))
                self._has_key = True

    def withdraw(self) -> None:
        with suppress(RaftKVError):
            run_on_loop(self._delete_key())

    @contextmanager
    def extending_join_timeout(self) -> Iterator[None]:
        async def extend() -> None:
            while True:
                await asyncio.sleep(POLL_S)
                if await self._poll():
                    self._agent.node._restart_join_timeout()  # noqa: SLF001 (its other names are public)

        async def start() -> asyncio.Task[None]:
            return asyncio.get_running_loop().create_task(extend(), name="wait for writers")

        task = run_on_loop(start())
        try:
            yield
        finally:
            task.get_loop().call_soon_threadsafe(task.cancel)

    async def wait(self, world: Round) -> bool:
        """An elastic world can form without a writer. Returns False if it ends meanwhile."""
        while await self._poll():
            await asyncio.sleep(POLL_S)
            if (status := self._agent.participant.status) is None or status.token != world.token:
                return False
        return True

    async def _poll(self) -> bool:
        before, self._others_write = self._others_write, False
        with suppress(RaftKVError):
            await self._delete_key()
            self._others_write = (
                await self._agent.client.range(WRITERS, prefix=True, count_only=True, timeout=REACH_S)
            ).count > 0
        if self._others_write and not before:
            log_line("waiting for another node, whose workers are still writing a file")
        return self._others_write

    async def _delete_key(self) -> None:
        self._has_key = False
        if self._may_have_key:
            await self._agent.client.delete(self._key, timeout=REACH_S)
            self._may_have_key = False


def limit_after_hang(last: pb.JobStatus, standstill_timeout_s: float | None) -> float:
    """A thread of a hung worker may write forever, which would defeat a timeout that the user has set."""
    end = pb.End() if last.token else end_of(last)
    if standstill_timeout_s and (end.wait or end.gave_up):
        return max(standstill_timeout_s, GRACE_S)
    return GRACE_S if end.kind == pb.End.HANG else math.inf


def limit_under_c10d(status: pb.JobStatus, world: Round, max_restarts: int) -> float:
    """Seconds that the workers of `world` may go on writing. c10d stops them when a node joins or restarts.

    `max_restarts`: of the command.
    """
    if status.waiting:
        return GRACE_S
    if not status.ready and status.token <= world.token:
        return math.inf
    is_complete = status.ready + status.awaited >= world.world_size
    if is_complete and (end_of(status).kind not in FAILURES or world.number <= max_restarts):
        return GRACE_S
    return NCCL_TIMEOUT_S if max_restarts else math.inf  # by then, the workers of the waiting node would have failed


def limit_without_c10d_master(last: pb.JobStatus, world: Round) -> float:
    """c10d stops the workers when the master ends. But only an adopted master ends because a third node is lost."""
    may_be_third_node = world.world_size > 2 and not last.token and end_of(last).kind not in FAILURES
    return math.inf if may_be_third_node else GRACE_S
