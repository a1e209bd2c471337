"""Detects from /proc that workers are writing a file, which a signal would truncate. It never accesses the file, which could block."""

import os
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from raftkv._runtime.clock import SystemClock
from raftkv.client.jobs.attempts import parent_process
from raftkv.preloaded.proxies import worker_behind

PROGRESS_BYTES = 64 << 10
"""More than a log grows during a stop."""
BLOCKED_S = 600.0
"""A system call that lasts for longer counts as hung. This is NCCL's timeout."""
NO_FILES = re.compile(r"[^/]|/(dev|proc|sys)/(?!shm/)|.* \(deleted\)$")
LOGS = re.compile(r"\.(log|txt|out|err|csv|tsv|jsonl|wandb|lock)$|tfevents[^/]*$")
"""They stay open, and would delay each restart."""
WRITE_PAUSE_S = 3.0
"""Between two files of a save."""
EXIT_POLL_S = 0.01
CLOCK = SystemClock()
Running = Callable[[], Mapping[int, int]]
"""Returns the ids of the processes that have not ended as its values."""


def wait_for_exit(running: Running, timeout_s: float, poll_s: float = EXIT_POLL_S) -> None:
    """Returns when all processes have ended, or at the timeout."""
    deadline = CLOCK.now() + timeout_s
    while running() and CLOCK.now() < deadline:
        time.sleep(poll_s)


class OpenFiles:
    """Output streams, logs and files in append mode count only in `output`."""

    def __init__(self) -> None:
        self._progress: dict[str, tuple[int, float]] = {}
        """Bytes and time, by name."""
        self._active_at: dict[str, float] = {}
        self._open: Collection[str] = ()
        self._polled_at = 0.0
        self.output = 0
        """All that the processes have written, also to logs, pipes and sockets, in units of PROGRESS_BYTES."""

    def poll(self, workers: Iterable[int], now: float) -> None:
        """Reads the files of these processes and of their descendants."""
        inherited = dict(_written_by(Path("/proc/self")))
        processes = list(_with_descendants(workers))
        self.output = sum(int(_numbers(each / "io").get("wchar", "0")) for each in processes) // PROGRESS_BYTES
        files = {each for process in processes for each in _written_by(process) if each[0] not in inherited}
        positions = dict(sorted(files))  # the highest of each file
        busy = {name for process in processes for name in _in_system_calls(process)} if files else set()
        for name, position in positions.items():
            if name not in self._progress or abs(position - self._progress[name][0]) >= PROGRESS_BYTES:
                self._progress[name] = position, now
                self._active_at[name] = now
            elif name in busy and now - self._progress[name][1] < BLOCKED_S:
                self._active_at[name] = now
        self._open, self._polled_at = positions.keys(), now

    def written(self, within_s: float) -> str:
        """The name of a file that has made progress so shortly before the last poll; empty if there is none."""
        limits = {name: within_s if name in self._open else min(within_s, WRITE_PAUSE_S) for name in self._active_at}
        return next((name for name, limit_s in limits.items() if self._polled_at - self._active_at[name] < limit_s), "")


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
    """Each file, with its position plus all that the process has written, because `pwrite` and a mapping move no position."""
    names = {}
    with suppress(OSError):
        for link in (process / "fd").iterdir():
            with suppress(OSError):
                names[link] = str(link.readlink())
    streams = {name for link, name in names.items() if link.name in {"1", "2"}}
    for link, name in names.items():
        if name not in streams and not NO_FILES.match(name) and not LOGS.search(name):
            with suppress(OSError):
                info = _numbers(process / "fdinfo" / link.name)
                flags = int(info.get("flags", "0"), 8)
                if flags & os.O_ACCMODE and not flags & os.O_APPEND:
                    counts = _numbers(process / "io")
                    yield name, int(info.get("pos", "0")) + int(counts.get("wchar", "0")) + int(counts.get("write_bytes", "0"))


def _numbers(file: Path) -> dict[str, str]:
    try:
        return dict(re.findall(r"(\w+):\s*(\d+)", file.read_text()))
    except OSError:
        return {}
