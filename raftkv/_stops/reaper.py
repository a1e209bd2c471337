"""A process that outlives its agent, so that orphaned workers can finish a save, and no later round writes beside them.

    event                                              the reaper
    a node connects                                    reports whether its workers write, and whether they are orphans
    its input ends while workers run                   puts a key, for which later rounds wait
    a new world forms, and no agent has a key          waits while any orphans write, and stops its own
    the orphans end, or another launch has the port    exits

It sends no signal earlier: under torch orphans live on, and their end could make a peer fail during its save.
"""

import asyncio
import json
import logging
import math
import os
import resource
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from raftkv._stops.open_files import CLOCK, FILES_POLL_S, WRITE_PAUSE_S, OpenFiles, wait_for_exit
from raftkv._stops.shared_writes import Address, Report, SharedWrites
from raftkv.client import Client
from raftkv.client.environment import Access
from raftkv.client.jobs.attempts import process_identity
from raftkv.client.jobs.participant import node_lease
from raftkv.client.lease import HeldLease
from raftkv.errors import RaftKVError
from raftkv.log_line import log_line
from raftkv.preloaded import ADDRESS

WRITERS = "/raftkv/adopt/writers/"
"""A leased key for each node on which workers of an ended round may still write."""
WRITERS_WITH_AGENT = WRITERS + "agents/"
WRITERS_WITHOUT_AGENT = WRITERS + "orphans/"
POLL_S = 1.0
"""For the member. A write is reported for as long, so that no reader misses it."""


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
    reapers: Sequence[Address] = ()


class Reaper:
    """The agent's side. If the process cannot run, orphans live on as under torch."""

    def __init__(self, access: Access, options: ReaperOptions) -> None:
        self.port = 0
        """For its reports. It changes with the process."""
        self._options = options
        self._environment = os.environ | access.environment()
        self._process: subprocess.Popen[bytes] | None = None
        os.register_at_fork(after_in_child=self._close_input)

    def watch(self, token: int, pids: Iterable[int], shutdown_timeout_s: float, reapers: Sequence[Address]) -> None:
        """Replaces the workers of the last call."""
        workers = Workers(
            token, [(pid, _identity(pid)) for pid in pids], shutdown_timeout_s, os.environ.get(ADDRESS, ""), reapers
        )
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
            has_ipv6 = socket.has_dualstack_ipv6()
            family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
            with socket.create_server(("", 0), family=family, dualstack_ipv6=has_ipv6) as listener:
                self.port = listener.getsockname()[1]
                self._process = subprocess.Popen(  # noqa: S603 (this module)
                    [sys.executable, "-P", "-m", __name__, json.dumps(self._options), str(listener.fileno())],
                    bufsize=0,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    env=self._environment,
                    pass_fds=[listener.fileno()],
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


class WorkerProcesses:
    """The workers that still run, with the process groups that they lead. A function has the agent's group."""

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
    """The reaper's side."""

    def __init__(self, client: Client, options: ReaperOptions) -> None:
        self._client, self._options = client, options
        self._workers = Workers(0, [], 0, "")
        self._has_agent = True
        self._readers = 0
        self._written_at = -math.inf
        self._lease: HeldLease | None = None

    async def run(self, listener: socket.socket) -> None:
        server = await asyncio.start_server(self._report, sock=listener, backlog=socket.SOMAXCONN)
        polling = asyncio.get_running_loop().create_task(self._poll_files(), name="poll of files")
        while line := await asyncio.to_thread(sys.stdin.readline):
            self._workers = Workers(*json.loads(line))
            if self._workers.preloaded_address:
                os.environ[ADDRESS] = self._workers.preloaded_address
        self._has_agent = False
        orphans = WorkerProcesses(self._workers)
        async with self._client:
            if await self._wait_for_world(orphans):
                log_line("the job restarts: the workers of the killed agent are stopped when they have finished writing")
                await self._wait_for_files(orphans)
                await asyncio.to_thread(orphans.stop)
            if self._lease is not None:
                await self._lease.close()
        polling.cancel()
        server.close()

    async def _poll_files(self) -> None:
        while True:
            await asyncio.sleep(FILES_POLL_S)
            workers = self._workers
            if self._readers or not self._has_agent:
                files, processes = OpenFiles(workers.shutdown_timeout_s), WorkerProcesses(workers)
                while workers is self._workers and (self._readers or not self._has_agent):
                    if files.active(processes.running().values(), CLOCK.now()):
                        self._written_at = CLOCK.now()
                    await asyncio.sleep(FILES_POLL_S)

    async def _report(self, _reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._readers += 1
        with closing(writer), suppress(OSError, asyncio.CancelledError):  # Python 3.11 would log the cancellation
            while True:
                await asyncio.sleep(FILES_POLL_S)
                writer.write(Report(not self._has_agent, self._is_writing()).line(self._options.cluster))
                await writer.drain()
        self._readers -= 1

    def _is_writing(self) -> bool:
        return CLOCK.now() < self._written_at + POLL_S

    async def _wait_for_world(self, orphans: WorkerProcesses) -> bool:
        """Returns whether one waits for the end of the orphans."""
        while orphans.running():
            with suppress(RaftKVError):
                if not await self._is_own_member():
                    break
                await self._keep_key()
                if await self._is_awaited():
                    return True
            await asyncio.sleep(POLL_S)
        return False

    async def _wait_for_files(self, orphans: WorkerProcesses) -> None:
        """Adds up its sleeps, because the clock also runs while the whole job is suspended."""
        quiet_s, limit = 0.0, CLOCK.now() + max(self._options.write_timeout_s, WRITE_PAUSE_S)
        with closing(SharedWrites(self._options.cluster, self._workers.reapers)) as shared:
            while orphans.running() and quiet_s < WRITE_PAUSE_S and CLOCK.now() < limit:
                await asyncio.sleep(FILES_POLL_S)
                quiet_s = 0.0 if await shared.active() or self._is_writing() else quiet_s + FILES_POLL_S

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
        return status.token > self._workers.token and not await has_keys(self._client, WRITERS_WITH_AGENT)


async def has_keys(client: Client, prefix: str, timeout_s: float | None = None) -> bool:
    return (await client.range(prefix, prefix=True, count_only=True, timeout=timeout_s)).count > 0


def _main() -> None:
    logging.disable(logging.WARNING)  # the member may end before the orphans
    with suppress(ValueError, OSError):  # each node connects
        most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    reaping = Reaping(Client(wait_for_ready=False), ReaperOptions(*json.loads(sys.argv[1])))
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # ends the wait of `Reaper.start`
    asyncio.run(reaping.run(socket.socket(fileno=int(sys.argv[2]))))


if __name__ == "__main__":
    _main()
