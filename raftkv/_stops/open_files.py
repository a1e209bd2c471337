"""Detects from /proc that workers are writing a file, which a signal would truncate. It never accesses the file, which could block."""

import os
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from raftkv.client.jobs.attempts import parent_process
from raftkv.clock import SystemClock
from raftkv.preloaded.server import worker_behind

PROGRESS_BYTES = 64 << 10
"""More than a log grows within `idle_s`."""
BLOCKED_S = 600.0
"""A system call that lasts for longer counts as hung. This is NCCL's timeout."""
NO_FILES = re.compile(r"[^/]|/(dev|proc|sys)/(?!shm/)|.* \(deleted\)$")
LOGS = re.compile(r"\.(log|txt|out|err|csv|tsv|jsonl|wandb|lock)$|tfevents[^/]*$")
"""They stay open, and would delay each restart."""
WRITE_PAUSE_S = 3.0
"""Between two files of a save."""
FILES_POLL_S = 0.25
EXIT_POLL_S = 0.01
CLOCK = SystemClock()
Running = Callable[[], Mapping[int, int]]
"""Returns the ids of the processes that have not ended as its values."""


def wait_for_exit(running: Running, timeout_s: float, poll_s: float = EXIT_POLL_S) -> None:
    deadline = CLOCK.now() + timeout_s
    while running() and CLOCK.now() < deadline:
        time.sleep(poll_s)


class OpenFiles:
    """A file counts until it has made no progress for `idle_s`. Output streams, logs and files in append mode do not count."""

    def __init__(self, idle_s: float) -> None:
        self._idle_s = idle_s
        self._progress: dict[str, tuple[int, float]] = {}
        """Position and time, by name."""
        self._active_at: dict[str, float] = {}

    def active(self, workers: Iterable[int], now: float) -> str:
        """The name of a file that these processes or their descendants are writing; empty if there is none."""
        inherited = dict(_written_by(Path("/proc/self")))
        processes = list(_with_descendants(workers))
        files = {each for process in processes for each in _written_by(process) if each[0] not in inherited}
        positions = dict(sorted(files))  # the highest of each file
        busy = {name for process in processes for name in _in_system_calls(process)} if files else set()
        for name, position in positions.items():
            if name not in self._progress or abs(position - self._progress[name][0]) >= PROGRESS_BYTES:
                self._progress[name] = position, now
                self._active_at[name] = now
            elif name in busy and now - self._progress[name][1] < BLOCKED_S:
                self._active_at[name] = now
        return next((name for name in positions if now - self._active_at[name] < self._idle_s), "")


def _with_descendants(workers: Iterable[int]) -> Iterator[Path]:
    children: dict[Path, list[Path]] = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            children.setdefault(parent_process(process), []).append(process)
    pending = [Path(f"/proc/{worker_behind(pid)}") for pid in workers]
    while pending:
        yield (process := pending.pop())
        pending += children.pop(process, ())


def _in_system_calls(process: Path) -> Iterator[str]:
    """The files on which threads are blocked. A position moves only when `write` returns, and one call may write gigabytes."""
    with suppress(OSError):
        for thread in (process / "task").iterdir():
            with suppress(OSError, IndexError):
                if re.search("select|poll_schedule", (thread / "wchan").read_text()):
                    continue  # its first argument is a number of descriptors
                descriptor = int((thread / "syscall").read_text().split()[1], 16)
                yield str((process / "fd" / str(descriptor)).readlink())


def _written_by(process: Path) -> Iterator[tuple[str, int]]:
    """Name and position of each file."""
    names = {}
    with suppress(OSError):
        for link in (process / "fd").iterdir():
            with suppress(OSError):
                names[link] = str(link.readlink())
    streams = {name for link, name in names.items() if link.name in {"1", "2"}}
    for link, name in names.items():
        if name not in streams and not NO_FILES.match(name) and not LOGS.search(name):
            with suppress(OSError):
                info = dict(re.findall(r"(\w+):\s*(\d+)", (process / "fdinfo" / link.name).read_text()))
                flags = int(info.get("flags", "0"), 8)
                if flags & os.O_ACCMODE and not flags & os.O_APPEND:
                    yield name, int(info.get("pos", "0"))
