"""Lets a recorder notice that worker processes have recorded calls where it cannot see them.

A worker has its own copy of a module's recorder, by a fork or by importing the module again. Its calls stay in its memory, or go to
another directory if the import chooses a new name. So at its first call, a worker creates an empty file in the temporary directory,
whose name has the destination of the calls and the ids of its ancestors. The program deletes the files of its workers when it exits.
"""

import atexit
import os
import tempfile
from contextlib import suppress
from functools import cache
from hashlib import sha256
from multiprocessing import parent_process
from pathlib import Path
from weakref import WeakSet

PROBLEM = (
    "worker processes have recorded calls that this history lacks: create one Recorder with a directory, and pass it to them"
)
_IMPORTED_BY = os.getpid()


class UnreadCalls:
    """The files that concern one recorder."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._marked_by: int | None = None
        self._earlier = _of_descendants()
        _OF_RECORDERS.add(self)
        if directory is not None:
            _OWN_DIRECTORIES.add(_digest(directory))

    def mark(self) -> None:
        """Call it before each call. It has no effect outside a worker."""
        pid = os.getpid()
        if self._marked_by != pid and _is_worker():
            destination = f"memory-{pid}" if self._directory is None else _digest(self._directory)
            _folder().mkdir(mode=0o700, exist_ok=True)
            (_folder() / f"{destination}.{_ancestors(pid)}.").touch()
        self._marked_by = pid

    def exist(self) -> bool:
        """Whether a worker has begun to record since this recorder was created, other than in a directory of this process."""
        return any(name.partition(".")[0] not in _OWN_DIRECTORIES for name in _of_descendants() - self._earlier)

    @staticmethod
    def exist_beside(directory: Path) -> bool:
        """Whether such calls exist for a recorder of this process that writes to the directory."""
        return any(each.exist() for each in list(_OF_RECORDERS) if each._directory == directory)  # noqa: SLF001  (the same class)


_OF_RECORDERS: WeakSet[UnreadCalls] = WeakSet()
_OWN_DIRECTORIES: set[str] = set()


def _is_worker() -> bool:
    return os.getpid() != _IMPORTED_BY or parent_process() is not None


def _folder() -> Path:
    return Path(tempfile.gettempdir(), f"raftkv-jepsen-{os.getuid()}")


def _digest(directory: Path) -> str:
    return sha256(os.fsencode(directory)).hexdigest()[:16]


@cache
def _ancestors(pid: int) -> str:
    import psutil  # noqa: PLC0415  (only workers need it)

    return ".".join(str(each.pid) for each in psutil.Process(pid).parents()[:20])


def _of_descendants() -> set[str]:
    with suppress(FileNotFoundError):
        return {each.name for each in _folder().iterdir() if f".{os.getpid()}." in each.name}
    return set()


@atexit.register
def _clean_up() -> None:
    if not _is_worker():
        for name in _of_descendants():
            (_folder() / name).unlink(missing_ok=True)
