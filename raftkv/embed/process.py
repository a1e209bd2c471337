"""Server processes: their command line, signals, and a guaranteed end.

    (new) --start--> running --kill/terminate--> ended --start--> running ...
                        ^ |
                  resume| |pause
                        | v
                      paused

A process never outlives its owner: every teardown calls `Process.end`, and on Linux the kernel kills the server when
this process ends. It has its own session, so Ctrl-C in the terminal does not reach it.
"""

import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from functools import cache
from pathlib import Path
from typing import ClassVar

from raftkv.errors import ArgumentError, ProcessEndedError

RAFTKV = (sys.executable, "-P", "-m", "raftkv_cli.main")
"""With -P, a folder `raftkv` in the current one does not hide the installed package."""
SERVE = (*RAFTKV, "serve")
TERMINATE_TIMEOUT_S = 30.0
STACKS_S = 0.2
"""The time that a node needs to write its stacks, once it has begun."""
STACKS_TIMEOUT_S = 5.0
"""On a busy machine a node begins late, and a paused one never does."""
_SETPRIV_IN_PYTHON = """
import ctypes, os, signal, sys
ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
os.execvp(sys.argv[1], sys.argv[1:])
"""


def member_flags(name: str, data: Path, *, client_url: str, peer_url: str, cluster: str, state: str) -> dict[str, str]:
    """The flags that make a server this member, by their names. `cluster` and `state`: those of the first start."""
    return {
        "name": name,
        "data-dir": str(data),
        "listen-client-urls": client_url,
        "advertise-client-urls": client_url,
        "listen-peer-urls": peer_url,
        "initial-advertise-peer-urls": peer_url,
        "initial-cluster": cluster,
        "initial-cluster-state": state,
    }


def as_flags(options: Mapping[str, object] | None) -> dict[str, str]:
    """Flags as users write them, with or without hyphens in front, and with hyphens or underscores."""
    if not isinstance(options, Mapping | None):
        raise ArgumentError(f"options must be a mapping from flags to values, not {options!r}")
    return {str(name).lstrip("-").replace("_", "-"): str(value) for name, value in (options or {}).items()}


def command_line(program: Sequence[str], flags: Mapping[str, str]) -> list[str]:
    """The command that starts a server."""
    return [*program, *(f"--{name}={value}" for name, value in flags.items())]


class Process:
    """A server process. Its output is appended to `log`."""

    ignored_variables: ClassVar[tuple[str, ...]] = ()
    """Prefixes of the variables that it does not inherit."""

    def __init__(self, name: str, command: Sequence[str], *, log: Path, environment: Mapping[str, str] | None = None) -> None:
        self.name = name
        self.log = log
        self.command = [*_die_with_parent(), *command]
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(self.ignored_variables)}
        self._environment = {**inherited, **(environment or {})}
        self._popen: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process id. setpriv executes the server, so both have the same id."""
        assert self._popen is not None, f"{self.name} was never started"
        return self._popen.pid

    @property
    def running(self) -> bool:
        """Whether the process was started and has not exited; also true while it is paused."""
        return self._popen is not None and self._popen.poll() is None

    def start(self) -> None:
        """Starts the process, also again after its end."""
        assert not self.running, f"{self.name} is running"
        if threading.current_thread() is threading.main_thread():
            self._popen = self._spawn()
            return
        started: Future[subprocess.Popen[bytes]] = Future()
        threading.Thread(target=self._spawn_and_wait, args=(started,), name=self.name, daemon=True).start()
        self._popen = started.result()

    def _spawn_and_wait(self, started: Future[subprocess.Popen[bytes]]) -> None:
        """The kernel kills the process when the thread that started it ends (PR_SET_PDEATHSIG), so this one lasts as long."""
        try:
            started.set_result(self._spawn())
        except Exception as error:  # noqa: BLE001   # the caller gets it
            started.set_exception(error)
        else:
            started.result().wait()

    def _spawn(self) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            return subprocess.Popen(  # noqa: S603  (the caller's own command)
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=self._environment,
                start_new_session=True,
            )

    def kill(self) -> None:
        """Sends SIGKILL and waits for the exit."""
        self.send_signal(signal.SIGKILL)
        self.wait_for_end(TERMINATE_TIMEOUT_S)

    def terminate(self) -> int:
        """Sends SIGTERM and returns the exit status."""
        self.send_signal(signal.SIGTERM)
        return self.wait_for_end(TERMINATE_TIMEOUT_S)

    def pause(self) -> None:
        """Sends SIGSTOP: connections stay open, but the process does nothing."""
        self.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Sends SIGCONT."""
        self.send_signal(signal.SIGCONT)

    def print_stacks(self) -> None:
        """Has a node of raftkv write the stacks of its threads to its log."""
        if not self.running:
            return
        before = self.log.stat().st_size
        self.send_signal(signal.SIGUSR1)
        for _ in range(round(STACKS_TIMEOUT_S / STACKS_S)):
            with self.log.open("rb") as log:
                log.seek(before)
                has_begun = b"most recent call first" in log.read()
            if self.ended_within(STACKS_S) or has_begun:
                return

    def end(self) -> None:
        """Kills the process if it exists."""
        if self.running:
            self.kill()

    def ended_within(self, seconds: float) -> bool:
        """Waits for the process to exit. False if it still runs after `seconds`."""
        assert self._popen is not None, f"{self.name} was never started"
        try:
            self._popen.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        return True

    def wait_for_end(self, seconds: float) -> int:
        """Returns the exit status. A process that does not exit in time is killed, and ProcessEndedError is raised."""
        assert self._popen is not None, f"{self.name} was never started"
        try:
            return self._popen.wait(seconds)
        except subprocess.TimeoutExpired:
            self._popen.kill()
            self._popen.wait()
            raise ProcessEndedError(f"{self.name} did not exit within {seconds} s:\n{self.log_tail()}") from None

    def check_running(self) -> None:
        """Raises ProcessEndedError if the process has exited."""
        if not self.running:
            status = None if self._popen is None else self._popen.returncode
            raise ProcessEndedError(f"{self.name} exited with status {status}:\n{self.log_tail()}")

    def log_tail(self, lines: int = 40) -> str:
        """Returns the last lines of the log."""
        if not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    def send_signal(self, number: signal.Signals) -> None:
        """Raises ProcessEndedError if the process has exited."""
        self.check_running()
        assert self._popen is not None
        self._popen.send_signal(number)


class IsolatedProcess(Process):
    """Ignores the variables that configure a server, because they may name the files of another one."""

    ignored_variables = ("RAFTKV_", "ETCD_")


@cache
def _die_with_parent() -> Sequence[str]:
    """The words before a command. setpriv(1) starts faster, but those of BusyBox and of util-linux before 2.33 lack the option."""
    if setpriv := shutil.which("setpriv"):
        usage = subprocess.run([setpriv, "--help"], stdin=subprocess.DEVNULL, capture_output=True, check=False)  # noqa: S603
        if b"--pdeathsig" in usage.stdout:
            return setpriv, "--pdeathsig", "KILL", "--"
    return (sys.executable, "-I", "-S", "-c", _SETPRIV_IN_PYTHON) if sys.platform == "linux" else ()
