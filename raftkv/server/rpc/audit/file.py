"""The file of --audit-log. The event loop queues lines, and a thread appends them, so a slow disk blocks no request.

Before each write, the thread reopens the path if it names another file, so logrotate needs no signal. Writes append, so a
truncated file gets no hole. logging's WatchedFileHandler does the same, but a LogRecord alone costs more than a line may, and
it cannot tell which lines a full disk has lost.
"""

import os
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from raftkv.errors import ConfigError
from raftkv.server.threads import block_sigusr1

log = structlog.get_logger(__name__)

MAX_QUEUED_BYTES: Final = 8 * 1024 * 1024
INTERVAL_S: Final = 0.1
"""The thread polls, because waking it for each line would cost more than the line."""
CLOSE_TIMEOUT_S: Final = 1.0


class AuditFile:
    """Appends lines of ASCII. Each counter is written by one thread only, so there are no locks."""

    def __init__(self, path: Path, gap_line: Callable[[int], str]) -> None:
        """`gap_line` returns the line that stands for a number of dropped ones. Raises ConfigError."""
        self._path = path
        self._gap_line = gap_line
        try:
            self._descriptor = _open(path)
        except OSError as error:
            raise ConfigError(f"--audit-log: cannot write to {path}: {error.strerror}") from error
        self._lines: deque[str] = deque()
        self._queued_bytes = 0
        self._finished_bytes = 0
        self._not_queued = 0
        self._not_written = 0
        self._reported = 0
        """The dropped lines that the file mentions."""
        self._is_full = False
        self._is_failing = False
        self._ends_in_line = False
        """Whether the last write ended in the middle of a line."""
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="raftkv-audit", daemon=True)
        self._thread.start()

    @property
    def dropped(self) -> int:
        """The number of lines that are lost."""
        return self._not_queued + self._not_written

    def append(self, line: str) -> None:
        """Queues a line with its line end, or drops it."""
        if self._queued_bytes - self._finished_bytes + len(line) <= MAX_QUEUED_BYTES:
            if self._is_full and self._queued_bytes - self._finished_bytes < MAX_QUEUED_BYTES // 2:
                self._is_full = False
            self._queued_bytes += len(line)
            self._lines.append(line)
            return
        self._not_queued += 1
        if not self._is_full:
            self._is_full = True
            log.warning("audit lines dropped: the disk is too slow", file=str(self._path))

    def close(self) -> None:
        """Writes the queued lines. Blocks for at most CLOSE_TIMEOUT_S."""
        self._closing.set()
        self._thread.join(CLOSE_TIMEOUT_S)
        if self._thread.is_alive():
            log.warning("audit lines dropped: the disk is too slow, and the member stops", file=str(self._path))

    def _run(self) -> None:
        block_sigusr1()
        while not self._closing.wait(INTERVAL_S):
            self._write_queued()
        self._write_queued()
        os.close(self._descriptor)

    def _write_queued(self) -> None:
        lines = "".join([self._lines.popleft() for _ in range(len(self._lines))]).encode()
        if lines:
            self._not_written += lines.count(b"\n", self._write(lines))
            self._finished_bytes += len(lines)
        dropped = self.dropped
        if dropped > self._reported and not self._is_failing:
            gap = self._gap_line(dropped - self._reported).encode()
            if self._write(gap) == len(gap):
                self._reported = dropped

    def _write(self, lines: bytes) -> int:
        """Returns the number of bytes that were written."""
        written = 0
        try:
            self._follow_rotation()
            if self._ends_in_line and os.fstat(self._descriptor).st_size:
                os.write(self._descriptor, b"\n")
            self._ends_in_line = False
            while written < len(lines):
                written += os.write(self._descriptor, lines[written:])
        except OSError as error:
            if written:
                self._ends_in_line = not lines.endswith(b"\n", 0, written)
            if not self._is_failing:
                log.warning("audit lines dropped: cannot write", file=str(self._path), reason=error.strerror)
        self._is_failing = written < len(lines)
        return written

    def _follow_rotation(self) -> None:
        with suppress(FileNotFoundError):
            if os.path.samestat(self._path.stat(), os.fstat(self._descriptor)):
                return
        opened = _open(self._path)
        os.close(self._descriptor)
        self._descriptor = opened


def _open(path: Path) -> int:
    """Without O_NONBLOCK, a named pipe without a reader would block the start."""
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NONBLOCK, 0o640)
    os.set_blocking(descriptor, True)
    return descriptor
