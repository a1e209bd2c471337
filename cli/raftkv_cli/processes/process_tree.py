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
    if not SUPPORTED:
        return []
    children: defaultdict[int, list[Descendant]] = defaultdict(list)
    for folder in Path("/proc").iterdir():
        if folder.name.isdigit():
            with suppress(OSError):  # it has exited
                _state, parent, group, session = (folder / "stat").read_bytes().rpartition(b")")[2].split()[:4]
                children[int(parent)].append(Descendant(int(folder.name), int(parent), int(group), int(session)))
    own = int(Path("/proc/self").readlink().name)
    depth = 0 if own == os.getpid() else len(_ids_by_namespace(own)[b"NSpid"]) - 1
    found: list[Descendant] = []
    parents = [(own, os.getpid())]  # the id in /proc, and the id for this process
    for listed_parent, parent_here in parents:
        for listed in children.pop(listed_parent, ()):
            with suppress(OSError):
                process = _in_namespace(listed.pid, depth, parent=parent_here) if depth else listed
                if process.pid not in without:
                    found.append(process)
                    parents.append((listed.pid, process.pid))
    return found


def _in_namespace(listed_pid: int, depth: int, *, parent: int) -> Descendant:
    """Returns the ids that a process has in the PID namespace `depth` levels below that of /proc.

    After `unshare --pid --fork` without --mount-proc, /proc lists the ids of the outer namespace, which mean other processes here.
    """
    ids = _ids_by_namespace(listed_pid)
    pid, group, session = (int(ids[name][depth]) for name in (b"NSpid", b"NSpgid", b"NSsid"))
    return Descendant(pid, parent, group, session)


def _ids_by_namespace(listed_pid: int) -> dict[bytes, list[bytes]]:
    """Returns the fields of /proc/PID/status that have an id for each namespace, outermost first; see proc_pid_status(5)."""
    lines = Path(f"/proc/{listed_pid}/status").read_bytes().splitlines()
    fields = {name: ids.split() for name, _, ids in (line.partition(b":") for line in lines if line.startswith(b"NS"))}
    if fields.get(b"NSpid", [b"0"])[0] == b"0":  # it was collected while the file was read
        raise ProcessLookupError(listed_pid)
    return fields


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
