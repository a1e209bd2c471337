"""If only an agent was killed, all workers still run, and a save on one node may need the others for its collectives.

So each reaper reports on its workers, in a line for each poll. It uses a port of its own, because the member ends with the master's agent.
"""

import asyncio
import resource
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import NamedTuple

SILENCE_S = 60.0
"""For which the last report of a paused node holds."""
PROBE_S = 3.0
Address = tuple[str, int]


class Report(NamedTuple):
    has_orphans: bool
    is_writing: bool

    def line(self, cluster: str) -> bytes:
        return f"{cluster} {self.has_orphans:d} {self.is_writing:d}\n".encode()


class SharedWrites:
    """Reads the reports of the launch `cluster`, from the first call of `active` until `close`.

    `has_lost_agent`: its orphans may have sent their part of a save, and exited already.
    """

    def __init__(self, cluster: str, reapers: Sequence[Address], *, has_lost_agent: bool = False) -> None:
        reports = [Report(orphans, writing) for orphans in (False, True) for writing in (False, True)]
        self._valid = {each.line(cluster): each for each in reports}
        self._reapers = reapers[: resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2]  # the caller needs descriptors for /proc
        self._reports: dict[Address, Report | None] = {}
        """None until the first one."""
        self._has_lost_agent = has_lost_agent
        self._tasks: list[asyncio.Task[None]] = []

    async def active(self) -> bool:
        """Whether an agent was lost, and any node may be writing. It never waits."""
        if not self._tasks:
            loop = asyncio.get_running_loop()
            self._tasks = [loop.create_task(self._read(*each), name="reports of a reaper") for each in self._reapers]
        has_orphans = any(each is not None and each.has_orphans for each in self._reports.values())
        self._has_lost_agent |= has_orphans
        return self._has_lost_agent and any(has_orphans if each is None else each.is_writing for each in self._reports.values())

    def close(self) -> None:
        """On any thread."""
        for task in self._tasks:
            task.get_loop().call_soon_threadsafe(task.cancel)

    async def _read(self, host: str, port: int) -> None:
        with suppress(OSError, ValueError):  # also another server's long line
            reader, writer = await asyncio.open_connection(host, port)
            with closing(writer):
                self._reports[host, port] = None
                while True:
                    try:
                        async with asyncio.timeout(SILENCE_S):
                            line = await reader.readline()
                    except TimeoutError:
                        del self._reports[host, port]
                        line = await reader.readline()
                    if line not in self._valid:
                        break
                    self._reports[host, port] = self._valid[line]
        self._reports.pop((host, port), None)


async def is_reachable(reaper: Sequence[Address]) -> bool:
    """At any of its addresses."""
    for each in reaper:
        with suppress(OSError, ValueError):
            async with asyncio.timeout(PROBE_S):
                (await asyncio.open_connection(*each))[1].close()
            return True
    return False
