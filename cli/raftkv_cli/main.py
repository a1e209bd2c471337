"""The entry point of `raftkv`. It imports very little, so that Ctrl-C during imports prints no traceback either.

Exit codes:

    0      success
    1      the request failed, or an endpoint is unhealthy
    2      invalid command line or input
    130    Ctrl-C
    141    the reader of the output closed its pipe
    143    SIGTERM, as the first process of a container
"""

import os
import signal
import sys
from errno import EIO
from importlib import import_module
from types import FrameType

from raftkv_cli.collector import postpone_collections

KILLED_BY = 128
"""Shells report a program that was terminated by a signal with this exit code plus the signal's number."""
INTERRUPTED = 130
BROKEN_PIPE = 141


def main() -> None:
    """Runs the command line of this process and exits. Under the name `etcd`, by a symbolic link, it is `raftkv serve`."""
    _exit_immediately_on_ctrl_c()
    exit_on_signals_as_process_1()
    _open_closed_streams()
    postpone_collections()
    started_as_etcd = os.path.basename(sys.argv[0]) == "etcd"  # noqa: PTH119 - pathlib loads slowly
    arguments = ["serve"] * started_as_etcd + sys.argv[1:]
    if arguments[:1] == ["serve"]:  # its handlers exist only after half a second
        for number in (signal.SIGUSR1, signal.SIGUSR2):
            signal.signal(number, signal.SIG_IGN)
    code = run(arguments)
    _exit_immediately_on_ctrl_c()  # an event loop resets the handler to Python's default when it closes
    exit_on_signals_as_process_1()
    if code == INTERRUPTED:
        os._exit(code)  # sys.exit would wait for threads, which may be blocked in a DNS lookup
    sys.exit(code)


def _exit_immediately_on_ctrl_c() -> None:
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # otherwise SIGINT is ignored and stays ignored
        signal.signal(signal.SIGINT, exit_immediately)


def exit_on_signals_as_process_1() -> None:
    """Makes the signals that stop a container end its first process, as they end any other.

    The kernel discards a signal for process 1 of a PID namespace unless the process has a handler for it (pid_namespaces(7)).
    """
    if os.getpid() == 1:
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            if signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, exit_immediately)


def _open_closed_streams() -> None:
    """Replaces standard streams that were closed at the start (`>&-`), for which Python has None, by /dev/null."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115, PTH123 - open as long as the process


def exit_immediately(number: int, frame: FrameType | None) -> None:  # noqa: ARG001 - a signal handler
    """Handles Ctrl-C, and the stop signals of process 1, unless raftkv_cli.processes.signals installs another handler.

    KeyboardInterrupt is not enough: raised in a destructor or at exit, it prints a traceback.
    """
    os._exit(KILLED_BY + number)


def _flush_output() -> None:
    """Writes buffered output, and discards it if the terminal is closed. Otherwise Python would try again at exit, and return 120."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError as error:
            if error.errno != EIO:
                raise
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def run(arguments: list[str]) -> int:
    """Runs one command line and returns its exit code."""
    try:
        code: int = import_module("raftkv_cli.root").invoke(arguments)
        _flush_output()
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        # the interpreter flushes the remaining buffer at exit: send it to /dev/null
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return BROKEN_PIPE
    return code


if __name__ == "__main__":
    main()
