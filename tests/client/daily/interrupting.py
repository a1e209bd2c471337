"""Runs a command line of raftkv repeatedly, with Ctrl-C at a different time in each run, and prints the exit codes.

python interrupting.py loading|running|loaded WORDS...

loading: while modules are imported, up to the event loop. The process forks at each moment, and the child gets the signal.
running: every run is a child of its own, and gets the signal at another of its function calls; some of these import the client.
loaded: the same, and all modules are there before.
Every other run gets two signals in a row. A line for each run: its exit code.
"""

import atexit
import os
import signal
import sys
from importlib import import_module
from types import FrameType
from typing import Any

from raftkv_cli.main import main

MOMENTS = 16
EVERY = 997
"""While modules load: calls from one moment to the next."""
ROOT = ("raftkv_cli.formats", "raftkv_cli.root")
COMMANDS = (
    "raftkv.client.client",
    "raftkv.client.transport.connection",
    "raftkv_cli.commands.doctor",
    "raftkv_cli.commands.lock",
)
SEARCHING: list[FrameType] = []


def interrupt(moment: int) -> None:
    for _ in range(1 + moment % 2):
        os.kill(os.getpid(), signal.SIGINT)


def report(child: int) -> None:
    os.write(1, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


def silence() -> None:
    """What the command prints is not of interest; what it complains about is."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def while_loading() -> None:
    calls = 0

    def look(frame: FrameType, event: str, _: Any) -> None:
        nonlocal calls
        calls += 1
        if frame.f_code.co_name == "new_event_loop":
            os._exit(0)
        if calls % EVERY == 0:
            if child := os.fork():
                report(child)
            else:
                sys.setprofile(None)
                silence()
                interrupt(calls // EVERY)

    sys.setprofile(look)
    main()


def is_moment(frame: FrameType, event: str) -> bool:
    """Not within the search for descendants, whose length depends on the number of processes on the machine."""
    if frame.f_code.co_name == "descendants":
        SEARCHING[:] = [] if event == "return" else [frame]
    return not SEARCHING


def run(number: int, at_call: int) -> None:
    """One run, interrupted at a call."""
    calls = 0

    def look(frame: FrameType, event: str, _: Any) -> None:
        nonlocal calls
        calls += is_moment(frame, event)
        if calls == at_call:
            sys.setprofile(None)
            interrupt(number)

    silence()
    sys.setprofile(look)
    try:
        main()
    finally:  # a short run would get the signal while the interpreter ends, which has removed all handlers by then
        sys.setprofile(None)


def count_calls() -> int:
    """The number of such moments in a run without an interrupt."""
    reading, writing = os.pipe()
    if not os.fork():
        calls = 0

        def look(frame: FrameType, event: str, _: Any) -> None:
            nonlocal calls
            calls += is_moment(frame, event)

        silence()
        sys.setprofile(look)
        try:
            main()
        finally:
            sys.setprofile(None)
            os.write(writing, b"%d" % calls)
    os.wait()
    return int(os.read(reading, 100))


def while_running() -> None:
    total = count_calls()
    for number in range(1, MOMENTS):  # 0: before main has begun
        if not (child := os.fork()):
            run(number, total * number // MOMENTS)
        report(child)
    for number in range(2):
        if not (child := os.fork()):
            atexit.register(interrupt, number)
            silence()
            main()
        report(child)


if __name__ == "__main__":
    _, phase, *words = sys.argv
    sys.argv = ["raftkv", *words]
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if phase == "loading":
        while_loading()
    for module in ROOT if phase == "running" else ROOT + COMMANDS:
        import_module(module)
    while_running()
