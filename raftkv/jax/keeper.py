"""A small process beside each JAX process, for the two duties of an agent that a busy or hung interpreter cannot do itself.

It renews the node's lease while its parent lives, also while a C call there holds the interpreter's lock. And it kills its parent when
a hang has ended their round (RAFTKV_RESTART_HUNG). It runs as a script, because importing its package would import jax.
"""

import asyncio
import math
import os
import signal
import subprocess
import sys
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from pathlib import Path

from raftkv._runtime.log_line import log_line
from raftkv.client import Client
from raftkv.client.jobs.calls import change
from raftkv.client.jobs.participant import DISCONNECT_GRACE_S, node_lease
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb

POLL_S = 0.2
LEAVE_S = 2.0


class KeptLease:
    """The lease of a node, held by a keeper."""

    def __init__(self, job: str, node: str, ttl: int, access: Mapping[str, str]) -> None:
        """`access`: the variables with the cluster's endpoints and credentials."""
        self.id = 0
        self._keeper = subprocess.Popen(  # noqa: S603  # this file
            [sys.executable, "-P", __file__, str(os.getpid()), job, node, str(ttl)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            env={**os.environ, **access, "PYTHONPATH": os.pathsep.join(sys.path)},
        )

    @property
    def alive(self) -> bool:
        return self._keeper.poll() is None

    async def open(self) -> None:
        """Waits until the lease is granted. Raises RaftKVError."""
        assert self._keeper.stdout is not None
        with self._keeper.stdout as output:
            try:
                line = (await asyncio.to_thread(output.readline)).decode().strip()
                if not line.isdigit():
                    raise RaftKVError(f"no lease for this process: {line or 'its keeper has ended'}")
                self.id = int(line)
            finally:
                if not self.id:
                    await self.close()

    async def close(self, *, timeout: float | None = None) -> None:  # noqa: ARG002, ASYNC109  # as HeldLease
        """Ends the keeper. The lease ends with its connection."""
        self._keeper.kill()
        self._keeper.wait()


async def _keep(parent: int, job: str, node: str, ttl: int) -> None:
    async with Client(timeout=math.inf) as client, asyncio.TaskGroup() as tasks:
        for duty in (_hold_lease(client, ttl), _outlive(parent, ttl), _kill_after_hang(client, parent, job, node)):
            tasks.create_task(_exit_after(duty))


async def _exit_after(duty: Awaitable[None]) -> None:
    try:
        await duty
    except RaftKVError as error:
        with suppress(OSError):  # the parent reads only the first line
            os.write(1, f"{error}\n".encode())
    os._exit(0)  # does not wait for a cluster that may be unreachable


async def _hold_lease(client: Client, ttl: int) -> None:
    async with node_lease(client, ttl, DISCONNECT_GRACE_S) as lease:
        os.write(1, b"%d\n" % lease.id)
        await lease.lost.wait()


async def _outlive(parent: int, ttl: int) -> None:
    """Returns when the parent has ended, or was suspended for the TTL."""
    suspended_s = 0.0
    while os.getppid() == parent and suspended_s < ttl:
        await asyncio.sleep(POLL_S)
        suspended_s = suspended_s + POLL_S if _is_suspended(parent) else 0.0


def _is_suspended(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].startswith(b" T")
    return False


async def _kill_after_hang(client: Client, parent: int, job: str, node: str) -> None:
    before = pb.Standing()
    async for status in client.rendezvous(job).watch(node):
        if before.role == pb.MEMBER and status.hangs > before.hangs:
            log_line(f"{status.reason}; killing process {parent}. `raftkv job history {job}` has the stacks")
            with suppress(RaftKVError):  # or the round's reason would become this node's death
                await client.call(
                    change("Leave"), pb.LeaveRequest(job=job, node=node, incarnation=status.incarnation), timeout=LEAVE_S
                )
            if os.getppid() == parent:
                os.kill(parent, signal.SIGKILL)
            return
        before = status


if __name__ == "__main__":
    for number in (
        signal.SIGTERM,
        signal.SIGINT,
        signal.SIGHUP,
        signal.SIGUSR1,
        signal.SIGUSR2,
    ):  # they are meant for the parent
        signal.signal(number, signal.SIG_IGN)
    asyncio.run(_keep(int(sys.argv[1]), sys.argv[2], sys.argv[3], int(sys.argv[4])))
