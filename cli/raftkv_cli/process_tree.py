"""Finds and signals all processes that descend from this one. Needs Linux; on other systems it finds none."""

import ctypes
import os
import sys
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

SUPPORTED = sys.platform == "linux"
PR_SET_NAME, PR_SET_CHILD_SUBREAPER = 15, 36
"""Operations of prctl(2)."""


class Descendant(NamedTuple):
    """Fields of /proc/PID/stat; see proc_pid_stat(5)."""

    pid: int
    parent: int
    group: int
    session: int


def adopt_orphans() -> None:
    """From now on a descendant whose parent exits becomes a child of this process instead of init, so it stays a descendant."""
    if SUPPORTED:
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))


def set_name(name: bytes) -> None:
    """Sets the name by which `pkill` and `killall` select this process."""
    if SUPPORTED:
        ctypes.CDLL(None).prctl(PR_SET_NAME, name)


def descendants(without: Collection[int] = ()) -> list[Descendant]:
    """Returns parents before their children. Omits the processes in `without` and their descendants."""
    children: defaultdict[int, list[Descendant]] = defaultdict(list)
    for folder in Path("/proc").iterdir() if SUPPORTED else ():
        if folder.name.isdigit() and int(folder.name) not in without:
            with suppress(OSError):  # it has exited
                _state, parent, group, session = (folder / "stat").read_bytes().rpartition(b")")[2].split()[:4]
                children[int(parent)].append(Descendant(int(folder.name), int(parent), int(group), int(session)))
    found = children.pop(os.getpid(), [])
    for process in found:
        found.extend(children.pop(process.pid, ()))
    return found


def send(pids: Iterable[int], number: int) -> None:
    """Signals processes, or groups for negative ids. Skips those that have exited or belong to another user."""
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)


def reap(*, but: int | None = None) -> bool:
    """Collects children that have exited, up to the process `but`. Returns whether a child is left."""
    try:
        while (exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and exited.si_pid != but:
            os.waitpid(exited.si_pid, 0)
    except ChildProcessError:
        return False
    return True
