"""Records how far the write-ahead log is synced, because nothing in RocksDB's files shows that the newest one is missing.

The file SYNCED has the number of a log file and a size. It is written after the first sync of each log file, before that sync
returns, and later about once a second. It states only what is already on the disk. So an outdated or missing record, as after a
power loss or a run of an earlier version, never refuses a start.
"""

import ctypes
import os
import threading
from pathlib import Path
from typing import NamedTuple

from raftkv._runtime.atomic_file import replace_file
from raftkv.server.storage.files import RECORD_HEADER_BYTES, SYNCED, log_file, log_files, number_of

# os.lseek releases the interpreter's lock, and a busy event loop would then keep it for up to 5 ms before each sync.
_lseek = ctypes.PYFUNCTYPE(ctypes.c_long, ctypes.c_int, ctypes.c_long, ctypes.c_int)(("lseek", ctypes.PyDLL(None)))


class WalPosition(NamedTuple):
    """A place in the write-ahead log."""

    file: int = 0
    """The number of the file."""
    offset: int = 0


def read_wal_end(directory: Path) -> WalPosition:
    """The recorded position, before which everything was synced; the beginning if there is no record."""
    try:
        file, offset = (directory / SYNCED).read_bytes().split()
        return WalPosition(int(file), int(offset))
    except FileNotFoundError, ValueError:
        return WalPosition()


class WalEnd:
    """Follows the log of an open database. `appended` and `synced` are for the thread that writes. Methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._descriptor: int | None = None
        """Of the file with the last write."""
        self._files: list[int] = []
        """The numbers of the files that this process has written and may still need. The last one is that of `_descriptor`."""
        self._size = 0
        self._synced = self._recorded = WalPosition()

    def appended(self) -> None:
        """Call it after each write. If the known file has not grown, RocksDB has begun another one."""
        size = 0 if self._descriptor is None else _lseek(self._descriptor, 0, os.SEEK_END)
        if size > self._size:
            self._size = size
        else:
            self._find_newest_file()

    def _find_newest_file(self) -> None:
        """A defragmentation may have begun a further file since the write, and even deleted the one that has it."""
        files = log_files(self._directory)
        if not files or (self._files and number_of(files[-1]) <= self._files[-1]):
            raise OSError(f"the newest *.log in {self._directory} was deleted while in use. Start the member again")
        for file in reversed(files):
            try:
                descriptor = os.open(file, os.O_RDONLY)
            except FileNotFoundError:
                continue
            if (size := os.fstat(descriptor).st_size) < RECORD_HEADER_BYTES:
                os.close(descriptor)
                continue
            with self._lock:
                self._close_file()
                self._descriptor = descriptor
                self._files.append(number_of(file))
            self._size = size
            return

    def synced(self) -> None:
        """Call it after each sync."""
        if self._descriptor is not None:
            self._synced = WalPosition(self._files[-1], self._size)
            if self._synced.file != self._recorded.file:
                self.record()

    def record(self) -> None:
        """Writes SYNCED if it is outdated."""
        with self._lock:
            synced = self._synced
            if synced == self._recorded or self._descriptor is None:
                return
            replace_file(self._directory / SYNCED, b"%d %d\n" % synced, only_writer=True)
            self._recorded = synced

    def needed_files(self, first: int) -> list[Path]:
        """The files from this number on that were written. Forgets the earlier ones."""
        with self._lock:
            self._files = [number for number in self._files[:-1] if number >= first] + self._files[-1:]
            return [log_file(self._directory, number) for number in self._files if number >= first]

    def replaced_file(self) -> Path | None:
        """The file with the last write, if its name now leads to another file or to none."""
        with self._lock:
            if self._descriptor is None:
                return None
            file = log_file(self._directory, self._files[-1])
            try:
                return None if os.path.samestat(os.fstat(self._descriptor), file.stat()) else file
            except FileNotFoundError:
                return file

    def close(self) -> None:
        """Nothing is recorded after this."""
        with self._lock:
            self._close_file()

    def _close_file(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
