"""Stops workers whose round has ended elsewhere, without harming their save.

A scheduler's signal may reach another node first. Without adoption, the workers of this node would get only that signal, once, and
the shutdown timeout after it. Many scripts take a second signal for an order to exit at once.

A worker without a handler may be overwriting its only checkpoint, so no signal is sent while it writes a file.
"""

import os
import signal
from contextlib import suppress
from typing import Any

from torch.distributed.elastic.multiprocessing.api import SignalException

from raftkv._stops.open_files import Running, wait_for_exit
from raftkv.log_line import log_line
from raftkv.torch._launch.agent import SHUTDOWN_TIMEOUT_S, signals_deferred

BEFORE_RESTART_S, BEFORE_END_S = 3.0, 10.0
"""For a signal that is on its way here, and for workers that notice the failure themselves to begin a save."""


def stop_workers(workers: Any, running: Running, shutdown_timeout_s: float, *, has_node_left: bool) -> None:
    """Sends SIGTERM to torch's PContext, and waits. Raises SignalException if the agent gets a signal meanwhile."""
    if has_node_left and running():
        log_line(f"the job has ended or lost a node: the workers get SIGTERM, and have {shutdown_timeout_s:g} s to exit")
    send = os.killpg if hasattr(workers, "subprocess_handlers") else os.kill  # as torch does
    has_sent = False
    try:
        with signals_deferred():
            for pid in running().values():
                with suppress(ProcessLookupError):
                    send(pid, signal.SIGTERM)
            has_sent = True
        wait_for_exit(running, shutdown_timeout_s if has_node_left else SHUTDOWN_TIMEOUT_S)
    except SignalException as error:
        if has_sent:
            log_line(f"{error.sigval.name}: the workers are already stopping. Repeat the signal to pass it on")
            wait_for_exit(running, shutdown_timeout_s)
            workers.close(signal.SIGKILL)
        raise
