"""Moves a forked worker into namespaces of its own."""

import ctypes
import os
from pathlib import Path

MOUNTS = 0x20000
HOST_NAME = 0x4000000
USERS = 0x10000000
NETWORK = 0x40000000


def unshare(flags):
    """With USERS the process becomes their root, and must have no further thread."""
    maps = {"setgroups": "deny", "uid_map": f"0 {os.getuid()} 1", "gid_map": f"0 {os.getgid()} 1"}
    assert ctypes.CDLL(None, use_errno=True).unshare(flags) == 0, os.strerror(ctypes.get_errno())
    if flags & USERS:
        for name, text in maps.items():
            Path("/proc/self", name).write_text(text)
