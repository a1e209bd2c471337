"""Leaves SIGUSR1 to the main thread, which runs the event loop: the threads that work beside the loop block it.

faulthandler's handler reads all stacks without the GIL. In another thread it would read the loop's stack while that changes, which often
crashes the process. The kernel prefers the main thread, but not if it has another signal pending, or after a pause of the process.

A crash remains possible if the handler meets a half-built frame. A handler in Python would be safe, but would not run in a node
that hangs in a C call.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager


def block_sigusr1() -> None:
    """Blocks SIGUSR1 in the calling thread. Call it first in a new thread."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})


@contextmanager
def sigusr1_blocked() -> Iterator[None]:
    """For threads that a library starts, which inherit the mask. The signal waits meanwhile, so keep the block short."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    try:
        yield
    finally:
        if signal.SIGUSR1 not in before:  # embedded members start with the signal blocked
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGUSR1})
