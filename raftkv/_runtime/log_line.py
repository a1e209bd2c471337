"""The lines that agents, workers and keepers write for their user. A node of the cluster logs with structlog instead."""

import errno
import os
import sys
from contextlib import suppress

READER_HAS_ENDED = (errno.EPIPE, errno.EIO)
"""The errors of a pipe without a reader, and of a terminal after a hangup."""


def log_line(text: str, *, prefix: str = "raftkv: ") -> None:
    """Writes one line to stderr, or drops it. Never raises, because a lost log must not cost a checkpoint.

    In `torchrun ... 2>&1 | tee log`, the signal that announces a preemption also ends tee.
    """
    try:
        sys.stderr.write(f"{prefix}{text}\n")
    except OSError as error:
        if error.errno in READER_HAS_ENDED:
            _discard_stderr()
    except AttributeError, ValueError, RuntimeError:
        pass  # stderr is None, is closed, or is in the write that a signal handler has interrupted


def _discard_stderr() -> None:
    """The line is still in the buffer, and Python exits with 120 if its last flush fails."""
    with suppress(OSError, ValueError, AttributeError), open(os.devnull, "wb") as null:  # noqa: PTH123 (a device)
        os.dup2(null.fileno(), sys.stderr.fileno())
