"""Waits out RocksDB's write stalls on the storage thread, without holding the interpreter lock.

When flushes or compactions are behind, RocksDB first limits the rate of writes, then stops them. The node goes on to serve reads
and to respond to its peers. Writers are held back, because they wait for the disk and the bytes that may wait are limited.
"""

import threading
from collections.abc import Callable

import structlog

from raftkv.errors import StorageError

log = structlog.get_logger(__name__)

POLL_S = 0.005
LOG_INTERVAL_S = 5.0
"""Of time in stalls."""


def is_stall(error: Exception) -> bool:
    """Whether a write with `no_slowdown` failed because it would have had to wait. Nothing of it is written then."""
    return str(error).startswith("Result incomplete")


class WriteStalls:
    """The stalls of one database."""

    def __init__(self, read_property: Callable[[str], int | None]) -> None:
        self.total_s = 0.0
        """How long writes have waited since the start."""
        self._property = read_property
        self._given_up = threading.Event()
        self._log_at_s = 1.0

    def retry(self, write: Callable[[], bool]) -> None:
        """Calls `write` until it returns True. Raises StorageError after `give_up`."""
        delay_s = POLL_S
        while not write():
            until_s = self.total_s + delay_s
            self._pause()
            while self._property("rocksdb.is-write-stopped") or (
                self.total_s < until_s and self._property("rocksdb.actual-delayed-write-rate")
            ):
                self._pause()
            delay_s *= 2  # each attempt encodes the batch again

    def give_up(self) -> None:
        """Ends the waiting, because the database is closed. For any thread."""
        self._given_up.set()

    def _pause(self) -> None:
        if self._given_up.wait(POLL_S):
            raise StorageError("the engine is closed")
        self.total_s += POLL_S
        if self.total_s >= self._log_at_s:
            self._log_at_s += LOG_INTERVAL_S
            log.warning("writes stall: the disk is too slow for the load", total_stalled_s=round(self.total_s))
