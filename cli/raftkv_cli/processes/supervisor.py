"""Runs the program of `raftkv lock` and `raftkv elect`, so that none of its processes outlives the lock.

    raftkv (holds the lock) --socket--> supervisor --> program --> its processes

The supervisor is a fork of raftkv. It adopts the program's orphans, and exits when no process is left.

    event                               the processes of the program
    a signal to raftkv                  get it; if the program ends after a stop signal, the rest have the grace period
    the lock is lost                    get SIGTERM, and SIGKILL after the grace period
    raftkv is paused beyond the TTL     the same, by the supervisor's own clock
    raftkv is killed                    the same; the supervisor keeps the lease alive meanwhile, and then revokes it
    the supervisor is killed            get SIGKILL from raftkv
    the program exits by itself         are waited for, except daemons (other sessions), such as ssh's ControlPersist

At a terminal all share one process group, so that the terminal sends Ctrl-C and Ctrl-Z to all. Elsewhere supervisor and program
have a group each.
"""

import asyncio
import ctypes
import mmap
import os
import signal
import socket
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import NamedTuple, NoReturn

import click

from raftkv._runtime.clock import BootClock
from raftkv_cli.main import KILLED_BY
from raftkv_cli.processes import process_tree
from raftkv_cli.processes.program_command import start_program
from raftkv_cli.processes.signals import FORWARDED_SIGNALS, STOP_SIGNALS, SignalQueue

TERMINATE = 0
"""The message for the end of the hold. All other messages are the number of a signal."""
POLL_S = 0.25
"""No event reports that a process has become a daemon."""
REPORT_AFTER_S = 1.0
OVERDUE_S = 2 * POLL_S
"""The supervisor acts this long after the deadline, because it learns of a renewal up to POLL_S late."""
KILL_S = 1.0
"""The time after the grace period within which all processes have been killed."""

KeepLock = Callable[[], AbstractAsyncContextManager[object]]
"""Keeps the lock during a block and releases it at the end, in a process that has not acquired it."""


class Program(NamedTuple):
    """A program to run under a lock."""

    words: Sequence[str]
    variables: Mapping[str, bytes]
    grace_s: float


class _Deadline:
    """The time at which the lock is lost unless it is renewed, in memory that raftkv shares with the supervisor."""

    def __init__(self, remaining: Callable[[], float]) -> None:
        self._remaining = remaining
        self._clock = BootClock()
        self._at = ctypes.c_double.from_buffer(mmap.mmap(-1, ctypes.sizeof(ctypes.c_double)))
        self._timer: asyncio.TimerHandle

    @property
    def passed_s(self) -> float:
        """Negative before the deadline."""
        return self._clock.now() - self._at.value

    def start_updates(self) -> None:
        now = self._clock.now()  # read first, so that a pause between the two readings makes the deadline earlier
        if remaining := self._remaining():
            self._at.value = now + remaining
        self._timer = asyncio.get_running_loop().call_later(POLL_S, self.start_updates)

    def stop_updates(self) -> None:
        self._timer.cancel()


class SupervisedProgram:
    """raftkv's side: starts the supervisor, and sends it messages."""

    def __init__(self, program: Program, keep_lock: KeepLock, remaining: Callable[[], float]) -> None:
        """`remaining` returns the seconds for which the lock is held at least."""
        self._deadline = _Deadline(remaining)
        self._deadline.start_updates()
        self._unrelated = {process.pid for process in process_tree.descendants()}
        """Children from before an `exec raftkv`, such as the `tee` of `> >(tee log)`."""
        process_tree.adopt_orphans()
        self._socket, theirs = socket.socketpair()
        with theirs:
            self._pid = os.fork()
            if self._pid == 0:
                self._socket.close()
                _supervise(program, theirs, keep_lock, self._deadline)
        self._socket.setblocking(False)

    def send(self, message: int) -> None:
        """Sends TERMINATE, or a signal to forward."""
        with suppress(OSError):  # the supervisor has exited
            self._socket.send(bytes([message]))

    async def wait(self) -> int:
        """Returns the program's exit code when none of its processes is left."""
        with self._socket, suppress(ConnectionResetError):
            if code := await asyncio.get_running_loop().sock_recv(self._socket, 1):
                self._deadline.stop_updates()
                with suppress(ChildProcessError):  # SIGCHLD is ignored
                    await asyncio.to_thread(os.waitpid, self._pid, 0)
                return code[0]
        while left := process_tree.descendants(without=self._unrelated):
            process_tree.send([process.pid for process in left], signal.SIGKILL)
            await asyncio.sleep(POLL_S)
            process_tree.reap()
        raise click.ClickException("the supervisor of the program has died, so the program was killed")


def _supervise(program: Program, parent: socket.socket, keep_lock: KeepLock, deadline: _Deadline) -> NoReturn:
    """The main function of the forked process."""
    try:
        process_tree.set_name(b"lock-supervisor")  # survives `killall -9 raftkv`
        process_tree.adopt_orphans()
        parent.setblocking(False)
        try:
            code = asyncio.run(_Supervisor(program, parent, keep_lock, deadline).run())
        except click.ClickException as error:
            error.show()
            code = error.exit_code
        with suppress(OSError):
            parent.send(bytes([code]))
    except Exception:  # noqa: BLE001 - it must not return into the code of the parent
        traceback.print_exc()
    finally:
        os._exit(0)


