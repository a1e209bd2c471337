"""Finds the worker that a proxy stands for. Unlike the server, this can be imported on every system."""

import os
from pathlib import Path

from raftkv.preloaded import ADDRESS


def worker_behind(pid: int) -> int:
    """For the agent: the process id of the worker if `pid` is a proxy, otherwise `pid`. A proxy forwards signals to a whole group."""
    try:
        return int(str((Path(os.environ[ADDRESS]).parent / str(pid)).readlink()))
    except KeyError, OSError:
        return pid
