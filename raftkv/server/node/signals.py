"""The signal handlers of a node. Only SIGKILL and the signals of a crash end it without an orderly stop.

    SIGTERM SIGINT SIGQUIT SIGPWR SIGXCPU    an orderly stop
    SIGHUP                                   reopens log files, for logrotate. If the node's terminal was closed: a stop
    SIGUSR1                                  writes the stack of every thread to standard error, also if the event loop hangs
    SIGUSR2 SIGALRM ...                      ignored, although they end a process by default

Certificates need no signal: each new connection checks whether their files have changed (tls/contexts.py).
"""

import asyncio
import faulthandler
import os
import signal
from collections.abc import Callable
from contextlib import suppress

import structlog

from raftkv.errors import ConfigError
from raftkv.server.node.logs import LogOutputs

log = structlog.get_logger(__name__)


def _numbers(*names: str) -> set[signal.Signals]:
    """Returns those of the signals that exist on this system."""
    return {number for number in signal.Signals if number.name in names}


STOPPING = _numbers("SIGTERM", "SIGINT", "SIGQUIT", "SIGPWR", "SIGXCPU")
CRASHES = _numbers("SIGABRT", "SIGBUS", "SIGFPE", "SIGILL", "SIGSEGV", "SIGSYS", "SIGTRAP")
HARMLESS = _numbers("SIGCHLD", "SIGCONT", "SIGURG", "SIGWINCH", "SIGINFO")
"""They are ignored by default."""
SUSPENDING = _numbers("SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU")


def handle_signals(stop: Callable[[], object], logs: LogOutputs) -> None:
    """Installs the handlers. Call it on the event loop, in the main thread."""
    loop = asyncio.get_running_loop()
    for number in STOPPING:
        loop.add_signal_handler(number, stop)
    at_terminal = signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN and _has_terminal()  # it is ignored under nohup
    loop.add_signal_handler(signal.SIGHUP, _hang_up, stop, logs, at_terminal)
    handled = {signal.SIGHUP, signal.SIGKILL, *STOPPING, *CRASHES, *HARMLESS, *SUSPENDING}
    for number in signal.valid_signals() - handled:
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.SIG_IGN)
    with suppress(OSError, ValueError, RuntimeError, AttributeError):  # standard error may be closed
        faulthandler.register(signal.SIGUSR1)


def _hang_up(stop: Callable[[], object], logs: LogOutputs, at_terminal: bool) -> None:  # noqa: FBT001 (asyncio passes no names)
    if at_terminal and not _has_terminal():
        log.info("terminal closed")
        stop()
        return
    try:
        logs.reopen()
    except ConfigError as error:
        log.warning("cannot reopen log files", reason=str(error))
    else:
        log.info("log files reopened")


def _has_terminal() -> bool:
    """Returns whether the process has a controlling terminal, wherever its input comes from. A closed one does not count."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
