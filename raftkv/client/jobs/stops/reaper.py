"""A process that outlives its agent, so that orphaned workers can finish a save, and no later round writes beside them.

    event                                              the reaper
    its input ends while workers run                   puts a key (keys.py), for which the other nodes wait
    a new world forms, and no agent has a key          stops the orphans when they only wait, or at write_timeout
    the orphans end, or another launch has the port    exits

It sends no signal earlier: under torch orphans live on, and their end could make a peer fail during its save.
"""

import asyncio
import json
import logging
import os
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, TextIO

from raftkv._runtime.log_line import log_line
from raftkv.client import Client
from raftkv.client.environment import Access
from raftkv.client.jobs.attempts import process_identity
from raftkv.client.jobs.observers import Observers
from raftkv.client.jobs.participant import node_lease
from raftkv.client.jobs.stops import waits
from raftkv.client.jobs.stops.keys import StopKeys, Stopping
from raftkv.client.jobs.stops.open_files import CLOCK, wait_for_exit
from raftkv.client.lease import HeldLease
from raftkv.errors import RaftKVError
from raftkv.preloaded import ADDRESS

POLL_S = 1.0
"""For the member."""


class ReaperOptions(NamedTuple):
    """The settings of an agent that its reaper needs."""

    cluster: str
    job: str
    ttl: int
    disconnect_grace_s: float
    write_timeout_s: float


class Workers(NamedTuple):
    """Of one round. The agent sends them as a line of JSON."""

    token: int
    identities: list[tuple[int, str]]
    """In the order of the local ranks."""
    shutdown_timeout_s: float
    preloaded_address: str


class Reaper:
    """The agent's side. If the process cannot run, orphans live on as under torch."""

    def __init__(self, access: Access, options: ReaperOptions, observers: Observers | None) -> None:
        self._options = options
        self._listeners = [] if observers is None else [observers.listener.fileno()]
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
                [sys.executable, "-P", "-m", __name__, json.dumps(self._options), *map(str, self._listeners)],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env=self._environment,
                pass_fds=self._listeners,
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
    """The workers of one round. A container's first process may never collect a zombie."""

    def __init__(self, workers: Workers) -> None:
        self._workers = workers

    def running(self) -> dict[int, int]:
        """The ids of those that have not ended, by local rank."""
        known = enumerate(self._workers.identities)
        return {worker: pid for worker, (pid, identity) in known if identity and identity == _identity(pid) and _is_alive(pid)}

    def stop(self) -> None:
        """With the process groups that they lead. A function has the agent's group."""
        workers = set(self.running().values())

        def remaining() -> dict[int, int]:
            found = {}
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    pid = int(process.name)
                    if (worker := pid if pid in workers else os.getpgid(pid)) in workers and _is_alive(pid):
                        found[pid] = worker
            workers.intersection_update(found.values())  # the others may be reused
            return found

        for number in (signal.SIGTERM, signal.SIGKILL):
            for worker in workers:
                with suppress(OSError):
                    try:
                        os.killpg(worker, number)
                    except ProcessLookupError:
                        os.kill(worker, number)
            wait_for_exit(remaining, self._workers.shutdown_timeout_s, waits.POLL_S)


def _is_alive(pid: int) -> bool:
    try:
        return b"\nState:\tZ" not in Path(f"/proc/{pid}/status").read_bytes()
    except OSError:
        return False


def _identity(pid: int) -> str:
    try:
        return process_identity(Path(f"/proc/{pid}"))
    except OSError:
        return ""


class Reaping:
    """The reaper's side, after the agent's end."""

    def __init__(self, client: Client, options: ReaperOptions, workers: Workers, observers: Observers | None) -> None:
        self._client, self._options, self._token, self._observers = client, options, workers.token, observers
        self._keys = StopKeys(client, options.job)
        self._orphans = WorkerProcesses(workers)
        self._lease: HeldLease | None = None

    async def run(self) -> None:
        async with self._client:
            if await self._wait_for_world():
                await asyncio.to_thread(self._stop_orphans)
            _close(sys.stderr)  # a reader such as `tee` waits for the end of its pipe
            if self._lease is not None:
                await self._lease.close()

    async def _wait_for_world(self) -> bool:
        """Returns whether one waits for the end of the orphans."""
        while self._orphans.running():
            with suppress(RaftKVError):
                if not await self._is_own_member():
                    break
                if await self._is_awaited(await self._keep_key()):
                    return True
            await asyncio.sleep(POLL_S)
        return False

    def _stop_orphans(self) -> None:
        """The workers of all living agents have ended, so a wait for other ranks is one for ended ranks."""
        state, limit = waits.Waits(self._observers), CLOCK.now() + self._options.write_timeout_s
        while (running := self._orphans.running()) and CLOCK.now() < limit:
            state.poll_files(running)
            if state.poll(running):
                break
            state.explain("the killed agent")
            time.sleep(waits.POLL_S)
        if running:
            log_line("the job restarts, so the workers of the killed agent are stopped")
            _close(sys.stderr)
            self._orphans.stop()

    async def _is_own_member(self) -> bool:
        return all(each.name.endswith(f"@{self._options.cluster}") for each in (await self._client.members()).members)

    async def _keep_key(self) -> Counter[Stopping]:
        """Returns the states of the other nodes."""
        if self._lease is None or not self._lease.alive:
            self._lease = node_lease(self._client, self._options.ttl, self._options.disconnect_grace_s)
            await self._lease.open()
        own, others = await self._keys.read(self._lease.id)
        if own is None:
            await self._keys.set(self._lease.id, Stopping.ORPHANED)
        return others

    async def _is_awaited(self, others: Counter[Stopping]) -> bool:
        status = await self._client.rendezvous(self._options.job).status()
        return status.token > self._token and others.keys() <= {Stopping.ORPHANED}


def _close(stream: TextIO) -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _main() -> None:
    logging.disable(logging.WARNING)  # the member may end before the orphans
    client, workers = Client(wait_for_ready=False), Workers(0, [], 0, "")
    _close(sys.stdout)  # ends the wait of `Reaper.start`
    for line in sys.stdin:
        workers = Workers(*json.loads(line))
    if workers.preloaded_address:
        os.environ[ADDRESS] = workers.preloaded_address
    observers = Observers(socket.socket(fileno=int(sys.argv[2]))) if sys.argv[2:] else None
    asyncio.run(Reaping(client, ReaperOptions(*json.loads(sys.argv[1])), workers, observers).run())


if __name__ == "__main__":
    _main()
