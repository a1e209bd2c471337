"""This process as a node of its job: it joins when JAX first needs its rank, and leaves when it exits.

At exit the process reports success or a failure (exit_status.py). If that is unknown, or after a notice that the program has handled
itself (notices.py), it reports neither. If it is killed, its lease ends (keeper.py).

Process 0 of a round serves JAX's coordinator at a port that was free when it joined. The port stays bound, without listening, until
the round has formed, so that two processes of a host never choose the same one.
"""

import asyncio
import atexit
import math
import os
import socket
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import jax

from raftkv._runtime.log_line import log_line
from raftkv.client import BlockingParticipant, Client, Participant, Round
from raftkv.client.environment import Access, wait_until_reached
from raftkv.client.jobs.agent import NodeAgent, explained_wait
from raftkv.client.jobs.settings import after_close
from raftkv.client.loop_thread import loop_thread
from raftkv.embed.job import job_members_from_environment
from raftkv.errors import JobClosedError, PreemptedError, RaftKVError, RendezvousTimeoutError
from raftkv.jax import exit_status
from raftkv.jax.keeper import KeptLease
from raftkv.jax.notices import OwnNotices
from raftkv.jax.settings import ProcessSettings, from_environment
from raftkv.pb import rendezvous as pb

TIMEOUT_S = 300.0
"""Timeout for the round, unless JAX sets one."""
LEAVE_S = 10.0
"""How long an ending process waits for the cluster. After that, its lease expires."""
UNKNOWN_EXIT = (
    "this process reports neither success nor failure, because Python does not show the code of its SystemExit. "
    "Import raftkv.jax at the top of the program, and end with sys.exit(CODE)"
)


