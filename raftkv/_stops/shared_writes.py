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
Address = tuple[str, int]


class Report(NamedTuple):
    has_orphans: bool
    is_writing: bool

    def line(self, cluster: str) -> bytes:
        return f"{cluster} {self.has_orphans:d} {self.is_writing:d}\n".encode()


class SharedWrites:
    """Reads the reports of the launch `cluster`, from the first call of `active` until `close`."""

    def __init__(self, cluster: str, reapers: Sequence[Address]) -> None:
        reports = [Report(orphans, writing) for orphans in (False, True) for writing in (False, True)]
        self._valid = {each.line(cluster): each for each in reports}
        self._reapers = reapers[: resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2]  # the caller needs descriptors for /proc
        self._reports: dict[Address, Report] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def active(self) -> bool:
        """Whether there are orphans, and any node may be writing. It never waits."""
        if not self._tasks:
            loop = asyncio.get_running_loop()
            self._tasks = [loop.create_task(self._read(*each), name="reports of a reaper") for each in self._reapers]
        reports = self._reports.values()
        return any(each.has_orphans for each in reports) and any(each.is_writing for each in reports)

    def close(self) -> None:
        """On any thread."""
        for task in self._tasks:
            task.get_loop().call_soon_threadsafe(task.cancel)

    async def _read(self, host: str, port: int) -> None:
        with suppress(OSError, ValueError):  # also a timeout, and another server's long line
            reader, writer = await asyncio.open_connection(host, port)
            with closing(writer):
                report: Report | None = Report(has_orphans=False, is_writing=True)  # unknown
                while report is not None:
                    self._reports[host, port] = report
                    async with asyncio.timeout(SILENCE_S):
                        report = self._valid.get(await reader.readline())
        self._reports.pop((host, port), None)
