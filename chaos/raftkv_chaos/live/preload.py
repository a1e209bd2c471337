"""Builds and controls the library between a server and the C library (`preload.c`), which changes the server's clocks and disk.

It affects programs that use the C library, such as CPython and RocksDB. Go programs make their system calls directly.
"""

import ctypes
import mmap
import os
import shutil
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

from raftkv._runtime.clock import Clock

SOURCE = Path(__file__).with_name("preload.c")
COMPILE_TIMEOUT_S = 60.0


class PreloadError(Exception):
    """The library cannot be built here; the message has the reason."""


def build(folder: Path) -> Path:
    """Compiles the library.

    Raises:
        PreloadError: there is no C compiler, or it fails.
    """
    compiler = shutil.which(os.environ.get("CC", "cc"))
    if compiler is None:
        raise PreloadError("no C compiler (cc) for the library that changes clocks and disks")
    library = folder / "preload.so"
    command = [compiler, "-O2", "-shared", "-fPIC", "-o", str(library), str(SOURCE), "-ldl"]
    made = subprocess.run(command, capture_output=True, text=True, timeout=COMPILE_TIMEOUT_S, check=False)  # noqa: S603
    if made.returncode != 0:
        raise PreloadError(f"{compiler} cannot compile the library that changes clocks and disks: {made.stderr.strip()[-500:]}")
    return library


@dataclass(frozen=True, slots=True)
class Settings:
    """The state of a server's clocks and disk. `rate` is the speed of its monotonic clock; an errno of 0 means no failure."""

    wall_offset_s: float = 0.0
    rate: float = 1.0
    sync_delay_s: float = 0.0
    sync_errno: int = 0
    write_errno: int = 0
    table_bytes_per_s: int = 0
    """The speed at which RocksDB's table files are written; 0: no limit."""


class _Block(ctypes.Structure):
    """`struct control` of preload.c."""

    _fields_ = (
        ("version", ctypes.c_uint64),
        ("wall_offset_ns", ctypes.c_int64),
        ("rate_from_ns", ctypes.c_int64),
        ("rate_base_ns", ctypes.c_int64),
        ("rate", ctypes.c_double),
        ("sync_delay_us", ctypes.c_int64),
        ("sync_errno", ctypes.c_int64),
        ("write_errno", ctypes.c_int64),
        ("table_bytes_per_s", ctypes.c_int64),
    )


class Control:
    """The settings of a server, shared with it through a memory-mapped file."""

    def __init__(self, library: Path, *, folder: Path, data: Path, clock: Clock) -> None:
        self._clock = clock
        self.settings = Settings()
        self.journal = folder / "syncs"
        path = folder / "control"
        path.write_bytes(bytes(ctypes.sizeof(_Block)))
        with path.open("r+b") as file:
            self._block = _Block.from_buffer(mmap.mmap(file.fileno(), ctypes.sizeof(_Block)))
        self._block.rate = 1.0
        self.environment = {
            "LD_PRELOAD": str(library),
            "RAFTKV_CHAOS_CONTROL": str(path),
            "RAFTKV_CHAOS_DATA": str(data),
            "RAFTKV_CHAOS_JOURNAL": str(self.journal),
        }

    def change(self, **settings: float) -> None:
        """Changes settings while the server runs."""
        self.settings = replace(self.settings, **settings)  # type: ignore[arg-type]  # an int where the field is one
        block, wanted = self._block, self.settings
        block.version += 1
        if wanted.rate != block.rate:  # the monotonic clock must not jump when its rate changes
            now = int(self._clock.now() * 1e9)
            block.rate_base_ns = block.rate_base_ns + int((now - block.rate_from_ns) * block.rate)
            block.rate_from_ns = now
            block.rate = wanted.rate
        block.wall_offset_ns = int(wanted.wall_offset_s * 1e9)
        block.sync_delay_us = int(wanted.sync_delay_s * 1e6)
        block.sync_errno = int(wanted.sync_errno)
        block.write_errno = int(wanted.write_errno)
        block.table_bytes_per_s = int(wanted.table_bytes_per_s)
        block.version += 1
