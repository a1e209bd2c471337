"""The command line of raftkv in processes that are forked from one in which raftkv is already loaded.

Importing raftkv takes a third of a second of CPU, and the tests start hundreds of nodes and commands. A forked process runs the command
line with its own environment, standard streams and signals; only the loaded modules are shared. Tests of the start itself, or of the
end of an interpreter, run `python -m raftkv_cli.main`.
"""

import ctypes
import gc
import multiprocessing
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from multiprocessing import forkserver, reduction
from multiprocessing.context import ForkServerContext
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock, RLock
from typing import Any

from raftkv.embed.process import Process
from raftkv_cli.root import COMMANDS

ROOT = Path(__file__).parents[2]
PRELOADED = [
    __name__,
    "raftkv.server.node.process",
    "raftkv.client.client",
    "raftkv.client.transport.connection",
    "encodings.idna",
    "raftkv.recipes.lock",
    "raftkv.recipes.election",
    "raftkv_cli.commands.member_watch",
    *{command.target.partition(":")[0] for command in COMMANDS.values()},
]
TIMEOUT_S = 60.0
_PR_SET_PDEATHSIG = 1
_STARTING = Lock()


class PreloadedProcess(Process):
    """Runs the command line of raftkv_cli.main that `command` contains. Other programs are started as usual."""

    def start(self) -> None:
        if "raftkv_cli.main" not in self.command:
            super().start()
            return
        assert not self.running, f"{self.name} is running"
        arguments = self.command[self.command.index("raftkv_cli.main") + 1 :]
        with Path(os.devnull).open("rb") as nothing, self.log.open("ab") as log:
            streams = {"stdin": nothing.fileno(), "stdout": log.fileno(), "stderr": log.fileno()}
            self._popen = ForkedCommand(arguments, **streams, env=self._environment)


class ForkedCommand:
    """`raftkv ARGUMENTS` in a session of its own, with the interface of subprocess.Popen, except for pipes."""

    def __init__(
        self,
        arguments: Sequence[str | bytes | Path],
        *,
        stdin: int,
        stdout: int,
        stderr: int,
        cwd: Path | None = None,
        env: Mapping[str, str] | None = None,
    ) -> None:
        streams = [_Descriptor(number) for number in (stdin, stdout, stderr)]
        command = ([os.fsdecode(argument) for argument in arguments], dict(env or os.environ), str(cwd or Path.cwd()), streams)
        self._process = _context().Process(target=_run, args=command)
        self._process.start()
        _poll_in_one_thread_at_a_time(self._process)
        self.pid = self._process.pid
        self.sentinel = self._process.sentinel

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if self._process.exitcode is None:
            raise subprocess.TimeoutExpired(self._process.name, timeout or 0)
        return self._process.exitcode

    def send_signal(self, number: signal.Signals) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # the fork server collects a process before it reports the exit code
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _poll_in_one_thread_at_a_time(process: Any) -> None:
    """The exit code comes through a pipe, once. If two threads read it, multiprocessing returns 255 to one of them."""
    popen, lock = process._popen, RLock()
    poll = popen.poll

    def alone(flag: int = os.WNOHANG) -> int | None:
        with lock:
            code: int | None = poll(flag)
            return code

    popen.poll = alone


def run_raftkv(
    *arguments: str | bytes | Path, text: bytes = b"", cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Runs `raftkv ARGUMENTS` with `text` as its standard input, and waits for its end."""
    with TemporaryFile() as stdin, TemporaryFile() as stdout, TemporaryFile() as stderr:
        stdin.write(text)
        stdin.seek(0)
        streams = {"stdin": stdin.fileno(), "stdout": stdout.fileno(), "stderr": stderr.fileno()}
        command = ForkedCommand(arguments, **streams, cwd=cwd, env=env)
        try:
            code = command.wait(TIMEOUT_S)
        finally:
            command.kill()
        stdout.seek(0)
        stderr.seek(0)
        return subprocess.CompletedProcess(arguments, code, stdout.read(), stderr.read())


class _Descriptor:
    """A file descriptor that is sent to the new process."""

    def __init__(self, number: int) -> None:
        self._number = number

    def __reduce__(self) -> tuple[Any, ...]:
        return _received, (reduction.DupFd(self._number),)


def _received(descriptor: Any) -> int:
    return descriptor.detach()


def _context() -> ForkServerContext:
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(PRELOADED)
    import pytest  # noqa: PLC0415 - not loaded in the forked processes

    with _STARTING, pytest.MonkeyPatch.context() as patch:
        if not _fork_server_runs():  # setenv can crash a thread of grpcio that reconnects, and calls getenv
            patch.setenv("PYTHONSAFEPATH", "1")  # like -P: PYTHONPATH comes before the current folder
            patch.setenv("PYTHONPATH", os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(ROOT)))))
            forkserver.ensure_running()
    return context


def _fork_server_runs() -> bool:
    pid = forkserver._forkserver._forkserver_pid
    return pid is not None and os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None


def _run(arguments: list[str], environment: Mapping[str, str], directory: str, streams: list[int]) -> None:
    gc.freeze()  # otherwise garbage collection would copy the pages of all loaded modules into each process
    os.setsid()
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGCHLD):
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    for stream in streams:
        os.close(stream)
    sys.stdin, sys.stdout = open(0, closefd=False), open(1, "w", closefd=False)  # noqa: SIM115 - open as long as the process
    sys.stderr = open(2, "w", buffering=1, errors="backslashreplace", closefd=False)  # noqa: SIM115 - the same
    sys.argv = ["raftkv", *arguments]
    from raftkv_cli.main import main  # noqa: PLC0415 - in the forked process

    main()
