"""Checks the free space and the speed of a disk: writes, syncs and reads a file in a folder."""

import os
import shutil
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from raftkv._runtime.clock import SystemClock
from raftkv.preflight.check import DEFAULT_TIMEOUT_S, CheckResult

MIB, GIB = 1 << 20, 1 << 30
BLOCK_BYTES = 1 * MIB


@dataclass(frozen=True, slots=True)
class DiskCheck:
    """Passes if the folder has `free_gib`, and the disk is at least as fast as `write_mib_s` and `read_mib_s` (0: any speed)."""

    folder: Path
    free_gib: float = 1.0
    size_mib: int = 64
    """Size of the test file."""
    write_mib_s: float = 0.0
    read_mib_s: float = 0.0
    timeout_s: float = DEFAULT_TIMEOUT_S
    now: Callable[[], float] = SystemClock().now

    @property
    def name(self) -> str:
        return f"disk:{self.folder}"

    def run(self) -> CheckResult:
        """Measures the disk, and removes the file afterwards."""
        try:
            free_gib = shutil.disk_usage(self.folder).free / GIB
            if free_gib < self.free_gib:
                return self._result(f"{free_gib:.1f} GiB free, {self.free_gib:g} needed", passed=False)
            return self._measure(free_gib)
        except OSError as error:
            return self._result(f"{error.strerror}", passed=False)

    def _measure(self, free_gib: float) -> CheckResult:
        block = os.urandom(BLOCK_BYTES)
        with tempfile.NamedTemporaryFile(dir=self.folder, prefix=".raftkv-check-") as file:
            begun = self.now()
            written = self._write(file.fileno(), block, begun)
            synced = self.now()
            if not written:
                return self._result(f"writing took longer than {self.timeout_s:g} s", passed=False)
            # Drops the file from the page cache, so that it is read from the disk.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            same = self._read(file.fileno(), block)
            read = self.now()
        write_mib_s, read_mib_s = self._speed(synced - begun), self._speed(read - synced)
        text = f"{free_gib:.1f} GiB free, {write_mib_s:.0f} MiB/s written, {read_mib_s:.0f} MiB/s read"
        if not same:
            return self._result("the data that was read differs from the data that was written", passed=False)
        return self._result(text, passed=write_mib_s >= self.write_mib_s and read_mib_s >= self.read_mib_s)

    def _write(self, descriptor: int, block: bytes, begun: float) -> bool:
        """Returns False after the timeout."""
        for _ in range(self.size_mib):
            written = 0
            while written < len(block):
                written += os.write(descriptor, block[written:])
            if self.now() - begun > self.timeout_s:
                return False
        os.fsync(descriptor)
        return True

    def _read(self, descriptor: int, block: bytes) -> bool:
        os.lseek(descriptor, 0, os.SEEK_SET)
        with os.fdopen(os.dup(descriptor), "rb") as file:
            return all(file.read(len(block)) == block for _ in range(self.size_mib))

    def _speed(self, seconds: float) -> float:
        return self.size_mib / max(seconds, 1e-6)

    def _result(self, text: str, *, passed: bool) -> CheckResult:
        return CheckResult(self.name, passed=passed, text=text)
