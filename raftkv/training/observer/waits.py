"""Reads whether a worker only waits for other ranks. It runs inside the worker, under the rules of `sitecustomize`.

    the main thread                                               waits while it stays in that one call
    is in a call of torch.distributed                             always
    is in a call that can wait for gloo, such as `backward`       if it is blocked in the kernel
    is anywhere else, and a group is on a device                  if that is no known work on the host, and no `time.sleep`

The last row cannot tell a stalled device from a long call of C code. Other threads count if Python would wait for them at its exit:
they must be blocked, and use no CPU time.
"""
# ruff: noqa: SLF001 (`threading.enumerate` would take a lock)

import sys
from _io import FileIO
from os import getpid

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from raftkv.training.observer.frames import Calls

PYTHONS_SLEEP = [b"0x1", b"0x1"]
"""CLOCK_MONOTONIC and TIMER_ABSTIME. Libraries that poll a device sleep for relative times."""


class _Probe:
    """Tells one long call of the main thread from a loop of short ones, which samples may always find in the same line."""

    def __init__(self) -> None:
        self._pending: set[bool] = set()
        self._count = 0

    def read(self) -> int:
        """A number that has changed if that thread has run bytecode since the last call."""
        if not self._pending:
            self._count += 1
            self._pending.add(True)
            ctypes = sys.modules["ctypes"]  # torch imports it
            # Python makes this call before the thread's next bytecode. A function of C cannot swallow a signal handler's exception.
            if ctypes.pythonapi.Py_AddPendingCall(ctypes.pythonapi.PySet_Clear, ctypes.py_object(self._pending)):
                self._pending.clear()
        return self._count


_PROBE = _Probe()


def wait_of(main: int, calls_of: "Callable[[int], Calls]", collectives: "Any") -> str:
    """A text that stays equal while the worker waits at one place; empty: it works."""
    places = []
    for ident, thread in list(sys.modules["threading"]._active.items()):
        if ident == main or not thread.daemon:
            reading = collectives.read(calls_of(ident), recorder=False)
            task = getpid() if ident == main else thread.native_id  # older Pythons keep that id after a fork
            kernel = _state_in_kernel(task)
            if not _waits(reading, kernel) and (ident == main or kernel != "locked"):
                return ""
            progress = _cpu_ticks(task) if ident != main else _PROBE.read()
            if ident == main and reading["initializing"]:  # a rendezvous polls in Python
                progress = 0
            places.append((reading["stack"], progress, [each["sequence"] for each in reading.get("groups", ())]))
    return str(places) if places else ""


def _waits(reading: "dict[str, Any]", kernel: str) -> bool:
    if reading["blocked"] or reading["initializing"]:
        return True
    if "activity" in reading or not reading.get("groups"):
        return False
    return bool(kernel) if reading["on_device"] else reading["may_wait"] and kernel == "locked"


def _state_in_kernel(thread: int) -> str:
    """`locked`; `polling`, as CUDA does; or empty for all other states, such as a wait for a file, a socket or a child."""
    function = _read(thread, "wchan")
    if b"futex" in function:
        return "locked"
    sleeps_briefly = b"nanosleep" in function and _read(thread, "syscall").split()[1:3] != PYTHONS_SLEEP
    is_running = _read(thread, "stat").rpartition(b") ")[2].startswith(b"R")
    return "polling" if sleeps_briefly or is_running or b"poll" in function else ""


def _cpu_ticks(thread: int) -> int:
    return sum(map(int, _read(thread, "stat").rpartition(b") ")[2].split()[11:13]))


def _read(thread: int, name: str) -> bytes:
    with FileIO(f"/proc/self/task/{thread}/{name}") as file:
        return file.read(200)
