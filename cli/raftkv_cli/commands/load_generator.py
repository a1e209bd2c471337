"""The load of `raftkv check`: concurrent writers at a steady rate, or as fast as possible."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from math import sqrt
from random import SystemRandom
from typing import Any

import click

from raftkv.client import Client
from raftkv.errors import RaftKVError
from raftkv_cli.cli_context import CliContext
from raftkv_cli.http_get import http_get
from raftkv_cli.inspection.scrape import Scrape

WRITERS_PER_CLIENT = 100
"""Maximum number of concurrent writes of a client."""


@dataclass(slots=True)
class LoadResult:
    """Measurements of a load. Failed writes count only as errors."""

    seconds: float = 0.0
    writes: int = 0
    slowest_s: float = 0.0
    errors: Counter[str] = field(default_factory=Counter)
    _sum_s: float = 0.0
    _squares: float = 0.0

    def note(self, seconds: float) -> None:
        """Records the latency of a successful write."""
        self.writes += 1
        self.slowest_s = max(self.slowest_s, seconds)
        self._sum_s += seconds
        self._squares += seconds * seconds

    @property
    def rate(self) -> float:
        """Writes per second."""
        return self.writes / self.seconds if self.seconds else 0.0

    @property
    def deviation_s(self) -> float:
        """The standard deviation of the latencies."""
        if not self.writes:
            return 0.0
        mean = self._sum_s / self.writes
        return sqrt(max(0.0, self._squares / self.writes - mean * mean))


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadPlan:
    """Writes to make under a prefix without keys: at a steady rate for some time, or as fast as possible."""

    prefix: bytes
    key_bytes: int
    value_bytes: int
    writers: int
    rate: int = 0
    """Writes per second, for `seconds`; 0: as fast as possible."""
    seconds: int = 0
    writes: int = 0
    """Total number of writes if there is no rate."""

    @property
    def total(self) -> int:
        """The total number of writes."""
        return self.rate * self.seconds or self.writes

    async def run(self, cli: CliContext, bar: Any) -> LoadResult:
        """Runs the load. Raises click.UsageError if there are keys under the prefix."""
        shown = self.prefix.decode("utf-8", "backslashreplace")
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(cli.client()) for _ in range(-(-self.writers // WRITERS_PER_CLIENT))]
            if (await clients[0].range(self.prefix, prefix=True, limit=1, keys_only=True)).kvs:
                raise click.UsageError(f'prefix "{shown}" has keys. Delete with "raftkv del --prefix {shown}" first')
            stack.enter_context(bar)
            run = _LoadRun(self, bar)
            async with asyncio.TaskGroup() as tasks:
                for writer in range(self.writers):
                    tasks.create_task(run.write(clients[writer % len(clients)]))
            return run.finished()


class _LoadRun:
    """A running load. All writers share one schedule, so a late response delays one writer, not the rate."""

    def __init__(self, load: LoadPlan, bar: Any) -> None:
        self._load = load
        self._bar = bar
        self._random = SystemRandom()
        self._loop = asyncio.get_running_loop()
        self._begun = self._loop.time()
        self._next = 0
        self._result = LoadResult()

    def finished(self) -> LoadResult:
        """Returns the measurements."""
        self._result.seconds = self._loop.time() - self._begun
        return self._result

    async def write(self, client: Client) -> None:
        """One writer: makes the next write when it is due, until all are made or the time is up."""
        load = self._load
        value = bytes(load.value_bytes)
        while (number := self._next) < load.total:
            self._next += 1
            if load.rate:
                await asyncio.sleep(max(0.0, self._begun + number / load.rate - self._loop.time()))
                if self._loop.time() - self._begun > load.seconds:
                    return
            await self._put(client, value)
            if not load.rate or number % load.rate == load.rate - 1:
                self._bar.update(1)

    async def _put(self, client: Client, value: bytes) -> None:
        key = self._load.prefix + self._random.randbytes(self._load.key_bytes)
        sent = self._loop.time()
        try:
            await client.put(key, value)
        except RaftKVError as error:
            self._result.errors[str(error)] += 1
        else:
            self._result.note(self._loop.time() - sent)


async def resident_memory(cli: CliContext, when: str) -> float:
    """Returns the resident memory of the first endpoint's process in bytes, from its metrics."""
    endpoint = cli.settings.endpoint_list()[0]
    try:
        page = await asyncio.to_thread(http_get, cli, endpoint, "/metrics", timeout=cli.settings.command_timeout)
    except OSError as error:
        raise click.ClickException(f"cannot read the metrics of {endpoint}: {error}") from error
    found = Scrape.parse(page.text).value("process_resident_memory_bytes")
    if not found:
        raise click.ClickException(f"Could not read process_resident_memory_bytes {when} the put operations.")
    return found
