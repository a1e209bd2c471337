"""A process that outlives its agent, so that orphaned workers can finish a save, and no later round writes beside them.

    event                                              the reaper
    its input ends while workers run                   puts a key, for which later rounds wait, and reports the orphans' writes
    a new world forms, and no agent has a key          waits while any orphans write, and stops its own
    the orphans end, or another launch has the port    exits

It sends no signal earlier: under torch orphans live on, and their end could make a peer fail during its save.
"""

import asyncio
import json
import logging
import math
import os
import signal
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from raftkv._stops.open_files import CLOCK, FILES_POLL_S, WRITE_PAUSE_S, OpenFiles, wait_for_exit
from raftkv._stops.shared_writes import INTERVAL_S, WRITERS_WITH_AGENT, WRITERS_WITHOUT_AGENT, SharedWrites, has_keys
from raftkv.client import Client
from raftkv.client.environment import Access
from raftkv.client.jobs.attempts import process_identity
from raftkv.client.jobs.participant import node_lease
from raftkv.client.lease import HeldLease
from raftkv.errors import RaftKVError
from raftkv.log_line import log_line
from raftkv.preloaded import ADDRESS


class ReaperOptions(NamedTuple):
    cluster: str
    job: str
    ttl: int
    disconnect_grace_s: float
    write_timeout_s: float


class Workers(NamedTuple):
    """Of one round. The agent sends them as a line of JSON."""

    token: int
    identities: list[tuple[int, str]]
    shutdown_timeout_s: float
    preloaded_address: str


class Reaper:
    """The agent's side. If the process cannot run, orphans live on as under torch."""

    def __init__(self, access: Access, options: ReaperOptions) -> None:
        self._options = options
        self._environment = os.environ | access.environment()
        self._process: subprocess.Popen[bytes] | None = None
        os.register_at_fork(after_in_child=self._close_input)

    def watch(self, token: int, pids: Iterable[int], shutdown_timeout_s: float) -> None:
        """Replaces the workers of the last call."""
        workers = Workers(token, [(pid, _identity(pid)) for pid in pids], shutdown_timeout_s, os.environ.get(ADDRESS, ""))
        if self._process is not None and self._process.stdin is not None:
            with suppress(BrokenPipeError):
                self._process.stdin.write(f"{json.dumps(workers)}\n".encode())

    def close(self) -> None:
        if self._process is not None:
            with self._process:
                self._process.kill()
            self._process = None

    def start(self) -> None:
        """Unless it runs. Returns when it has read the certificates, which are deleted at the agent's end."""
        if self._process is not None and self._process.poll() is None:
            return
        self.close()
        before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # inherited, against a scheduler's signals
        try:
            self._process = subprocess.Popen(  # noqa: S603 (this module)
                [sys.executable, "-P", "-m", __name__, json.dumps(self._options)],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env=self._environment,
                start_new_session=True,
            )
        except OSError as error:
            log_line(f"WARNING: if this agent is killed, its workers are not stopped before a restart: {error}")
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
        if self._process is not None and self._process.stdout is not None:
            self._process.stdout.read()

    def _close_input(self) -> None:
        """A forked worker would keep it open after the agent's end."""
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()


class Orphans:
    """The workers that have outlived their agent, with the process groups that they lead. A function has the agent's group."""

    def __init__(self, workers: Workers) -> None:
        self._ids = {pid for pid, identity in workers.identities if identity and identity == _identity(pid)}
        self._timeout_s = workers.shutdown_timeout_s

    def running(self) -> dict[int, int]:
        """Their processes, numbered. A container's first process may never collect a zombie."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                pid = int(process.name)
                worker = pid if pid in self._ids else os.getpgid(pid)
                if worker in self._ids and b"\nState:\tZ" not in (process / "status").read_bytes():
                    found[pid] = worker
        self._ids = set(found.values())  # the others may be reused
        return dict(enumerate(found))

    def stop(self) -> None:
        for number in (signal.SIGTERM, signal.SIGKILL):
            for worker in self._ids:
                with suppress(OSError):
                    try:
                        os.killpg(worker, number)
                    except ProcessLookupError:
                        os.kill(worker, number)
            wait_for_exit(self.running, self._timeout_s, FILES_POLL_S)


def _identity(pid: int) -> str:
    try:
        return process_identity(Path(f"/proc/{pid}"))
    except OSError:
        return ""


class Reaping:
    """The reaper's side, after the end of the agent."""

    def __init__(self, client: Client, options: ReaperOptions, workers: Workers) -> None:
        self._client, self._options, self._token = client, options, workers.token
        self._orphans = Orphans(workers)
        self._files = OpenFiles(workers.shutdown_timeout_s)
        self._shared = SharedWrites(client)
        self._lease: HeldLease | None = None

    async def run(self) -> None:
        async with self._client:
            if await self._wait():
                await asyncio.to_thread(self._orphans.stop)
            if self._lease is not None:
                await self._lease.close()

    async def _wait(self) -> bool:
        """Returns whether to stop the orphans."""
        awaited_at, written_at = math.inf, -math.inf
        while self._orphans.running():
            if awaited_at == math.inf:  # afterwards no call may delay the polls
                with suppress(RaftKVError):
                    if not await self._is_own_member():
                        return False
                    await self._keep_key()
                    if await self._is_awaited():
                        log_line(
                            "the job restarts: the workers of the killed agent are stopped when they have finished writing"
                        )
                        awaited_at = CLOCK.now()
            if await self._shared.exchange():
                written_at = CLOCK.now()
            if self._files.active(self._orphans.running().values(), now := CLOCK.now()):
                self._shared.record()
                written_at = now
            limit = awaited_at + self._options.write_timeout_s
            if now >= max(awaited_at + WRITE_PAUSE_S, min(written_at + WRITE_PAUSE_S, limit)):
                return True
            await asyncio.sleep(INTERVAL_S)
        return False

    async def _is_own_member(self) -> bool:
        return all(each.name.endswith(f"@{self._options.cluster}") for each in (await self._client.members()).members)

    async def _keep_key(self) -> None:
        if self._lease is None or not self._lease.alive:
            self._lease = node_lease(self._client, self._options.ttl, self._options.disconnect_grace_s)
            await self._lease.open()
        if await self._client.get(key := f"{WRITERS_WITHOUT_AGENT}{self._lease.id:x}") is None:
            await self._client.put(key, "", lease=self._lease.id)

    async def _is_awaited(self) -> bool:
        status = await self._client.rendezvous(self._options.job).status()
        return status.token > self._token and not await has_keys(self._client, WRITERS_WITH_AGENT)


def _main() -> None:
    logging.disable(logging.WARNING)  # the member may end before the orphans
    client, workers = Client(wait_for_ready=False), None
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # ends the wait of `Reaper.start`
    for line in sys.stdin:
        workers = Workers(*json.loads(line))
    if workers is not None:
        if workers.preloaded_address:
            os.environ[ADDRESS] = workers.preloaded_address
        asyncio.run(Reaping(client, ReaperOptions(*json.loads(sys.argv[1])), workers).run())


if __name__ == "__main__":
    _main()