class Process:
    """The membership of this process in its job."""

    def __init__(self, settings: ProcessSettings) -> None:
        """Prepares the membership; `next_round` joins."""
        self._members = job_members_from_environment(settings.job)
        self._settings = settings if self._members is None else replace(settings, tls=self._members.access.tls)
        variables = {} if self._members is None else self._members.access.environment()
        self._exported = {name: value for name, value in variables.items() if not os.environ.get(name)}
        """The certificate of the job's own members, for the program's `Client()`."""
        os.environ.update(self._exported)
        self._port = ReservedPort(settings.local_address)
        self._client: Client
        self._participant: Participant
        loop_thread().run(self._make())
        self.node = BlockingParticipant(self._participant)
        self._opened = False
        self.awaits_outcome = False
        self.exit_code = 0
        """After `close`: the exit code that makes the launcher start this process again; 0: none is needed."""

    async def _make(self) -> None:
        settings = self._settings
        access = Access(settings.endpoints, settings.user, settings.password, settings.tls, settings.password_file)
        self._client = Client(**access.arguments(), timeout=math.inf)
        self._participant = self._client.rendezvous(settings.job).participant(
            settings.node,
            settings.settings,
            address=self._port.address,
            segments=settings.segments,
            ttl=settings.ttl,
            machine=socket.gethostname(),
            temporary_name=settings.temporary_name,
            program=Path(sys.argv[0]).name,
            reopen=settings.reopen,
        )
        variables = access.environment()
        self._participant.make_lease = lambda: KeptLease(settings.job, settings.node, settings.ttl, variables)
        self._agent = NodeAgent(self._participant)

    def next_round(self, timeout_s: float) -> Round:
        """Joins and waits for the next round; if the process is in one, that round ends."""
        try:
            return loop_thread().run(self._next_round(timeout_s))
        except PreemptedError as error:
            log_line(str(error), prefix="")
            raise SystemExit(self._settings.requeue_exit_code) from None
        except JobClosedError as error:
            error.add_note(after_close(error, "RAFTKV_REOPEN=true", "RAFTKV_JOB"))
            raise
        finally:
            self._port.release()

    async def _next_round(self, timeout_s: float) -> Round:
        if self._members is not None:
            await self._members.enter(timeout_s)
        try:
            async with asyncio.timeout(timeout_s) as limit:
                if not self._opened:
                    await wait_until_reached(self._client, timeout=math.inf)  # until `limit`
                    await self._participant.open()
                    self._opened = True
        except TimeoutError:
            raise RendezvousTimeoutError(self._settings.job, timeout_s) from None
        left_s = (limit.when() or 0.0) - asyncio.get_running_loop().time()
        joining = self._agent.next_round(timeout=max(0.0, left_s))
        return await (joining if self._members is None else self._members.next_round(self._settings.node, joining))

    def close(self, failure: str | None, *, preempted: bool = False, wait: bool = False) -> None:
        """Reports the result, and leaves. `failure`: as `exit_status.failure`. `wait`: a finished process stays, and sets
        `awaits_outcome`.
        """
        self._participant.preempted = preempted
        if failure is None and not preempted and self._participant.round is not None:
            log_line(UNKNOWN_EXIT)
            with suppress(RuntimeError):
                jax.distributed.shutdown()  # waits for the others, which may still need this round
        loop_thread().run(self._close_after(lambda: self._report_result(failure, wait=wait)))

    def close_after_outcome(self) -> None:
        """Waits for the job's outcome, which decides `exit_code`, and leaves."""
        self.awaits_outcome = False
        loop_thread().run(self._close_after(self._outcome))

    async def _close_after(self, step: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            if self._participant.round is not None:
                await self._agent.unless_unreachable(step(), LEAVE_S)
            if self.awaits_outcome:
                return
            await asyncio.wait_for(self._participant.close(), LEAVE_S)
        except (RaftKVError, TimeoutError) as error:
            log_line(f"job {self._settings.job} may not know the result of this process: {error}")
        await self._client.close()
        if self._members is not None:
            await self._members.leave()
        for name in self._exported:
            os.environ.pop(name, None)

    async def _report_result(self, failure: str | None, *, wait: bool) -> None:
        if failure is None and not self._participant.preempted:
            return
        with suppress(RaftKVError):
            if failure:
                await self._participant.fail(failure.splitlines()[0])
                return
            self.exit_code = self._settings.requeue_exit_code
            if not self._participant.preempted and await self._agent.finish(timeout=0):
                self.exit_code, self.awaits_outcome = 0, wait

    async def _outcome(self) -> None:
        self.exit_code = self._settings.requeue_exit_code
        with explained_wait(self._settings.job):
            status = await self._participant.until(lambda status: status.role != pb.DONE)
        if status.outcome == pb.SUCCEEDED:
            self.exit_code = 0


class ReservedPort:
    """A free port, bound so that no other process gets it."""

    def __init__(self, host: str) -> None:
        self._socket = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        self._socket.bind(("", 0))
        shown = f"[{host}]" if ":" in host else host
        self.address = f"{shown}:{self._socket.getsockname()[1]}"

    def release(self) -> None:
        """Frees the port for JAX's coordinator. Idempotent."""
        self._socket.close()


class _Holder:
    """Holds the single `Process`, which is created on first use."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: Process | None = None
        self._finished: Process | None = None
        self._notices: OwnNotices
        self._exit_code = 0

    def get(self) -> Process:
        with self._lock:
            if self._process is None:
                self._process, self._notices = Process(from_environment()), OwnNotices()
                atexit.register(self._at_exit)
            return self._process

    def close(self, *, at_exit: bool = False) -> None:
        with self._lock:
            process, self._process = self._process, None
        if process is not None:
            failure = exit_status.failure() if at_exit else ""
            process.close(failure, preempted=self._notices.close() and at_exit, wait=at_exit)
            self._exit_code, self._finished = process.exit_code, process if process.awaits_outcome else None

    def exit_with_outcome(self) -> None:
        """Enters JAX's last barrier first: others may wait in it, and its timeout ends those that wait in a collective."""
        if self._finished is not None:
            try:
                jax.distributed.shutdown()
            finally:
                self._finished.close_after_outcome()
                _exit_unless_zero(self._finished.exit_code)

    def _at_exit(self) -> None:
        self.close(at_exit=True)
        if self._exit_code:  # only os._exit can change the code now, and it skips JAX's own handler
            jax.distributed.shutdown()
            _exit_unless_zero(self._exit_code)


def _exit_unless_zero(code: int) -> None:
    if code:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError):  # its reader may have ended
                stream.flush()
        os._exit(code)


_HOLDER = _Holder()
atexit.register(_HOLDER.exit_with_outcome)  # now, so that it runs after the program's handlers, which may need JAX


def next_round(timeout_s: float | None) -> Round:
    """Joins the job and waits for the next round; see `Process.next_round`."""
    return _HOLDER.get().next_round(TIMEOUT_S if timeout_s is None else timeout_s)


def current_round() -> Round:
    """Returns the current round; joins if the process is in none."""
    found = _HOLDER.get().node.round
    return next_round(None) if found is None else found


def node() -> BlockingParticipant:
    """Returns this process as a node of the job: progress, barriers, checkpoints, preemption, and the end of its round."""
    return _HOLDER.get().node


def succeed() -> None:
    """Reports success, and leaves the job."""
    _HOLDER.close()


def fail(reason: str = "") -> None:
    """Reports a failure, which ends the round for all processes. This process may join the next round."""
    node().fail(reason)
