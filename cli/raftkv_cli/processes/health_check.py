"""The health check of `raftkv lock` and `raftkv elect`: a shell command, or an HTTP URL."""

import asyncio
import os
import re
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from subprocess import DEVNULL
from urllib.parse import urlsplit

import click

from raftkv_cli.formats.terminal import echo
from raftkv_cli.processes import process_tree

KILLED_WITHIN_S = 1.0

Probe = Callable[[], Awaitable[str]]
"""Runs a check once. Returns why it has failed; empty if it has passed."""


@dataclass(kw_only=True)
class HealthCheck:
    """Repeats a probe, and reports each change of its result on stderr."""

    name: str
    """The name of the lock."""
    probe: Probe
    interval_s: float
    """From the start of one check to the next, and the timeout of each."""
    failures: int
    """A holder hands over after so many in a row."""
    start_period_s: float | None
    """How long the program may take to pass its first check. None: the check does not depend on the program."""
    problem: str = ""
    """Why the last check has failed; empty if it has passed."""
    due: float = 0.0
    """The time of the next check, on the clock of the event loop."""

    async def passes(self) -> bool:
        """Runs the check now."""
        self.due = asyncio.get_running_loop().time() + self.interval_s
        try:
            async with asyncio.timeout_at(self.due):
                problem = await self.probe()
        except TimeoutError:
            problem = f"no result within {self.interval_s:.3g} s"
        except OSError as error:
            problem = str(error) or type(error).__name__
        if problem != self.problem:
            with suppress(OSError):  # a closed stderr must not end the checks
                echo(f"{self.name}: health check " + (f"fails: {problem}" if problem else "passes"), err=True)
        self.problem = problem
        return not problem

    async def passes_next(self) -> bool:
        """Runs the check when it is due."""
        await asyncio.sleep(self.due - asyncio.get_running_loop().time())
        return await self.passes()

    async def until_unhealthy(self) -> None:
        """Returns when a holder that starts now must hand over."""
        clock = asyncio.get_running_loop().time
        counts_from, failed = clock() + (self.start_period_s or 0.0), 0
        while failed < self.failures:
            if await self.passes_next():
                counts_from, failed = clock(), 0
            elif clock() >= counts_from:
                failed += 1


def parse_probe(text: str) -> Probe:
    """Returns the probe for the value of --health-check. Raises click.UsageError."""
    text = text.strip()
    if not text:  # as from an unset variable; a shell would pass it every time
        raise click.UsageError("--health-check is empty: give a command or a URL")
    if not re.match(r"\w+://|[\w.-]*:\d+(/|$)", text):
        return _CommandProbe(text)
    with suppress(ValueError):
        url = urlsplit(text)
        if url.scheme in {"http", "https"} and url.hostname and url.port != 0:
            return _http_probe(text)
    raise click.UsageError(f"--health-check: {text!r} is not a URL such as http://localhost:8080/health")


def _http_probe(url: str) -> Probe:
    """Uses no proxy and follows no redirect, because another server's response proves nothing."""
    import aiohttp

    async def probe() -> str:
        try:
            async with aiohttp.request("GET", url, allow_redirects=False, timeout=aiohttp.ClientTimeout()) as response:
                return "" if response.status // 100 == 2 else f"HTTP status {response.status}"
        except (aiohttp.ClientError, ValueError) as error:
            return str(error) or type(error).__name__

    return probe


class _CommandProbe:
    """Runs a command in a process group of its own, and kills what is left of the group afterwards."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._last: asyncio.subprocess.Process | None = None

    async def __call__(self) -> str:
        if self._last is not None and not _collect(self._last):  # as with a hung disk or GPU; more of them would pile up
            return "the previous check cannot be killed"
        self._last = process = await asyncio.create_subprocess_shell(
            self._command, stdin=DEVNULL, stdout=DEVNULL, process_group=0
        )
        try:
            code = await process.wait()
        finally:
            process_tree.send([-process.pid], signal.SIGKILL)
            with suppress(TimeoutError):
                async with asyncio.timeout(KILLED_WITHIN_S):
                    while not _collect(process):  # noqa: ASYNC110 - no event reports the end of a group
                        await asyncio.sleep(0.01)
                self._last = None
        return f"exit code {code}" if code else ""


def _collect(process: asyncio.subprocess.Process) -> bool:
    """Collects the orphans of its group, which raftkv adopts while it runs a program. Returns whether all have ended."""
    try:
        while process.returncode is not None and os.waitpid(-process.pid, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return True
    return False
