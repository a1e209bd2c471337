"""While the workers of an ended round may still write a file, the other nodes neither give up nor start workers."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from raftkv._stops.reaper import WRITERS, WRITERS_WITH_AGENT, has_keys
from raftkv.client import Round
from raftkv.client.jobs.participant import channel_of
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RaftKVError
from raftkv.log_line import log_line
from raftkv.torch._adopt.master import REACH_S
from raftkv.torch._launch.membership import Agent

POLL_S = 1.0
ANSWER_S = 600.0
"""A member that stalls does not show that the writers have finished."""


class Writers:
    """For one agent's main thread."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._key = WRITERS_WITH_AGENT + agent.participant.node
        self._has_key = False
        self._may_have_key = False
        self._others_write = False

    def announce(self) -> None:
        """Call it repeatedly while this node's workers may write."""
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
                if await self._poll(WRITERS_WITH_AGENT):  # a killed one does not return
                    self._agent.node._restart_join_timeout()  # noqa: SLF001 (its other names are public)

        async def start() -> asyncio.Task[None]:
            return asyncio.get_running_loop().create_task(extend(), name="wait for writers")

        task = run_on_loop(start())
        try:
            yield
        finally:
            task.get_loop().call_soon_threadsafe(task.cancel)

    async def wait(self, world: Round) -> bool:
        """A world can form without a writer if it is elastic, or has replaced a killed agent. Returns False if it ends meanwhile."""
        while await self._poll(WRITERS):
            await asyncio.sleep(POLL_S)
            if (status := self._agent.participant.status) is None or status.token != world.token:
                return False
        return True

    async def _poll(self, prefix: str) -> bool:
        before, self._others_write = self._others_write, False
        with suppress(RaftKVError):
            await self._delete_key()
            self._others_write = await has_keys(self._agent.client, prefix, ANSWER_S)
        if self._others_write and not before:
            log_line("waiting for another node to stop its workers. write_timeout limits this wait")
        return self._others_write

    async def _delete_key(self) -> None:
        self._has_key = False
        if self._may_have_key:
            await self._agent.client.delete(self._key, timeout=REACH_S)
            self._may_have_key = False
