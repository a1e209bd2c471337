"""Finds the keepers and members that a test has caused: each has its folder in its command line."""

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

from raftkv._runtime.clock import SystemClock

CLOCK = SystemClock()


def processes_with(folder):
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            words = file.read_bytes().decode(errors="replace").split("\0")
            if {"raftkv.embed.keeper", "serve"} & set(words) and any(f"{folder}/" in word for word in words):
                found.append(int(file.parent.name))
    return found


def kill_all(folder):
    for pid in processes_with(folder):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def until(reached, describe=str, timeout_s=120):
    deadline = CLOCK.now() + timeout_s
    while not (result := reached()):
        assert CLOCK.now() < deadline, describe()
        time.sleep(0.05)
    return result
