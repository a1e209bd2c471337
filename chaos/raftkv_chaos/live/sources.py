"""Finds the process that opened a TCP connection. All nodes run on 127.0.0.1, so addresses do not identify them."""

from collections.abc import Mapping
from contextlib import suppress

import psutil

READS = 5
"""The kernel returns its table of sockets in pieces, and leaves some out when others close between two of them."""


def source_of(port: int, processes: Mapping[str, int]) -> str | None:
    """Returns the name of the process that has a socket with this local port, if any. `processes`: name to process id."""
    for _ in range(READS):
        for name, pid in processes.items():
            with suppress(psutil.Error):  # the process has exited, or belongs to another user
                if any(each.laddr == ("127.0.0.1", port) for each in psutil.Process(pid).net_connections("tcp4")):
                    return name
    return None
