"""A process that outlives its agent, so that orphaned workers can finish a save, and no later round writes beside them.

    event                                       the reaper
    its input ends while workers run            puts a key, for which later rounds wait
    a new world forms, and no agent has a key   waits while the orphans write, and stops them
    the orphans or the job end                  exits

It sends no signal earlier: under torch orphans live on, and their end could make a peer fail during its save.
"""

import asyncio
import json
import logging
import os
import signal
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from raftkv._stops.open_files import FILES_POLL_S, WRITE_PAUSE_S, wait_for_exit, wait_for_files
from raftkv.client import Client
from raftkv.client.environment import Access
from raftkv.client.jobs.attempts import process_identity
from raftkv.client.jobs.participant import node_lease
from raftkv.errors import RaftKVError
from raftkv.log_line import log_line
from raftkv.pb import rendezvous as pb
from raftkv.preloaded import ADDRESS

WRITERS = "/raftkv/adopt/writers/"
"""A leased key for each node on which workers of an ended round may still write."""
WRITERS_WITH_AGENT = WRITERS + "agents/"
WRITERS_WITHOUT_AGENT = WRITERS + "orphans/"
POLL_S = 1.0


class ReaperOptions(NamedTuple):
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

    def watch(self, token: int, groups: Iterable[int], shutdown_timeout_s: float) -> None:
        """Replaces the workers of the last call. Each leads a process group."""
        workers = Workers(token, [(pid, _identity(pid)) for pid in groups], shutdown_timeout_s, os.environ.get(ADDRESS, ""))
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


class Orphans:
    """The process groups of the workers that have outlived their agent."""

    def __init__(self, workers: Workers) -> None:
        self._groups = {pid for pid, identity in workers.identities if identity and identity == _identity(pid)}
        self._timeout_s = workers.shutdown_timeout_s

    def running(self) -> dict[int, int]:
        """Their processes, numbered. A container's first process may never collect a zombie."""
        groups = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                pid = int(process.name)
                if (group := os.getpgid(pid)) in self._groups and b"\nState:\tZ" not in (process / "status").read_bytes():
                    groups[pid] = group
        self._groups = set(groups.values())  # the id of an empty group may be reused
        return dict(enumerate(groups))

    def stop(self, write_timeout_s: float) -> None:
        wait_for_files(self.running, WRITE_PAUSE_S, self._timeout_s, lambda: write_timeout_s, lambda: None)
        for number in (signal.SIGTERM, signal.SIGKILL):
            for group in self._groups:
                with suppress(OSError):
                    os.killpg(group, number)
            wait_for_exit(self.running, self._timeout_s, FILES_POLL_S)


def _identity(pid: int) -> str:
    try:
        return process_identity(Path(f"/proc/{pid}"))
    except OSError:
        return ""


async def _reap(client: Client, options: ReaperOptions, workers: Workers) -> None:
    orphans, lease = Orphans(workers), None
    async with client:
        while orphans.running():
            with suppress(RaftKVError):
                if lease is None or not lease.alive:
                    lease = node_lease(client, options.ttl, options.disconnect_grace_s)
                    await lease.open()
                if await client.get(key := f"{WRITERS_WITHOUT_AGENT}{lease.id:x}") is None:
                    await client.put(key, "", lease=lease.id)
                status = await client.rendezvous(options.job).status()
                if status.phase == pb.CLOSED:
                    break
                if status.token > workers.token and not await _agents_have_writers(client):
                    log_line("the job restarts, so the workers of the killed agent are stopped")
                    await asyncio.to_thread(orphans.stop, options.write_timeout_s)
                    break
            await asyncio.sleep(POLL_S)
        if lease is not None:
            await lease.close(timeout=POLL_S)


async def _agents_have_writers(client: Client) -> bool:
    return (await client.range(WRITERS_WITH_AGENT, prefix=True, count_only=True)).count > 0


def _main() -> None:
    logging.disable(logging.WARNING)  # the member may end before the orphans
    client, workers = Client(), None
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # ends the wait of `Reaper.start`
    for line in sys.stdin:
        workers = Workers(*json.loads(line))
    if workers is not None:
        if workers.preloaded_address:
            os.environ[ADDRESS] = workers.preloaded_address
        asyncio.run(_reap(client, ReaperOptions(*json.loads(sys.argv[1])), workers))


if __name__ == "__main__":
    _main()
