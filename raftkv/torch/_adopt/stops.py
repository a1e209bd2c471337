"""Stops workers whose round has ended elsewhere, without harming their save.

A scheduler's signal may reach another node first. Without adoption, the workers of this node would get only that signal, once, and
the shutdown timeout after it. Many scripts take a second signal for an order to exit at once.

A worker without a handler may be overwriting its only checkpoint, so no signal is sent while it writes a file.
"""

import math
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from torch.distributed.elastic.multiprocessing.api import SignalException

from raftkv._stops.open_files import CLOCK, FILES_POLL_S, WRITE_PAUSE_S, OpenFiles, Running, wait_for_exit
from raftkv._stops.shared_writes import SharedWrites
from raftkv.client.loop_thread import run_on_loop
from raftkv.job_account import printable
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


def wait_for_files(
    running: Running,
    min_s: float,
    idle_s: float,
    limit_s: Callable[[], float],
    on_write: Callable[[], None],
    *,
    shared: SharedWrites,
) -> None:
    """Returns when the workers have exited, or write no file any more. `limit_s` returns for how long they may go on from now."""
    files, has_logged = OpenFiles(idle_s), False
    deadline, limit = CLOCK.now() + min_s, math.inf
    now = CLOCK.now()
    while running():
        any_node_writes = run_on_loop(shared.active())
        before, now = now, CLOCK.now()
        if now > before + WRITE_PAUSE_S:  # the workers may have been suspended too
            deadline = max(deadline, min(now + WRITE_PAUSE_S, limit))
        if name := files.active(running().values(), now):
            on_write()
        if name or any_node_writes:
            limit = min(limit, now + limit_s())
            deadline = max(deadline, min(CLOCK.now() + WRITE_PAUSE_S, limit))  # the calls above may have blocked
            if not has_logged:
                what = printable(name) or "on another node"
                log_line(f"the workers are stopped when they have finished writing {what}. write_timeout limits this wait")
                has_logged = True
        if now >= deadline:
            return
        now = CLOCK.now()
        wait_for_exit(running, FILES_POLL_S)
