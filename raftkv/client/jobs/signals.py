"""Signals as notices of preemption.

Python runs a signal handler only when the main thread executes bytecode, and a training loop may be in a collective for minutes. So a
thread also reads the signals from `signal.set_wakeup_fd`, unless the program or its event loop uses that.
"""

import os
import re
import signal
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import FrameType
from typing import Any

from raftkv._runtime.setting_text import clean_text
from raftkv.client import forked
from raftkv.client.exit_handlers import end_by_signal
from raftkv.errors import ConfigError

NOTICE_SIGNALS = "RAFTKV_NOTICE_SIGNALS"
"""The variable with the signals that the user has chosen. An agent passes it to its workers."""
DEFAULT_SIGNALS = (signal.SIGTERM,)
"""With these, the signals of NOTICE_SIGNALS are caught as well. Without that variable SIGUSR1 is, if it would end the process:
Slurm's --signal may reach every process of a job.
"""
PASS_ON_S = 0.25
"""How long the main thread gets to run the previous handler."""
_NO_NOTICES = frozenset({"SIGKILL", "SIGSTOP", "SIGCHLD"})
"""The first two cannot be caught, and the third comes whenever a child process ends."""


def parse_signals(text: str, label: str) -> frozenset[signal.Signals]:
    """Parses names such as `SIGUSR2,term`. `label`: where the user wrote them. Raises ConfigError."""
    names = {"SIG" + word.removeprefix("SIG") for word in re.split(r"[,;\s]+", clean_text(text).upper()) if word}
    if not names <= signal.Signals.__members__.keys():
        raise ConfigError(f"{label}={text}: write names of signals, such as SIGUSR2")
    if unfit := sorted(names & _NO_NOTICES):
        raise ConfigError(f"{label}={text}: write other signals, because {unfit[0]} cannot be a notice")
    return frozenset(signal.Signals[name] for name in names)


def _default_signals() -> set[signal.Signals]:
    chosen = set(parse_signals(os.environ.get(NOTICE_SIGNALS, ""), NOTICE_SIGNALS))
    if not chosen and hasattr(signal, "SIGUSR1") and signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
        chosen.add(signal.SIGUSR1)
    return chosen.union(DEFAULT_SIGNALS)


class SignalLog:
    """Records the signals that reach the program's own handlers while no SignalCatcher is active.

    It records nothing outside the main thread, or if the program or its event loop uses `signal.set_wakeup_fd`.
    """

    def __init__(self) -> None:
        self._reading, self._writing = socket.socketpair()
        self._reading.setblocking(False)
        self._writing.setblocking(False)
        with suppress(ValueError):
            _replace_wakeup_fd(-1, self._writing.fileno())
            _LOGS.append(self._writing)

    def close(self) -> set[int]:
        """Returns the signals."""
        numbers = b""
        with suppress(BlockingIOError):
            numbers = self._reading.recv(1 << 16)
        with suppress(ValueError):  # only the main thread can take the socket out of use
            if self._writing in _LOGS:
                _replace_wakeup_fd(self._writing.fileno(), -1)
                _LOGS.remove(self._writing)
            self._writing.close()
            self._reading.close()
        return set(numbers)


def _log_fd() -> int:
    return _LOGS[0].fileno() if _LOGS else -1


def _replace_wakeup_fd(old: int, new: int) -> None:
    if (other := signal.set_wakeup_fd(new, warn_on_full_buffer=False)) not in {old, -1}:
        signal.set_wakeup_fd(other)


class SignalCatcher:
    """Calls `on_signal` with the name of a signal, at least once, from any thread."""

    def __init__(self, signals: Sequence[signal.Signals], on_signal: Callable[[str], None]) -> None:
        self._signals = signals
        self._on_signal = on_signal
        self._before: dict[int, Any] = {}
        self._wakeup: socket.socket | None = None
        self._passing_on = False
        self.caught = 0
        """The last signal; 0: none."""

    def catch(self) -> None:
        """Installs the handlers. Only the main thread may call this. Raises ConfigError."""
        signals = _default_signals() if self._signals is DEFAULT_SIGNALS else set(self._signals)
        if not signals:
            return
        for number in signals:
            self._before[number] = signal.signal(number, self._handle)
        _CATCHING.append(self)
        reading, self._wakeup = socket.socketpair()
        reading.setblocking(True)
        self._wakeup.setblocking(False)
        _replace_wakeup_fd(_log_fd(), self._wakeup.fileno())
        threading.Thread(target=self._read, args=(reading,), name="raftkv signals", daemon=True).start()

    def release(self) -> None:
        """Restores the previous handlers."""
        before, self._before = self._before, {}
        for number, handler in before.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)  # None: it was not installed from Python
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None:
            _replace_wakeup_fd(wakeup.fileno(), _log_fd())
            wakeup.close()
            _CATCHING.remove(self)

    def pass_on(self) -> None:
        """Gives the caught signal the effect that it would have had without this object, unless that is released by now."""
        if self.caught in self._before and not self._passing_on:
            self._passing_on = True
            os.kill(os.getpid(), self.caught)
            timer = threading.Timer(PASS_ON_S, self._exit_if_blocked)
            timer.daemon = True
            timer.start()

    def _exit_if_blocked(self) -> None:
        if self._before.get(self.caught) is signal.SIG_DFL:
            os._exit(128 + self.caught)

    def _handle(self, number: int, _frame: FrameType | None) -> None:
        if self._passing_on:
            self.release()
            if signal.getsignal(number) is signal.SIG_DFL:
                end_by_signal(number)
            signal.raise_signal(number)
        else:
            self._notify(number)

    def _read(self, reading: socket.socket) -> None:
        with reading:
            while numbers := reading.recv(64):
                for number in numbers:
                    if signal.getsignal(number) == self._handle:
                        self._notify(number)

    def _notify(self, number: int) -> None:
        self.caught = number
        self._on_signal(signal.Signals(number).name)


_CATCHING: list[SignalCatcher] = []
_LOGS: list[socket.socket] = []


def _release_in_child() -> None:
    """A forked child, such as a worker of a data loader, takes no part in a stop, and its signals are not its parent's."""
    for catcher in _CATCHING[::-1]:
        catcher.release()
    while _LOGS:
        with _LOGS.pop() as log:
            _replace_wakeup_fd(log.fileno(), -1)


forked.register_at_fork(after_in_child=_release_in_child)
