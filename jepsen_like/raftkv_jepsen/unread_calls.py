"""Lets a recorder notice that worker processes have recorded calls where it cannot see them.

A worker has its own copy of a module's recorder, by a fork or by importing the module again. Its calls stay in its memory, or go to
another directory if the import chooses a new name. So at its first call, a worker creates an empty file in the temporary directory,
whose name has the destination of the calls and the ids of its ancestors. Saving or reading that destination deletes the file.
"""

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


class UnreadCalls:
    """The files that concern one recorder."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._created_by = os.getpid()
        self._marked_by: int | None = None
        self._earlier = _of_descendants()
        _OF_RECORDERS.add(self)

    def mark(self) -> None:
        """Call it before each call. It has no effect outside a worker."""
        pid = os.getpid()
        if self._marked_by != pid and (pid != self._created_by or parent_process() is not None):
            _folder().mkdir(mode=0o700, exist_ok=True)
            (_folder() / f"{self._destination()}.{_ancestors(pid)}.").touch()
        self._marked_by = pid

    def clear(self) -> None:
        """Call it when this process's calls are saved or read."""
        if self._marked_by == os.getpid():
            _clear(self._destination())
        self._marked_by = None

    def exist(self) -> bool:
        """Whether a worker of this process has such calls, and began to record them after this recorder was created."""
        visible = {each._destination() for each in list(_OF_RECORDERS)}  # noqa: SLF001  (the same class)
        return any(name.partition(".")[0] not in visible for name in _of_descendants() - self._earlier)

    def _destination(self) -> str:
        return f"{os.getpid()}-{id(self)}" if self._directory is None else _digest(self._directory)

    @staticmethod
    def read_directory(directory: Path) -> bool:
        """Notes that the directory is read. Returns whether such calls exist for a recorder of this process that writes to it."""
        _clear(_digest(directory))
        return any(each.exist() for each in list(_OF_RECORDERS) if each._directory == directory)  # noqa: SLF001  (as above)


_OF_RECORDERS: WeakSet[UnreadCalls] = WeakSet()


def _folder() -> Path:
    return Path(tempfile.gettempdir(), f"raftkv-jepsen-{os.getuid()}")


def _digest(directory: Path) -> str:
    return sha256(os.fsencode(directory)).hexdigest()[:16]


@cache
def _ancestors(pid: int) -> str:
    import psutil  # noqa: PLC0415  (only workers need it)

    return ".".join(str(each.pid) for each in psutil.Process(pid).parents()[:20])


def _names() -> list[str]:
    with suppress(FileNotFoundError):
        return [each.name for each in _folder().iterdir()]
    return []


def _of_descendants() -> set[str]:
    return {name for name in _names() if f".{os.getpid()}." in name}


def _clear(destination: str) -> None:
    for name in _names():
        if name.startswith(f"{destination}."):
            (_folder() / name).unlink(missing_ok=True)