class _Supervisor:
    def __init__(self, program: Program, parent: socket.socket, keep_lock: KeepLock, deadline: _Deadline) -> None:
        self._program = program
        self._parent = parent
        self._keep_lock = keep_lock
        self._deadline = deadline
        self._overdue = False
        self._at_terminal = _in_foreground()
        self._process: asyncio.subprocess.Process
        self._unsignalled: set[int] | None = None
        """After a stop signal: the processes that it has not reached."""
        self._killing: asyncio.TimerHandle | None = None
        self._child_exited = asyncio.Event()
        self._all_ended = asyncio.Event()
        self._orphaned = False

    async def run(self) -> int:
        """Returns the exit code of the program."""
        loop = asyncio.get_running_loop()
        if process_tree.SUPPORTED:
            loop.add_signal_handler(signal.SIGCHLD, self._child_exited.set)
        try:
            return await self._run()
        finally:
            loop.remove_signal_handler(signal.SIGCHLD)  # the loop closes its wakeup descriptor before it removes handlers

    async def _run(self) -> int:
        if not self._at_terminal:
            os.setpgid(0, 0)
        with SignalQueue(FORWARDED_SIGNALS) as signals, signals.handled_by(lambda _: None):  # raftkv gets them, too
            group = None if self._at_terminal else 0
            self._process = await start_program(self._program.words, self._program.variables, process_group=group)
            async with asyncio.TaskGroup() as tasks:
                following, reaping = tasks.create_task(self._follow_parent()), tasks.create_task(self._reap_orphans())
                enforcing = tasks.create_task(self._enforce_deadline())
                code = await self._process.wait()
                reaping.cancel()
                await self._wait_for_rest(crashed=code < 0)
                enforcing.cancel()
                self._all_ended.set()
                if not self._orphaned:
                    following.cancel()
        if self._overdue:
            raise click.ClickException("raftkv has not renewed its lease in time, so the program was terminated")
        return code if code >= 0 else KILLED_BY - code

    async def _enforce_deadline(self) -> None:
        """Counts the grace period from the deadline, as the cluster does, even if raftkv reports the loss late or never."""
        while True:
            await asyncio.sleep(POLL_S)
            passed_s = self._deadline.passed_s
            if passed_s > OVERDUE_S and self._killing is None:
                self._overdue = True
                self._terminate()
            if passed_s > max(OVERDUE_S, self._program.grace_s):
                self._signal_all(signal.SIGKILL)

    async def _follow_parent(self) -> None:
        with suppress(ConnectionResetError):
            while message := await asyncio.get_running_loop().sock_recv(self._parent, 1):
                if message[0] == TERMINATE:
                    self._terminate()
                else:
                    self._forward(message[0])
        self._orphaned = True
        self._terminate()
        async with self._keep_lock():
            await self._all_ended.wait()

    async def _reap_orphans(self) -> None:
        while await self._child_exited.wait():
            self._child_exited.clear()
            process_tree.reap(but=self._process.pid)

    async def _wait_for_rest(self, *, crashed: bool) -> None:
        report = asyncio.get_running_loop().call_later(REPORT_AFTER_S, self._report_rest)
        while self._any_left(with_daemons=crashed or self._killing is not None or self._unsignalled is not None):
            if self._unsignalled is not None and self._killing is None:
                process_tree.send(self._unsignalled & {each.pid for each in process_tree.descendants()}, signal.SIGTERM)
                self._kill_after(self._program.grace_s)
            self._child_exited.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._child_exited.wait(), POLL_S)
        report.cancel()

    def _any_left(self, *, with_daemons: bool) -> bool:
        if not process_tree.SUPPORTED:
            with suppress(OSError):
                os.killpg(self._process.pid, 0)
                return True
            return False
        if not process_tree.reap():
            return False
        sessions = {process.session for process in process_tree.descendants()}
        return with_daemons or not sessions or os.getsid(0) in sessions

    def _report_rest(self) -> None:
        pids = " ".join(str(process.pid) for process in process_tree.descendants())
        with suppress(OSError):
            click.echo(f"{self._program.words[0]} has ended; waiting for the processes that it has started: {pids}", err=True)

    # --- signals

    def _forward(self, number: int) -> None:
        from_terminal = self._at_terminal and number in {signal.SIGINT, signal.SIGQUIT}
        if number in {*STOP_SIGNALS, signal.SIGQUIT}:
            group = os.getpgrp() if from_terminal else self._process.pid
            self._unsignalled = {process.pid for process in process_tree.descendants() if process.group != group}
        if not from_terminal:
            self._signal_program(number)

    def _terminate(self) -> None:
        if self._killing is None:
            self._signal_all(signal.SIGTERM)
            self._kill_after(self._program.grace_s)

    def _kill_after(self, seconds: float) -> None:
        def kill() -> None:
            self._signal_all(signal.SIGKILL)
            self._kill_after(POLL_S)  # for processes that were forked meanwhile

        self._killing = asyncio.get_running_loop().call_later(seconds, kill)

    def _signal_all(self, number: int) -> None:
        others = [each.pid for each in process_tree.descendants() if self._process.pid not in {each.pid, each.group}]
        self._signal_program(number)
        process_tree.send(others, number)

    def _signal_program(self, number: int) -> None:
        """Signals the program's process group, or the program alone if it has none of its own."""
        with suppress(PermissionError):
            try:
                os.killpg(self._process.pid, number)
            except ProcessLookupError:
                if self._process.returncode is None:
                    process_tree.send([self._process.pid], number)


def _in_foreground() -> bool:
    """Whether this process is in the foreground process group of its terminal."""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    except OSError:
        return False
    finally:
        os.close(terminal)
