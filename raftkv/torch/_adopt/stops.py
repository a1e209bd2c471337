"""Stops workers whose round has ended elsewhere, without harming a save that a signal has started.

A scheduler's signal may reach another node first. Without adoption, the workers of this node would get only that signal, once, and
the shutdown timeout after it. Many scripts take a second signal for an order to exit at once.
"""

import os
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from torch.distributed.elastic.multiprocessing.api import SignalException

from raftkv.log_line import log_line
from raftkv.torch._launch.agent import CLOCK, SHUTDOWN_TIMEOUT_S, STOPPING_POLL_S, signals_deferred

SIGNAL_SKEW_S = 3.0
"""After a node has left, the signal that has ended it may be on its way here."""
Running = Callable[[], Mapping[int, int]]
"""Returns the ids of the processes that have not ended, by local rank."""


def stop_workers(workers: Any, running: Running, shutdown_timeout_s: float, *, has_node_left: bool) -> None:
    """`workers`: torch's PContext. Raises SignalException if the agent gets a signal meanwhile."""
    if has_node_left and not _wait(running, SIGNAL_SKEW_S):
        log_line(f"the job has ended or lost a node: the workers get SIGTERM, and have {shutdown_timeout_s:g} s to exit")
    send = os.killpg if hasattr(workers, "subprocess_handlers") else os.kill  # as torch does
    has_sent = False
    try:
        with signals_deferred():
            for pid in running().values():
                with suppress(ProcessLookupError):
                    send(pid, signal.SIGTERM)
            has_sent = True
        _wait(running, shutdown_timeout_s if has_node_left else SHUTDOWN_TIMEOUT_S)
    except SignalException as error:
        if has_sent:
            log_line(f"{error.sigval.name}: the workers are already stopping. Repeat the signal to pass it on")
            _wait(running, shutdown_timeout_s)
            workers.close(signal.SIGKILL)
        raise
    workers.close(signal.SIGKILL)


def _wait(running: Running, timeout_s: float) -> bool:
    """Returns whether they have exited."""
    deadline = CLOCK.now() + timeout_s
    while running() and CLOCK.now() < deadline:
        time.sleep(STOPPING_POLL_S)
    return not running()
