"""The memory that this process can still get."""

import re
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_CGROUP_FILES = {"": ("memory.max", "memory.current"), "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes")}
"""The limit and the usage, by the controller's name in version 2 and in version 1."""


def available_bytes(root: Path = Path("/")) -> int:
    """Returns what this process can still allocate: on the machine, in its container, and within `ulimit -v` and `-d`."""
    import psutil  # noqa: PLC0415  (short commands start faster)

    left = [psutil.virtual_memory().available, *_left_in_cgroups(root)]
    for kind, used in ((resource.RLIMIT_AS, "vms"), (resource.RLIMIT_DATA, "data")):
        limit, _ = resource.getrlimit(kind)
        if limit != resource.RLIM_INFINITY:
            left.append(limit - getattr(psutil.Process().memory_info(), used, 0))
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
