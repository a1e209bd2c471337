"""Reserves free TCP ports of 127.0.0.1 for server processes, without a race.

A server binds its own port, so the port cannot be kept bound for it. Instead each reserved port has a lock file, whose exclusive
lock is held until the cluster ends, by this process or any other. The range is below the kernel's ephemeral ports (from 32768 on
Linux, 49152 on macOS), so no outgoing connection and no bind to port 0 takes a reserved port.
"""

import fcntl
import os
import random
import socket
from pathlib import Path
from types import TracebackType
from typing import Self

from raftkv.errors import PortsExhaustedError

LOCKS = Path("/tmp")  # noqa: S108  # whatever TMPDIR says, because all processes of the machine share its ports
FIRST_PORT = 20_000
LAST_PORT = 32_000


class Ports:
    """The ports of one cluster, until `release`."""

    def __init__(self) -> None:
        self._folder = LOCKS / f"raftkv-ports-{os.getuid()}"
        self._folder.mkdir(exist_ok=True)
        self._locks: dict[int, int] = {}
        """The descriptor of each port's lock file."""

    def take(self) -> int:
        """Reserves a port on which no process listens."""
        span = LAST_PORT - FIRST_PORT
        first = random.Random(os.urandom(8)).randrange(span)  # noqa: S311 (far from where other processes are searching)
        for step in range(span):
            port = FIRST_PORT + (first + step) % span
            if self._lock(port):
                return port
        raise PortsExhaustedError(f"no free port between {FIRST_PORT} and {LAST_PORT}")

    def take_row(self, count: int) -> int:
        """Reserves adjacent ports and returns the first."""
        while True:
            first = self.take()
            if all(self._lock(first + step) for step in range(1, count)):
                return first

    def release(self) -> None:
        """Releases all ports."""
        for port, lock in self._locks.items():
            (self._folder / str(port)).unlink(missing_ok=True)
            os.close(lock)
        self._locks.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.release()

    def _lock(self, port: int) -> bool:
        lock = os.open(self._folder / str(port), os.O_CREAT | os.O_RDWR)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            return False
        if not os.fstat(lock).st_nlink or _in_use(port):  # its last owner may have deleted the file just now
            os.close(lock)
            return False
        self._locks[port] = lock
        return True


def _in_use(port: int) -> bool:
    """Returns whether a process listens on the port without having reserved it here."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return True
    return False
