"""Lets a recorder notice that worker processes have recorded calls where it cannot see them.

A worker has its own copy of a module's recorder, by a fork or by importing the module again. Its calls stay in its memory, or go to
another directory if the import chooses a new name. So for each call, a worker appends a byte to a file in the temporary directory,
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

PROBLEM = (
    "worker processes have recorded calls that this history lacks: create one Recorder with a directory, and pass it to them"
    " (if they belong to another run, delete this run's recorder before that starts, and keep the other's until it has ended)"
)
_IMPORTED_BY = os.getpid()


class UnreadCalls:
    """The files that concern one recorder."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._destination = None if directory is None else _digest(directory)
        self._known = _of_descendants()
        _OPEN.add(self)

    def mark(self) -> None:
        """Call it before each call. It has no effect outside a worker."""
        if _is_worker():
            _folder().mkdir(mode=0o700, exist_ok=True)
            pid = os.getpid()
            with (_folder() / f"{self._destination or f'memory-{pid}'}.{_ancestors(pid)}.").open("ab") as file:
                file.write(b".")

    def exist(self) -> bool:
        """Whether a worker has recorded since this recorder was created, other than for a recorder that this process had then."""
        own = {each._destination for each in _OPEN.copy()}  # noqa: SLF001  (the same class)
        return any(name.partition(".")[0] not in own for name, _ in _of_descendants() - self._known)

    def close(self) -> None:
        """Called when the recorder is gone. Later calls in its directory count as unread."""
        _OPEN.discard(self)
        if self._destination is not None:
            so_far = {each for each in _of_descendants() if each[0].startswith(self._destination)}
            for other in _OPEN.copy():
                other._known |= so_far  # noqa: SLF001  (as above)

    @staticmethod
    def exist_beside(directory: Path) -> bool:
        """Whether such calls exist for a recorder of this process that writes to the directory."""
        return any(each.exist() for each in _OPEN.copy() if each._directory == directory)  # noqa: SLF001  (the same class)


_OPEN: set[UnreadCalls] = set()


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


def _of_descendants() -> set[tuple[str, int]]:
    """The names and sizes of their files."""
    with suppress(FileNotFoundError):
        return {(each.name, each.stat().st_size) for each in _folder().iterdir() if f".{os.getpid()}." in each.name}
    return set()


@atexit.register
def _clean_up() -> None:
    if not _is_worker():
        for name, _ in _of_descendants():
            (_folder() / name).unlink(missing_ok=True)
