"""Finds the threads of a process that can receive a signal."""

import re
import signal
from contextlib import suppress
from pathlib import Path


def takers(node):
    """Returns the ids of the threads that do not block SIGUSR1."""
    threads = []
    for status in Path(f"/proc/{node.process.pid}/task").glob("*/status"):
        with suppress(OSError):  # it has ended
            mask = int(re.search(r"SigBlk:\s(\w+)", status.read_text())[1], 16)
            if not mask & 1 << signal.SIGUSR1 - 1:
                threads.append(int(status.parent.name))
    return threads
