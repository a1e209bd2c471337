"""Facts about the machine for the report, and the resources that server processes use."""

import ctypes
import os
import platform
import subprocess
import sys
import sysconfig
import time
from collections.abc import Sequence
from pathlib import Path

import psutil

DEFERRED_S = 0.15
"""Both targets write changes to their tables up to 0.1 s after the response. That work counts."""
IDLE_SHARE = 0.05
"""A member that uses less of a core has finished its background work."""
MAX_IDLE_POLLS = 100


def cpu_seconds(pid: int) -> float:
    """Returns the user and system time of a process with all its threads. /proc has it only in steps of 10 ms."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def wait_until_idle(pids: Sequence[int], share: float = IDLE_SHARE) -> None:
    """Waits until each process has used less than this share of a core for DEFERRED_S."""
    for _ in range(MAX_IDLE_POLLS):
        before_s = {pid: cpu_seconds(pid) for pid in pids}
        time.sleep(DEFERRED_S)
        if all(cpu_seconds(pid) - used_s < share * DEFERRED_S for pid, used_s in before_s.items()):
            return


def resident_bytes(pid: int) -> int:
    """Returns the resident memory."""
    return psutil.Process(pid).memory_info().rss


def peak_resident_bytes(pid: int) -> int:
    """Returns the largest resident memory so far (proc(5), /proc/PID/status, VmHWM)."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


def reset_peak_resident_bytes(pid: int) -> None:
    """Lowers the peak to the present resident memory (proc(5), /proc/PID/clear_refs)."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def written_bytes(pid: int) -> int:
    """Returns the bytes that a process has written to disks so far."""
    return psutil.Process(pid).io_counters().write_bytes


def facts(data: Path) -> list[str]:
    """Returns processor and memory, system and file system of `data`, and whether the nodes run the compiled server: one line
    each.
    """
    memory = psutil.virtual_memory().total / 2**30
    return [
        f"{os.cpu_count()} cores, {_processor()}; {memory:.0f} GiB of memory",
        f"{platform.system()} {platform.release()}, {_python()}; data on {_file_system(data)}",
        f"raftkv {_build()}",
    ]


def _build() -> str:
    """Returns whether the nodes run the compiled server. Asks raftkv as they are started, because this process may import
    another one.
    """
    program = "import raftkv; print(raftkv.build())"
    return subprocess.run([sys.executable, "-P", "-c", program], capture_output=True, text=True, check=True).stdout.strip()


def _python() -> str:
    """Returns Python's version, and whether it was built with profile-guided optimization: without it, Python is slower."""
    if "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS"):
        optimized = "yes"
    else:
        # Debian builds with a profile, but removes that from the settings.
        optimized = "no" if sysconfig.get_config_var("PGO_PROF_USE_FLAG") else "unknown"
    return f"Python {platform.python_version()} (profile-guided optimization: {optimized})"


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def _file_system(folder: Path) -> str:
    """Returns the type of the file system with the longest mount point above `folder`."""
    mounts = [(each.mountpoint, each.fstype) for each in psutil.disk_partitions(all=True)]
    resolved = folder.resolve()
    above = [(len(point), kind) for point, kind in mounts if resolved.is_relative_to(point)]
    return max(above)[1] if above else "an unknown file system"
