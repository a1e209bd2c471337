"""The bound on the memory of a search. States have any size, so it measures the process."""

import re
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from raftkv.clock import Clock, SystemClock

INTERVAL_S = 0.01
"""Between two measurements. A search allocates a few megabytes in that time."""
_CGROUP_FILES = {"": ("memory.max", "memory.current"), "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes")}
"""The limit and the usage, by the controller's name in version 2 and in version 1."""


class MemoryLimit:
    """By how many bytes searches may grow. None: by half of what is available, because a dict doubles when it grows.

    Each of several `processes` gets a copy, and an equal share. A search that ends within INTERVAL_S measures nothing.
    """

    def __init__(self, max_bytes: int | None = None, *, processes: int = 1, clock: Clock | None = None) -> None:
        self._max_bytes = max_bytes
        self._processes = processes
        self._clock = clock or SystemClock()
        self._measure_at: float | None = None
        self._ceiling: int | None = None

    def is_exceeded(self) -> bool:
        """Returns False between two measurements."""
        now = self._clock.now()
        if self._measure_at is None:
            self._measure_at = now + INTERVAL_S
        if now < self._measure_at:
            return False
        import psutil  # noqa: PLC0415  (a short check starts faster)

        resident = psutil.Process().memory_info().rss
        if self._ceiling is None:
            max_bytes = available_bytes() // 2 if self._max_bytes is None else self._max_bytes
            self._ceiling = resident + max_bytes // self._processes
        self._measure_at = now + INTERVAL_S
        return resident > self._ceiling

    def for_another_process(self) -> MemoryLimit:
        """Returns a copy that has measured nothing."""
        return MemoryLimit(self._max_bytes, processes=self._processes)


def available_bytes(root: Path = Path("/")) -> int:
    """Returns what this process can still allocate: on the machine, in its container, and within `ulimit -v` and `-d`."""
    import psutil  # noqa: PLC0415  (as above)

    left = [psutil.virtual_memory().available, *_left_in_cgroups(root)]
    used = psutil.Process().memory_info()
    for kind, size in ((resource.RLIMIT_AS, used.vms), (resource.RLIMIT_DATA, getattr(used, "data", 0))):
        limit, _ = resource.getrlimit(kind)
        if limit != resource.RLIM_INFINITY:
            left.append(limit - size)
    return max(0, min(left))


def _left_in_cgroups(root: Path) -> Iterator[int]:
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controller, group = line.split(":", 2)
            if controller not in _CGROUP_FILES:
                continue
            for each in (Path(group), *Path(group).parents):  # a container has its own group at the root of the mount
                folder = root / f"sys/fs/cgroup/{controller}/{each}"
                with suppress(OSError, ValueError):  # the limit may be "max"
                    limit, usage = (int((folder / name).read_text()) for name in _CGROUP_FILES[controller])
                    cached = re.findall(
                        r"^(?:total_)?(?:in)?active_file (\d+)", (folder / "memory.stat").read_text(), re.MULTILINE
                    )
                    yield limit - usage + sum(map(int, cached[-2:]))  # the kernel evicts these files first
